package fallible

import (
	"context"
	"fmt"
	"net"
	"syscall"
)

// listener adds the connections that it accepts to the peer's sockets.
type listener struct {
	*net.TCPListener
	sockets *sockets
	// filler is the connection that occupies the backlog, if any.
	filler net.Conn
}

func listen(s *sockets) (*listener, error) {
	config := net.ListenConfig{KeepAlive: -1, Control: limitBuffers}
	config.SetMultipathTCP(false)
	inner, err := config.Listen(context.Background(), "tcp4", s.address)
	if err != nil {
		return nil, err
	}
	return &listener{TCPListener: inner.(*net.TCPListener), sockets: s}, nil
}

func (l *listener) Accept() (net.Conn, error) {
	connection, err := l.TCPListener.Accept()
	if err != nil {
		return nil, err
	}
	if l.filler == nil {
		return l.sockets.add(connection), nil
	}
	connection.Close()
	l.filler.Close()
	l.filler = nil
	if err := l.setBacklog(syscall.SOMAXCONN); err != nil {
		return nil, err
	}
	return l.Accept()
}

func (l *listener) fillBacklog() (err error) {
	// A backlog of 0 holds one connection.
	if err = l.setBacklog(0); err == nil {
		l.filler, err = net.Dial("tcp4", fmt.Sprint("127.0.0.1:", l.Addr().(*net.TCPAddr).Port))
	}
	return err
}

func (l *listener) setBacklog(length int) error {
	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}
	return withDescriptor(raw, func(fd int) error { return syscall.Listen(fd, length) })
}
