package fallible

import (
	"errors"
	"net"
	"syscall"

	"sidecar.io/e2e/suites/transparency/control"
)

func newTCPClient(dial func() (net.Conn, error)) opener {
	return func(control.Command) (stream, error) {
		connection, err := dial()
		if errors.Is(err, syscall.ECONNRESET) {
			err = outcomeError(control.SawReset)
		}
		if err != nil {
			return stream{}, err
		}
		return newTCPStream(connection.(*socket)), nil
	}
}

func serveTCP(listener net.Listener, handle func(stream)) error {
	for {
		connection, err := listener.Accept()
		if err != nil {
			return err
		}
		go handle(newTCPStream(connection.(*socket)))
	}
}

func newTCPStream(s *socket) stream {
	read := func(data []byte) (int, error) {
		count, err := s.Read(data)
		if err != nil && s.sawReset.Load() {
			err = outcomeError(control.SawReset)
		}
		return count, err
	}
	return stream{read: read, write: s.Write, closeWrite: s.CloseWrite}
}
