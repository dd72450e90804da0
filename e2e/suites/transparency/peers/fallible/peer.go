// Package fallible is the client and server of the failure matrix. It runs plain TCP, net/http or grpc-go on
// sockets that it watches, and that it can close or reset underneath the library.
package fallible

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"sidecar.io/e2e/suites/transparency/control"
)

// opener starts a call on one pool of connections.
type opener func(control.Command) (stream, error)

// library is the client and the server of a protocol.
type library struct {
	newClient func(dial func() (net.Conn, error)) opener
	serve     func(listener net.Listener, handle func(stream)) error
}

var libraries = map[control.Protocol]library{
	control.TCP:   {newTCPClient, serveTCP},
	control.HTTP1: {newHTTPClient, serveHTTP},
	control.GRPC:  {newGRPCClient, serveGRPC},
}

type peer struct {
	library
	sockets    *sockets
	listener   *listener
	clients    sync.Map
	executions atomic.Int64
	expected   atomic.Pointer[control.Command]
	// getSize is the length of the response to a repeated GET.
	getSize atomic.Int64
	// scripted is set once started is closed.
	scripted *call
	started  chan struct{}
}

// Serve executes the commands on standard input. The address is the one to call or to listen on.
func Serve(protocol control.Protocol, address string) error {
	p := &peer{library: libraries[protocol], sockets: &sockets{address: address}, started: make(chan struct{})}
	decoder := json.NewDecoder(os.Stdin)
	for {
		var command control.Command
		if err := decoder.Decode(&command); err != nil {
			return err
		}
		go func() {
			reply, err := p.execute(command)
			if err != nil {
				reply.Error = err.Error()
			}
			reply.ID = command.ID
			// A reply is a single write, which fails only if the runner has gone.
			_ = json.NewEncoder(os.Stdout).Encode(reply)
		}()
	}
}

func (p *peer) execute(command control.Command) (reply control.Reply, err error) {
	switch command.Op {
	case control.Listen:
		p.listener, err = listen(p.sockets)
	case control.FillBacklog:
		err = p.listener.fillBacklog()
	case control.Accept:
		go func() { panic(p.serve(p.listener, p.handle)) }()
	case control.Expect:
		p.expected.Store(&command)
	case control.Dial:
		err = p.sockets.dialAhead()
	case control.Open:
		var s stream
		if s, err = p.open(command); err == nil {
			p.script(s)
		}
	case control.Call:
		reply = p.call(command)
	case control.Close, control.HalfClose, control.Reset:
		p.sockets.end(command.Op)
	case control.AwaitSockets:
		p.sockets.awaitEnded()
		reply.Outcome = "ended"
	case control.FirstSocket:
		reply.Outcome = p.sockets.list()[0].describe()
	case control.Connections:
		reply.Outcome = fmt.Sprint(len(p.sockets.list()))
	case control.Executions:
		reply.Outcome = fmt.Sprint(p.executions.Load())
	default:
		<-p.started
		return p.scripted.execute(command)
	}
	return reply, err
}

func (p *peer) script(s stream) {
	p.scripted = newCall(s)
	close(p.started)
}

func (p *peer) open(command control.Command) (stream, error) {
	client, _ := p.clients.LoadOrStore(command.Connection, p.newClient(p.sockets.dial))
	return client.(opener)(command)
}

// call sends a request, and expects as many bytes in return.
func (p *peer) call(command control.Command) control.Reply {
	s, err := p.open(command)
	if err != nil {
		return control.Reply{Outcome: classify(err)}
	}
	c := newCall(s)
	// The response tells why a write has failed.
	_ = c.send(command.Size)
	c.end()
	reply := c.drain()
	if reply.Outcome == control.Complete && reply.Bytes != command.Size {
		reply.Outcome = fmt.Sprintf("EOF after %d of %d bytes", reply.Bytes, command.Size)
	}
	return reply
}

func (p *peer) handle(s stream) {
	p.executions.Add(1)
	if expected := p.expected.Swap(nil); expected != nil {
		p.getSize.Store(int64(expected.Size))
		for name, values := range expected.Headers {
			s.header[name] = values
		}
		p.script(s)
		<-p.scripted.ended.Done()
		return
	}
	c := newCall(s)
	// The client reports a response that fails.
	_ = c.send(cmp.Or(c.drain().Bytes, int(p.getSize.Load())))
	c.end()
}
