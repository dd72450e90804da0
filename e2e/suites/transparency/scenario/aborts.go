package scenario

// This file has the scripts in which one side abandons its calls.

import (
	"fmt"
	"net/http"
	"time"

	"google.golang.org/grpc/codes"

	"sidecar.io/e2e/suites/transparency/control"
)

const (
	callDeadline = 100 * time.Millisecond
	// disconnectTimeout is how soon a server has to notice that the client of a quiet stream has left.
	disconnectTimeout = 5 * time.Second
)

// awaitCancel returns once the server has seen the cancellation.
func (c *call) awaitCancel() {
	c.server.observe(control.AwaitCancel, c.server.do(control.Command{Op: control.AwaitCancel}))
}

func (c *call) cancel() {
	c.client.do(control.Command{Op: control.Abort})
	c.awaitCancel()
}

// deadline lets rounds of calls expire. On a slow machine a call can expire before it reaches the server, so
// the result has only the status, and that no handler is left running.
func deadline(r *run) {
	for round := range r.Count {
		each(r.newCalls(fmt.Sprintf("round %d, call", round)), func(c *call) {
			c.open(http.MethodGet, callDeadline)
			if r.Phase == AfterHeaders {
				go c.sendResponseHead(c.server.try)
			}
			if !r.Client.IsGRPC() {
				c.client.do(control.Command{Op: control.End})
				r.sleep(callDeadline)
				c.cancel()
				return
			}
			c.awaitExpiry()
			c.awaitCancel()
		})
	}
}

// awaitExpiry returns once a gRPC client reports that the call's deadline has passed.
func (c *call) awaitExpiry() {
	reply := c.client.do(control.Command{Op: control.Drain})
	code := codes.Code(reply.Status)
	// The server resets the stream at the same deadline, and grpcio sometimes sees that before its own timer.
	if c.run.Client == grpcio && code == codes.Canceled {
		code = codes.DeadlineExceeded
	}
	c.client.observe(control.Drain, control.Reply{Error: reply.Error, Status: int(code)})
	c.client.expect(control.Drain, code == codes.DeadlineExceeded, reply.Message)
}

func cancel(r *run) {
	if r.Phase == DuringUpload {
		cancelUpload(r)
		return
	}
	each(r.startCalls((*call).startDownload), func(c *call) {
		switch r.Phase {
		case AfterHeaders:
			c.respond()
			transfer(c.server, c.client, r.Count, r.Size)
		case DuringDownload:
			c.respond()
			go c.server.try(c.server.nextSend(2*r.Count, r.Size))
			c.client.receive(r.Count, r.Size)
		}
		c.cancel()
	})
}

func cancelUpload(r *run) {
	each(r.startCalls((*call).startUpload), func(c *call) {
		transfer(c.client, c.server, r.Count, r.Size)
		// An HTTP/1.1 server only notices the cancellation by reading. For a grpcio server, a read cannot
		// distinguish it from the end of the request.
		if r.Server.IsGRPC() {
			c.cancel()
		} else {
			concurrently(c.cancel, c.server.drainAborted)
		}
	})
}

// disconnect leaves event streams on which the server sends nothing more.
func disconnect(r *run) {
	each(r.startCalls((*call).startDownload), func(c *call) {
		c.eventStream = true
		c.respond()
		transfer(c.server, c.client, r.Count, r.Size)
		c.client.do(control.Command{Op: control.Abort})
		timer := time.AfterFunc(disconnectTimeout, func() {
			r.fail("%s: the server did not notice the disconnect within %v", c.name, disconnectTimeout)
		})
		defer timer.Stop()
		c.awaitCancel()
	})
}

// reset aborts calls at the server. The client reads all messages first, because a reset may discard them.
func reset(r *run) {
	each(r.startCalls((*call).startDownload), func(c *call) {
		if r.Phase == AfterHeaders {
			c.respond()
			transfer(c.server, c.client, r.Count, r.Size)
		}
		c.server.do(control.Command{Op: control.Abort, ResetCode: r.ResetCode})
		c.client.drainAborted()
	})
}
