package fallible

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"sidecar.io/e2e/suites/transparency/control"
)

// bufferSize is small so that filling the buffers takes little CPU time.
const bufferSize = 128 << 10

// sockets holds every connection that the peer has had. None uses keepalive, which would end it in an outage.
type sockets struct {
	address string
	ahead   atomic.Pointer[net.Conn]

	mutex sync.Mutex
	all   []*socket
}

func (s *sockets) dial() (net.Conn, error) {
	if connection := s.ahead.Swap(nil); connection != nil {
		return *connection, nil
	}
	connection, err := (&net.Dialer{KeepAlive: -1, Control: limitBuffers}).Dial("tcp4", s.address)
	if err != nil {
		return nil, err
	}
	return s.add(connection), nil
}

func (s *sockets) dialAhead() error {
	connection, err := s.dial()
	if err == nil {
		s.ahead.Store(&connection)
	}
	return err
}

func limitBuffers(_, _ string, raw syscall.RawConn) error {
	return withDescriptor(raw, func(fd int) error {
		return errors.Join(
			syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_RCVBUF, bufferSize),
			syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_SNDBUF, bufferSize))
	})
}

func withDescriptor(raw syscall.RawConn, action func(int) error) (err error) {
	controlErr := raw.Control(func(fd uintptr) { err = action(int(fd)) })
	return errors.Join(controlErr, err)
}

func (s *sockets) add(connection net.Conn) *socket {
	ended, markEnded := context.WithCancel(context.Background())
	added := &socket{Conn: connection, ended: ended, markEnded: markEnded}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.all = append(s.all, added)
	return added
}

func (s *sockets) list() []*socket {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.all
}

// end ignores errors, which mean that a socket has ended already.
func (s *sockets) end(how control.Op) {
	for _, socket := range s.list() {
		switch how {
		case control.HalfClose:
			_ = socket.CloseWrite()
		case control.Reset:
			_ = socket.Conn.(*net.TCPConn).SetLinger(0)
			_ = socket.Close()
		default:
			_ = socket.Close()
		}
	}
}

func (s *sockets) awaitEnded() {
	for _, socket := range s.list() {
		<-socket.ended.Done()
	}
}

// socket records how a connection ends. The kernel reports a reset only once, to either a read or a write.
type socket struct {
	net.Conn
	sawEOF    atomic.Bool
	sawReset  atomic.Bool
	ended     context.Context
	markEnded context.CancelFunc
}

func (s *socket) Read(data []byte) (int, error) { return s.record(s.Conn.Read(data)) }

func (s *socket) Write(data []byte) (int, error) { return s.record(s.Conn.Write(data)) }

func (s *socket) CloseWrite() error { return s.Conn.(*net.TCPConn).CloseWrite() }

func (s *socket) Close() error {
	defer s.markEnded()
	return s.Conn.Close()
}

func (s *socket) record(count int, err error) (int, error) {
	switch {
	case errors.Is(err, syscall.ECONNRESET):
		s.sawReset.Store(true)
		s.markEnded()
	case err == io.EOF:
		s.sawEOF.Store(true)
		s.markEnded()
	}
	return count, err
}

func (s *socket) describe() string {
	switch {
	case s.sawReset.Load():
		return control.SawReset
	case s.sawEOF.Load():
		return control.SawEOF
	default:
		return "neither EOF nor reset"
	}
}
