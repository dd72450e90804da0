package origin

import (
	"net"
	"net/http"
	"strings"
)

// CloseIdle closes the connections that are between requests, as if their idle time were over.
func (o *Origin) CloseIdle() {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	for conn := range o.idle {
		conn.Close()
	}
}

// CutResponses resets the connections that are sending a response for a path with the prefix, as if those responses had
// been left unread for too long.
func (o *Origin) CutResponses(prefix string) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	for exchange, conn := range o.sending {
		if strings.HasPrefix(exchange.Path, prefix) {
			exchange.Cut.Store(true)
			reset(conn)
		}
	}
}

func (o *Origin) trackConnection(conn net.Conn, state http.ConnState) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if state == http.StateIdle {
		o.idle[conn] = true
	} else {
		delete(o.idle, conn)
	}
}

func (c *call) connection() net.Conn { return c.Context().Value(connectionKey{}).(net.Conn) }

func reset(conn net.Conn) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		tcp.SetLinger(0)
	}
	conn.Close()
}
