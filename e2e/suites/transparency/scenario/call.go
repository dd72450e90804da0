package scenario

import (
	"cmp"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
)

// call is one request and its response, seen from both sides.
type call struct {
	run        *run
	name       string
	id         string
	connection string
	client     *side
	server     *side
	// responseHead receives the client's reply to Head, which is requested as soon as the call is open.
	responseHead chan control.Reply
	// eventStream frames the server's messages as server-sent events.
	eventStream bool
	status      int
	message     string
}

func (r *run) newCall(name, connection string) *call {
	c := &call{run: r, name: name, id: r.qualify(name), connection: r.qualify(connection)}
	c.client = newSide(c, "client", r.bed.Clients[r.Client], 2*len(r.calls))
	c.server = newSide(c, "server", r.bed.Servers[r.target.Server], 2*len(r.calls)+1)
	c.client.other = c.server
	c.server.other = c.client
	r.calls = append(r.calls, c)
	return c
}

// imitatesGRPC reports whether an HTTP/2 server answers a gRPC client. gRPC servers cannot choose to reset
// a stream, so those scenarios use an HTTP/2 server.
func (c *call) imitatesGRPC() bool { return c.run.Client.IsGRPC() && !c.run.Server.IsGRPC() }

func (c *call) open(method string, timeout time.Duration) {
	headers := maps.Clone(c.client.headers)
	headers[control.CallHeader] = []string{c.id}
	c.client.do(control.Command{
		Op: control.Open, Connection: c.connection, Method: method, Timeout: timeout.Milliseconds(),
		Headers: headers, Trailers: c.client.trailers,
	})
}

// startUpload opens a call with a request body, and returns once the server has the request's headers.
func (c *call) startUpload() {
	c.open(http.MethodPost, 0)
	c.awaitArrival()
}

// startDownload opens a call without a request body, and returns once the server has the whole request.
func (c *call) startDownload() {
	c.open(http.MethodGet, 0)
	c.client.do(control.Command{Op: control.End})
	c.awaitArrival()
	c.server.drain()
}

func (c *call) awaitArrival() {
	if c.run.failed() {
		return
	}
	c.responseHead = make(chan control.Reply, 1)
	requestHead := make(chan control.Reply, 1)
	go func() { c.responseHead <- c.client.try(control.Command{Op: control.Head}) }()
	go func() { requestHead <- c.server.try(control.Command{Op: control.Head}) }()
	select {
	case reply := <-requestHead:
		c.server.acceptHead(reply)
	case reply := <-c.responseHead:
		c.client.observe(control.Head, reply)
		c.client.observe(control.Drain, c.client.try(control.Command{Op: control.Drain}))
		c.run.fail("%s did not reach the server", c.name)
	}
}

// sendResponseHead makes the server send its headers. gRPC servers ignore the HTTP status and content type.
func (c *call) sendResponseHead(execute func(control.Command) control.Reply) {
	headers := maps.Clone(c.server.headers)
	status := http.StatusOK
	switch {
	case c.imitatesGRPC():
		headers["content-type"] = []string{"application/grpc"}
	case c.eventStream:
		headers["content-type"] = []string{"text/event-stream"}
	case !c.run.Client.IsGRPC():
		headers["content-type"] = []string{"application/octet-stream"}
		status = cmp.Or(c.status, status)
	}
	execute(control.Command{Op: control.Respond, Status: status, Headers: headers})
}

// respond returns once the client has the response's headers.
func (c *call) respond() {
	c.sendResponseHead(c.server.do)
	if !c.run.failed() {
		c.client.acceptHead(<-c.responseHead)
	}
}

// endRequest ends the request body, and returns once the server has read all of it.
func (c *call) endRequest() {
	c.client.end()
	c.server.drain()
}

// finish ends the response, and returns once the client has read all of it.
func (c *call) finish() { concurrently(c.server.end, c.client.drain) }

// announceLength adds the content-length of the scenario's messages, if the scenario asks for it.
func (s *side) announceLength() {
	if r := s.call.run; r.ContentLength {
		s.headers["content-length"] = []string{strconv.Itoa(r.Count * r.Size)}
	}
}

// filler returns a field value of the given length.
func filler(length int) string {
	const pattern = "The-quick-brown-fox/0123456789+"
	return strings.Repeat(pattern, length/len(pattern)+1)[:length]
}
