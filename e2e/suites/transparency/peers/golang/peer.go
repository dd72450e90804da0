// Package golang implements the peers that use grpc-go and net/http.
package golang

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"sidecar.io/e2e/suites/transparency/control"
)

// library adapts a client and server implementation to the control protocol.
type library interface {
	connect(address string, config *tls.Config) (connection, error)
	serve(listener net.Listener, config *tls.Config, arrived func(id string, s serverStream)) error
}

type connection interface {
	open(command control.Command) (stream, error)
	Close() error
}

// stream is one side of a call.
type stream interface {
	head() (control.Reply, error)
	write(message []byte) error
	// read returns the next gRPC message, or the next size bytes of an HTTP body.
	read(size int) ([]byte, error)
	// outcome describes how the call ended, given the error of the last read.
	outcome(err error) control.Reply
	end(command control.Command) error
	abort()
}

type serverStream interface {
	stream
	respond(command control.Command) error
	cancelled() <-chan struct{}
}

// call holds a stream and the totals of the data read from it.
type call struct {
	// ready is closed once stream is set. A command for a server may precede the request.
	ready    chan struct{}
	stream   stream
	messages int
	bytes    int
	digest   hash.Hash
}

type peer struct {
	library        library
	countsMessages bool
	directory      string
	payload        []byte
	calls          sync.Map
	connections    sync.Map
}

// Serve executes commands from standard input until it is closed.
func Serve(name, directory string) error {
	library, ok := map[string]library{
		"grpc-go":  grpcLibrary{},
		"go-http1": httpLibrary{},
		"go-http2": httpLibrary{http2: true},
	}[name]
	if !ok {
		return fmt.Errorf("unknown peer %q", name)
	}
	payload, err := os.ReadFile(filepath.Join(directory, control.PayloadFile))
	if err != nil {
		return err
	}
	p := &peer{library: library, countsMessages: name == "grpc-go", directory: directory, payload: payload}

	replies := make(chan control.Reply)
	go func() {
		output := json.NewEncoder(os.Stdout)
		for reply := range replies {
			// A write to a closed standard output ends the process with SIGPIPE.
			_ = output.Encode(reply)
		}
	}()
	input := json.NewDecoder(os.Stdin)
	for input.More() {
		var command control.Command
		if err := input.Decode(&command); err != nil {
			return err
		}
		go func() {
			reply, err := p.execute(command)
			if err != nil {
				reply.Error = err.Error()
			}
			reply.ID = command.ID
			replies <- reply
		}()
	}
	return nil
}

func (p *peer) execute(command control.Command) (reply control.Reply, err error) {
	switch command.Op {
	case control.Listen:
		reply.Address, err = p.listen(command.TLS)
	case control.Connect:
		err = p.connect(command)
	case control.Disconnect:
		if c, ok := p.connections.LoadAndDelete(command.Connection); ok {
			err = c.(connection).Close()
		}
	case control.Open:
		err = p.open(command)
	case control.AwaitCancel:
		if c := p.call(command.Call); c.started() {
			<-c.stream.(serverStream).cancelled()
		}
	case control.Release:
		if c := p.call(command.Call); c.started() {
			c.stream.abort()
		}
		p.calls.Delete(command.Call)
	default:
		return p.executeOnStream(command)
	}
	return reply, err
}

func (p *peer) executeOnStream(command control.Command) (reply control.Reply, err error) {
	c := p.call(command.Call)
	<-c.ready
	switch command.Op {
	case control.Head:
		reply, err = c.stream.head()
	case control.Respond:
		err = c.stream.(serverStream).respond(command)
	case control.Send:
		for i := 0; i < command.Count && err == nil; i++ {
			body := p.payload[command.Offset+i%control.OffsetPeriod:][:command.Size]
			err = c.stream.write(slices.Concat(command.Prefix, body, command.Suffix))
		}
	case control.Receive:
		for i := 0; i < command.Count && err == nil; i++ {
			err = c.read(command.Size)
		}
		if err != nil {
			reply = c.stream.outcome(err)
		}
		p.addTotals(&reply, c)
	case control.Drain:
		// Go's HTTP/2 client returns flow control window for every read of this size.
		const readSize = 4096
		var last error
		for last == nil {
			last = c.read(readSize)
		}
		reply = c.stream.outcome(last)
		p.addTotals(&reply, c)
	case control.End:
		err = c.stream.end(command)
	case control.Abort:
		c.stream.abort()
	default:
		err = fmt.Errorf("unknown operation %q", command.Op)
	}
	return reply, err
}

func (p *peer) listen(secure bool) (string, error) {
	config, err := serverTLS(p.directory, secure)
	if err != nil {
		return "", err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	go func() {
		panic(p.library.serve(listener, config, func(id string, s serverStream) { p.call(id).start(s) }))
	}()
	return listener.Addr().String(), nil
}

func (p *peer) connect(command control.Command) error {
	config, err := clientTLS(p.directory, command.TLS)
	if err != nil {
		return err
	}
	c, err := p.library.connect(command.Address, config)
	if err == nil {
		p.connections.Store(command.Connection, c)
	}
	return err
}

func (p *peer) open(command control.Command) error {
	c, ok := p.connections.Load(command.Connection)
	if !ok {
		return errors.New("unknown connection")
	}
	s, err := c.(connection).open(command)
	if err == nil {
		p.call(command.Call).start(s)
	}
	return err
}

func (p *peer) call(id string) *call {
	c, _ := p.calls.LoadOrStore(id, &call{ready: make(chan struct{}), digest: sha256.New()})
	return c.(*call)
}

func (p *peer) addTotals(reply *control.Reply, c *call) {
	if p.countsMessages {
		reply.Messages = c.messages
	}
	reply.Bytes = c.bytes
	reply.Digest = hex.EncodeToString(c.digest.Sum(nil))
}

// start attaches the stream. A request that arrives a second time is aborted.
func (c *call) start(s stream) {
	if c.started() {
		s.abort()
		return
	}
	c.stream = s
	close(c.ready)
}

func (c *call) started() bool {
	select {
	case <-c.ready:
		return true
	default:
		return false
	}
}

func (c *call) read(size int) error {
	data, err := c.stream.read(size)
	if err == nil {
		c.messages++
	}
	c.bytes += len(data)
	c.digest.Write(data)
	return err
}

// readFull differs from io.ReadFull in that it keeps a clean end distinct from a truncated body.
func readFull(body io.Reader, size int) ([]byte, error) {
	data := make([]byte, size)
	for filled := 0; filled < size; {
		n, err := body.Read(data[filled:])
		filled += n
		if err != nil && filled < size {
			return data[:filled], err
		}
	}
	return data, nil
}
