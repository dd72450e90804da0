package testbed

import (
	"context"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"sidecar.io/e2e/suites/transparency/control"
)

// Route selects a listener of a sidecar.
type Route struct {
	Endpoint
	// Protocol is the site's `protocol` setting, or empty for none.
	Protocol string
}

// Chain is two sidecars in a row, each with a listener for every route. The first forwards to the servers,
// and the second to the first.
type Chain struct {
	// IsMesh is true if the sidecars form a mesh instead, so that every route passes through both.
	IsMesh    bool
	sidecars  []*sidecar
	listeners []map[Route]string
	// inspecting serializes Inspect for scenarios that run concurrently.
	inspecting sync.Mutex
}

// StartChain starts two sidecars in front of the testbed's servers.
func (t *Testbed) StartChain(ctx context.Context, name, binary string) (*Chain, error) {
	backends := map[Route]string{}
	for endpoint, address := range t.Addresses {
		backends[Route{endpoint, ""}] = address
		if !endpoint.Server.IsHTTP1() {
			backends[Route{endpoint, "Http2"}] = address
		}
	}
	chain := &Chain{}
	for _, side := range []string{"server-side", "client-side"} {
		addresses := map[Route]string{}
		var listeners []object
		for route, backend := range backends {
			address := freeAddress()
			addresses[route] = address.String()
			listeners = append(listeners, t.listenerConfig(route, address, backend))
		}
		s, err := startSidecar(ctx, side+" "+name, binary, t.Directory, object{"http": listeners}, nil)
		if err != nil {
			chain.Stop()
			return nil, err
		}
		chain.sidecars = append(chain.sidecars, s)
		chain.listeners = append(chain.listeners, addresses)
		backends = addresses
	}
	return chain, nil
}

type object = map[string]any

func (t *Testbed) listenerConfig(route Route, address netip.AddrPort, backend string) object {
	name := string(route.Server)
	site := object{"name": "main", "backends": []object{{"addresses": []string{backend}}}}
	listener := object{"address": address.Addr(), "port": address.Port(), "sites": []object{site}}
	if route.Protocol != "" {
		name += "-h2"
		site["protocol"] = route.Protocol
	}
	if route.TLS {
		name += "-tls"
		site["tls"] = object{"caFile": filepath.Join(t.Directory, control.CAFile), "serverName": control.Authority}
		listener["tls"] = object{
			"certificateFile": filepath.Join(t.Directory, control.CertificateFile),
			"keyFile":         filepath.Join(t.Directory, control.KeyFile),
		}
		// Hundreds of concurrent handshakes can exceed the default on an overloaded machine.
		listener["timeouts"] = object{"connect": "60s"}
	}
	listener["name"] = name
	return listener
}

// firstPort is below the ephemeral range, so that no outgoing connection takes a port that was free.
const firstPort = 21000

var portsTried atomic.Uint32

// freeAddress returns an unused port on a loopback address that is specific to this process, which keeps
// concurrent test suites apart.
func freeAddress() netip.AddrPort {
	pid := os.Getpid()
	host := netip.AddrFrom4([4]byte{127, 128 | byte(pid>>16), byte(pid >> 8), byte(pid)})
	for port := firstPort + portsTried.Add(1); port <= math.MaxUint16; port = firstPort + portsTried.Add(1) {
		address := netip.AddrPortFrom(host, uint16(port))
		if listener, err := net.Listen("tcp", address.String()); err == nil {
			listener.Close()
			return address
		}
	}
	panic(fmt.Sprint("no free port on ", host))
}

// Address returns the address at which a route passes through one or two sidecars.
func (c *Chain) Address(route Route, sidecars int) string { return c.listeners[sidecars-1][route] }

// Inspect checks the sidecars for exits, panics and guards that fired since the previous call.
func (c *Chain) Inspect() Inspection {
	c.inspecting.Lock()
	defer c.inspecting.Unlock()
	var inspection Inspection
	for _, s := range c.sidecars {
		if err := s.checkGuards(); err != nil {
			inspection.Problems = append(inspection.Problems, err.Error())
		}
		inspection.addProcess(s.Process)
	}
	return inspection
}

// PeakMemory returns a line with the peak resident set size of each sidecar.
func (c *Chain) PeakMemory() []string {
	var lines []string
	for _, s := range c.sidecars {
		lines = append(lines, fmt.Sprintf("peak RSS of the %s: %s", s.Name, s.peakRSS()))
	}
	return lines
}

// Stop ends the sidecars.
func (c *Chain) Stop() {
	for _, s := range c.sidecars {
		s.Stop()
	}
}
