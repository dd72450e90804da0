package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// Each session gets more than fits into a socket with the kernel's default buffer size.
const (
	datagramSize        = 8000
	datagramsPerSession = 24
)

// A flood sends datagrams through many UDP sessions, whose clients do not read them.
type flood struct {
	bed     *testbed
	server  *net.UDPConn
	clients []net.Conn
	// The keys are the addresses of the sidecar's sessions.
	sessions sync.Map
}

func newFlood(b *testbed) (*flood, error) {
	f := &flood{bed: b}
	err := b.backendHost.enter(func() (err error) {
		f.server, err = net.ListenUDP("udp4", &net.UDPAddr{Port: backendPort})
		return err
	})
	if err != nil {
		return nil, err
	}
	context.AfterFunc(b.ctx, func() { f.server.Close() })
	b.tasks.Go(f.echoSmallDatagrams)
	// The sessions are a share of the load, like the transfers of one route.
	for range b.count / max(1, len(b.path.routes)) {
		client, err := f.dial()
		if err != nil {
			return nil, err
		}
		f.clients = append(f.clients, client)
	}
	if err := f.pingAll(); err != nil && (b.load != overload || b.eachSidecar((*sidecar).checkNoRejections) == nil) {
		return nil, err
	}
	return f, nil
}

func (f *flood) dial() (net.Conn, error) {
	return f.bed.clientHost.dial(f.bed.ctx, "udp", address(f.bed.listenerIP, udpPort))
}

func (f *flood) echoSmallDatagrams() {
	buffer := make([]byte, datagramSize)
	for {
		n, session, err := f.server.ReadFromUDPAddrPort(buffer)
		if err != nil {
			f.bed.fail(err)
			return
		}
		if n < datagramSize {
			f.sessions.Store(session, nil)
			f.server.WriteToUDPAddrPort(buffer[:n], session)
		}
	}
}

// send ignores write errors, because any of these datagrams may be dropped.
func (f *flood) send() error {
	if f.bed.path.throttled {
		process := f.bed.sidecars[0].process
		if err := process.Signal(syscall.SIGSTOP); err != nil {
			return err
		}
		defer process.Signal(syscall.SIGCONT)
		defer sleep(f.bed.ctx, 2*sampleInterval)
	}
	datagram := make([]byte, datagramSize)
	for range datagramsPerSession {
		if f.bed.direction == upload {
			for _, client := range f.clients {
				client.Write(datagram)
			}
			continue
		}
		for session := range f.sessions.Range {
			f.server.WriteToUDPAddrPort(datagram, session.(netip.AddrPort))
		}
	}
	return nil
}

// checkSessions requires a new session to work, and the old ones too. In an overload, a tenth of those must.
func (f *flood) checkSessions() error {
	client, err := f.dial()
	if err != nil {
		return err
	}
	if f.bed.load == overload {
		f.clients = f.clients[:len(f.clients)/overloadFactor]
	}
	f.clients = append(f.clients, client)
	return f.pingAll()
}

func (f *flood) pingAll() error {
	for i, client := range f.clients {
		if err := f.ping(client); err != nil {
			return fmt.Errorf("UDP session %d of %d: %w", i+1, len(f.clients), err)
		}
	}
	return nil
}

func (f *flood) ping(client net.Conn) error {
	message := rand.Text()
	buffer := make([]byte, len(message)+1)
	return retry(f.bed.ctx, f.bed.timeout, func() error {
		// A reply is dropped while the socket is full, so ask again after each datagram of the flood.
		for {
			_, err := client.Write([]byte(message))
			if err := errors.Join(err, client.SetReadDeadline(time.Now().Add(time.Second))); err != nil {
				return err
			}
			if n, err := client.Read(buffer); err != nil || string(buffer[:n]) == message {
				return err
			}
		}
	})
}
