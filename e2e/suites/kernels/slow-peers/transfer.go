package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"time"
)

const (
	readSize         = 64 * kib
	slowReadSize     = 8 * kib
	slowReadInterval = 500 * time.Millisecond
)

// A transfer is one large download or upload.
type transfer struct {
	*endpoint
	target  string
	content []byte
	ctx     context.Context
	abandon context.CancelFunc
	// Ends when the transfers resume.
	pause context.Context
	// Called when the transfer slows down or ends, whichever comes first.
	settle func()
	// Set once the receiver has the request or the response. After that, a failure is not a rejection.
	admitted atomic.Bool
}

func (t *transfer) run() error {
	c, err := t.client()
	if err != nil {
		return err
	}
	if t.bed.direction == download {
		return t.download(c)
	}
	return t.upload(c)
}

func (t *transfer) client() (*client, error) {
	if t.shared {
		return t.established, nil
	}
	transport := t.transport()
	if t.frozen {
		transport.HTTP2.MaxReceiveBufferPerStream = len(t.content)
		transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := t.bed.clientHost.dial(ctx, network, address)
			// The margin is for the headers and framing.
			return frozenConn{conn, t.pauseAfter(conn, t.fastBytes()+t.fastBytes()/64+2*readSize)}, err
		}
		transport.HTTP2.MaxReadFrameSize = readSize
	}
	return t.connect(t.ctx, transport)
}

func (t *transfer) download(c *client) error {
	target := t.target
	if t.chunked {
		target += "?chunked"
	}
	if t.bed.load.startsIdle() {
		target += fmt.Sprint("?idle-after=", t.fastBytes())
	}
	response, err := c.get(t.ctx, target)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if strings.Contains(cacheStatus(response), t.cacheStatus) {
		t.matches.Add(1)
	}
	return t.receive(response.Body)
}

func (t *transfer) upload(c *client) error {
	var body io.Reader = t.bed.backend.newBody(t.content)
	length := len(t.content)
	if t.source == storeValue {
		t.settle()
		return c.put(t.ctx, t.target, t.pauseAfter(body, length-1), length)
	}
	if t.chunked {
		length = -1
	}
	t.bed.backend.uploads.Store(t.target, t)
	return c.put(t.ctx, t.target, body, length)
}

// receive reads the body at the pace of the case's load, and compares every byte.
func (t *transfer) receive(body io.Reader) error {
	t.admitted.Store(true)
	verifier := &verifier{expected: t.content, inFlight: &t.bed.backend.inFlight}
	err := verifier.read(body, t.fastBytes())
	if err != nil {
		return err
	}
	t.settle()
	for err == nil && t.bed.load == slow && sleep(t.pause, slowReadInterval) {
		err = verifier.read(body, slowReadSize)
	}
	if err != nil {
		return err
	}
	if t.bed.load != broadcast {
		<-t.pause.Done()
	}
	if err := t.ctx.Err(); err != nil {
		return err
	}
	if err := verifier.read(body, len(t.content)); err != nil {
		return err
	}
	if extra, err := io.Copy(io.Discard, body); extra > 0 || err != nil {
		return fmt.Errorf("the body did not end cleanly: %d extra bytes, error %v", extra, err)
	}
	return nil
}

// fastBytes is in proportion to the content, because the store's values have their own size.
func (t *transfer) fastBytes() int {
	return max(1, len(t.content)*t.bed.fastKiB/(t.bed.fastKiB+t.bed.sizeKiB))
}

func (t *transfer) pauseAfter(reader io.Reader, count int) io.Reader {
	return io.MultiReader(io.LimitReader(reader, int64(count)), gate(t.pause.Done()), reader)
}

// A gate is an empty reader that blocks until the channel is closed.
type gate <-chan struct{}

func (g gate) Read([]byte) (int, error) {
	<-g
	return 0, io.EOF
}

type frozenConn struct {
	net.Conn
	reader io.Reader
}

func (c frozenConn) Read(buffer []byte) (int, error) { return c.reader.Read(buffer) }

type verifier struct {
	expected []byte
	offset   int
	inFlight *atomic.Int64
}

// read checks the next count bytes, or as many as are still expected.
func (v *verifier) read(body io.Reader, count int) error {
	buffer := make([]byte, min(count, readSize))
	for end := min(v.offset+count, len(v.expected)); v.offset < end; {
		n, err := io.ReadFull(body, buffer[:min(len(buffer), end-v.offset)])
		if err != nil {
			return fmt.Errorf("after %d of %d bytes: %w", v.offset+n, len(v.expected), err)
		}
		if !bytes.HasPrefix(v.expected[v.offset:], buffer[:n]) {
			return fmt.Errorf("wrong bytes after offset %d", v.offset)
		}
		v.offset += n
		v.inFlight.Add(int64(-n))
	}
	return nil
}
