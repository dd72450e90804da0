package stores

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
)

// The ports are below those of outgoing connections and of the Python and Rust tests, so none of these takes one while
// its server starts or restarts.
const (
	firstPort = 2000
	portCount = 4000
)

var (
	portOffset = rand.Uint32N(portCount)
	portsTried atomic.Uint32
)

// freeAddress returns a loopback address on which nothing listens, and that recent calls have not returned.
func freeAddress() netip.AddrPort {
	for range portCount {
		port := firstPort + (portOffset+portsTried.Add(1))%portCount
		address := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(port))
		if listener, err := net.Listen("tcp", address.String()); err == nil && listener.Close() == nil {
			return address
		}
	}
	panic("no port on 127.0.0.1 is free; check that the loopback interface is up")
}
