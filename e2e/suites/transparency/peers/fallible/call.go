package fallible

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"

	"google.golang.org/grpc/status"

	"sidecar.io/e2e/suites/transparency/control"
)

const (
	chunkSize = 16 << 10
	// patternPeriod is prime, so that a lost or repeated buffer shifts the pattern.
	patternPeriod = 251
)

var pattern = func() []byte {
	data := make([]byte, chunkSize+patternPeriod)
	for i := range data {
		data[i] = byte(i % patternPeriod)
	}
	return data
}()

// stream is one side of a call, as bytes in both directions.
type stream struct {
	read  func([]byte) (int, error)
	write func([]byte) (int, error)
	// closeWrite is nil if returning from the handler ends the response.
	closeWrite func() error
	// cancelled is set for HTTP and gRPC servers.
	cancelled <-chan struct{}
	// header is set for HTTP servers.
	header http.Header
}

// call sends the pattern on a stream, and checks that it receives the same.
type call struct {
	stream
	sent      atomic.Int64
	received  int
	flood     sync.WaitGroup
	isEnding  atomic.Bool
	ended     context.Context
	markEnded context.CancelFunc
}

// outcomeError is an error whose text is the outcome to report.
type outcomeError string

func (e outcomeError) Error() string { return string(e) }

func newCall(s stream) *call {
	ended, markEnded := context.WithCancel(context.Background())
	return &call{stream: s, ended: ended, markEnded: markEnded}
}

func (c *call) execute(command control.Command) (reply control.Reply, err error) {
	switch command.Op {
	case control.Head:
	case control.Send:
		err = c.send(command.Size)
	case control.Receive:
		err = c.receive(c.received + command.Size)
	case control.Drain:
		reply = c.drain()
	case control.Flood:
		c.flood.Go(func() {
			for !c.isEnding.Load() && c.send(chunkSize) == nil {
			}
		})
	case control.AwaitFlood:
		c.flood.Wait()
		reply.Outcome = "fails"
	case control.Sent:
		reply.Bytes = int(c.sent.Load())
	case control.End:
		c.isEnding.Store(true)
		c.flood.Wait()
		// The other side reports the bytes that are missing after a failed write.
		reply.Bytes = int(c.sent.Load()) + command.Size
		_ = c.send(command.Size)
		c.end()
	case control.AwaitCancel:
		<-c.cancelled
		reply.Outcome = "cancelled"
	default:
		err = fmt.Errorf("unknown operation %q", command.Op)
	}
	return reply, err
}

func (c *call) send(size int) error {
	for size > 0 {
		count, err := c.write(pattern[c.sent.Load()%patternPeriod:][:min(size, chunkSize)])
		if err != nil {
			return err
		}
		c.sent.Add(int64(count))
		size -= count
	}
	return nil
}

func (c *call) end() {
	if c.closeWrite != nil {
		// This fails only on a broken connection, which the next read reports.
		_ = c.closeWrite()
	}
	c.markEnded()
}

func (c *call) receive(total int) error {
	buffer := make([]byte, chunkSize)
	for c.received < total {
		count, err := c.read(buffer[:min(total-c.received, chunkSize)])
		if !bytes.HasPrefix(pattern[c.received%patternPeriod:], buffer[:count]) {
			return outcomeError(control.Corrupt)
		}
		c.received += count
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *call) drain() control.Reply {
	outcome := classify(c.receive(math.MaxInt))
	return control.Reply{Outcome: outcome, Bytes: c.received}
}

func classify(err error) string {
	if outcome, ok := errors.AsType[outcomeError](err); ok {
		return string(outcome)
	}
	if s, ok := status.FromError(err); ok {
		return fmt.Sprint("status ", s.Code())
	}
	switch {
	// An error of net/http that only wraps EOF is not the end of a body.
	case err == io.EOF:
		return control.Complete
	case errors.Is(err, syscall.ECONNREFUSED):
		return control.Refused
	default:
		return control.Broken
	}
}
