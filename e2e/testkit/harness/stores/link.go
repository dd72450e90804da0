package stores

import (
	"bytes"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const maxChunksInFlight = 4096

// Link relays TCP connections to a server, and delays both directions.
type Link struct {
	Address string
	// Bytes counts what the link has carried in both directions.
	Bytes atomic.Int64

	target   string
	delay    func() time.Duration
	listener net.Listener
}

// NewLink returns a closed link, which refuses connections as a stopped server does.
func NewLink(target string, delay func() time.Duration) *Link {
	return &Link{Address: freeAddress().String(), target: target, delay: delay}
}

func (l *Link) Open() error {
	listener, err := net.Listen("tcp", l.Address)
	if err != nil {
		return err
	}
	l.listener = listener
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go l.relay(client)
		}
	}()
	return nil
}

// Close refuses further connections. The open ones end when their client or server closes them.
func (l *Link) Close() {
	if l.listener != nil {
		// A listener has no data to lose.
		_ = l.listener.Close()
		l.listener = nil
	}
}

func (l *Link) relay(client net.Conn) {
	server, err := net.DialTimeout("tcp", l.target, Timeout)
	if err != nil {
		_ = client.Close()
		return
	}
	go l.forward(client, server)
	l.forward(server, client)
}

// forward delivers what the source has sent, and then closes the destination.
func (l *Link) forward(source, destination net.Conn) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, maxChunksInFlight)
	go func() {
		defer close(chunks)
		buffer := make([]byte, 32<<10)
		for {
			count, err := source.Read(buffer)
			if err != nil {
				return
			}
			l.Bytes.Add(int64(count))
			chunks <- chunk{bytes.Clone(buffer[:count]), time.Now().Add(l.delay())}
		}
	}()
	for chunk := range chunks {
		sleepUntil(chunk.due)
		// If the destination is gone, the other direction closes the source.
		_, _ = destination.Write(chunk.data)
	}
	_ = destination.Close()
}

// sleepUntil avoids time.Sleep, which takes at least a millisecond in an idle program.
func sleepUntil(due time.Time) {
	for time.Until(due) > 0 {
		left := unix.NsecToTimespec(max(0, time.Until(due).Nanoseconds()))
		// After an interruption, the loop sleeps again.
		_ = unix.Nanosleep(&left, nil)
	}
}
