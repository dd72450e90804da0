// Package scenario defines, generates and runs the exchanges between a client and a server.
package scenario

import (
	"fmt"
	"reflect"
	"strings"
	"time"

	"sidecar.io/e2e/suites/transparency/testbed"
)

// Kind selects the script of a scenario.
type Kind string

const (
	Download        Kind = "download"
	Upload          Kind = "upload"
	Duplex          Kind = "duplex"
	PingPong        Kind = "ping-pong"
	StalledDownload Kind = "stalled-download"
	StalledUpload   Kind = "stalled-upload"
	Events          Kind = "events"
	Pause           Kind = "pause"
	Trailers        Kind = "trailers"
	EarlyResponse   Kind = "early-response"
	Deadline        Kind = "deadline"
	Cancel          Kind = "cancel"
	Disconnect      Kind = "disconnect"
	Reset           Kind = "reset"
	Interop         Kind = "interop"
)

// Phase is the point of a call at which it pauses or ends.
type Phase string

const (
	BeforeHeaders  Phase = "before-headers"
	AfterHeaders   Phase = "after-headers"
	DuringDownload Phase = "during-download"
	DuringUpload   Phase = "during-upload"
)

// Reader is the pace of the receiving side. The zero value reads as fast as it can.
type Reader string

const (
	// SlowReader reads in several steps with a delay before each.
	SlowReader Reader = "slow"
	// LateReader lets the buffers fill and then reads everything.
	LateReader Reader = "late"
)

// Scenario is the complete description of one exchange. Each kind ignores the fields that it has no use for.
type Scenario struct {
	Name   string
	Kind   Kind
	Client testbed.Implementation
	// Server may speak another HTTP version than Client, in which case the sidecar translates.
	Server   testbed.Implementation
	TLS      bool
	Sidecars int
	// Protocol is the `protocol` setting of the sidecars' sites, or empty for none.
	Protocol string
	// Streams is the number of calls that are open at the same time.
	Streams int
	// Count is the number of messages of each call. For Deadline it is the number of rounds.
	Count int
	// Size is the number of bytes of each message.
	Size   int
	Reader Reader
	Phase  Phase
	Pause  time.Duration
	// ContentLength announces the length of HTTP bodies.
	ContentLength bool
	// HeaderSize is the length of an additional request and response header.
	HeaderSize int
	// TrailerSize is the length of the gRPC status message, or of an HTTP trailer.
	TrailerSize int
	// Status is the gRPC status code or the HTTP status. Zero means success.
	Status      int
	ResetCode   int
	InteropCase string
}

// String lists the fields that are set.
func (s Scenario) String() string {
	var parts []string
	for field, value := range reflect.ValueOf(s).Fields() {
		if field.Name != "Name" && !value.IsZero() {
			parts = append(parts, fmt.Sprintf("%s=%v", field.Name, value))
		}
	}
	return strings.Join(parts, " ")
}

// Target is the server of one run and the address at which the client reaches it.
type Target struct {
	Server  testbed.Implementation
	Address string
}

// Direct returns the target without a sidecar, whose server speaks the client's HTTP version.
func (s Scenario) Direct(bed *testbed.Testbed) Target {
	server := s.Server
	if server.IsHTTP1() != s.Client.IsHTTP1() {
		server = server.OtherVersion()
	}
	return Target{server, bed.Addresses[testbed.Endpoint{Server: server, TLS: s.TLS}]}
}

// Proxied returns the target through the chain's sidecars.
func (s Scenario) Proxied(chain *testbed.Chain) Target {
	server := s.Server
	// The mesh keeps the client's HTTP version.
	if chain.IsMesh && server.IsHTTP1() != s.Client.IsHTTP1() {
		server = server.OtherVersion()
	}
	route := testbed.Route{Endpoint: testbed.Endpoint{Server: server, TLS: s.TLS}, Protocol: s.Protocol}
	return Target{server, chain.Address(route, s.Sidecars)}
}

// expand fills in defaults and sets Protocol. A scenario with a gRPC client becomes two: one without the
// setting, and one with `protocol: Http2`.
func expand(s Scenario) []Scenario {
	s.Sidecars = max(s.Sidecars, 1)
	s.Streams = max(s.Streams, 1)
	if s.Server.IsHTTP1() {
		return []Scenario{s}
	}
	explicit := s
	explicit.Protocol = "Http2"
	if !s.Client.IsGRPC() {
		return []Scenario{explicit}
	}
	explicit.Name += "-h2"
	return []Scenario{s, explicit}
}
