package compare

import (
	"bytes"
	"crypto/md5"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"sidecar.io/e2e/suites/s3-reads/content"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

var (
	errHungUp     = errors.New("the client hung up")
	errWrongBytes = errors.New("the body differs")
	errShortBody  = errors.New("the body ended early")
)

var buffers = sync.Pool{New: func() any { return new([64 << 10]byte) }}

// receive reads a body at the client's pace, triggers the fault on the way, and compares the bytes.
func (r *reading) receive(body io.Reader, want content.Content, hasMD5 bool) error {
	buffer := buffers.Get().(*[64 << 10]byte)
	defer buffers.Put(buffer)
	sum, faultAt, pauseAt := md5.New(), scenario.Never, int64(0)
	if r.fault.Moment == scenario.ClientReads {
		faultAt = r.fault.At
	}
	for r.Bytes < want.Size() {
		if r.Bytes == faultAt {
			r.watchdog.Stop()
			r.fault.strike()
			faultAt = scenario.Never
		}
		if r.Bytes == r.Read.HangUpAt {
			return errHungUp
		}
		if r.Bytes >= pauseAt {
			time.Sleep(r.Read.Pause)
			pauseAt = r.Bytes + want.Size()/4 + 1
		}
		r.watchdog.Reset(r.trial.timeout)
		expected := want.At(r.Bytes)
		n, err := body.Read(buffer[:min(int64(len(buffer)), int64(len(expected)), faultAt-r.Bytes, r.Read.HangUpAt-r.Bytes)])
		if !bytes.Equal(buffer[:n], expected[:n]) {
			return fmt.Errorf("%w within the next %d", errWrongBytes, n)
		}
		if hasMD5 {
			sum.Write(buffer[:n])
		}
		if r.Bytes += int64(n); err == io.EOF && r.Bytes < want.Size() {
			return errShortBody
		} else if err != nil && err != io.EOF {
			return err
		}
	}
	var trailer []byte
	if hasMD5 {
		trailer = sum.Sum(nil)
	}
	rest, err := io.ReadAll(io.LimitReader(body, md5.Size+1))
	if !bytes.HasPrefix(trailer, rest) || err == nil && len(rest) < len(trailer) {
		return fmt.Errorf("%w: it is followed by %q instead of %q", errWrongBytes, rest, trailer)
	}
	return err
}
