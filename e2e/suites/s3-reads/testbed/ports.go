package testbed

import (
	"fmt"
	"math/rand/v2"
	"net"
)

// portRange hands out ports below the kernel's ephemeral range, so that no outgoing connection takes one before a
// sidecar listens on it.
type portRange struct{ last int }

// ports is shared by all servers of a run, which must not start concurrently.
var ports = portRange{10000 + rand.IntN(10000)}

// FreeAddress returns an address on loopback for a server that is about to start.
func FreeAddress() string { return loopback(ports.next()) }

func (p *portRange) next() int {
	for {
		p.last++
		if listener, err := net.Listen("tcp", loopback(p.last)); err == nil {
			listener.Close()
			return p.last
		}
	}
}

func loopback(port int) string { return fmt.Sprint("127.0.0.1:", port) }
