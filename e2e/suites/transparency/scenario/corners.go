package scenario

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"sidecar.io/e2e/suites/transparency/peers/golang"
	"sidecar.io/e2e/suites/transparency/testbed"
)

const (
	grpcGo    = testbed.GRPCGo
	grpcio    = testbed.GRPCIO
	goHTTP1   = testbed.GoHTTP1
	goHTTP2   = testbed.GoHTTP2
	nodeHTTP1 = testbed.NodeHTTP1
	nodeHTTP2 = testbed.NodeHTTP2

	maxSize      = testbed.MaxMessageSize
	maxCount     = 100_000
	maxStreams   = 1000
	maxFieldSize = 60_000

	internalError      = 2
	cancelled          = 8
	enhanceYourCalm    = 11
	inadequateSecurity = 12
)

// corners holds the extremes of each dimension.
var corners = []Scenario{
	{Name: "grpc-one-byte", Kind: PingPong, Client: grpcio, Server: grpcGo, Count: 50, Size: 1},
	{Name: "grpc-largest-messages", Kind: Duplex, Client: grpcGo, Server: grpcio, Count: 2, Size: maxSize, TLS: true, Sidecars: 2},
	{Name: "grpc-many-messages-down", Kind: Download, Client: grpcGo, Server: grpcGo, Count: maxCount, Size: 50},
	{Name: "grpc-many-messages-up", Kind: Upload, Client: grpcGo, Server: grpcGo, Count: maxCount, Size: 1, Reader: LateReader},
	{Name: "grpc-slow-reader", Kind: Download, Client: grpcio, Server: grpcGo, Count: 2000, Size: 50, Reader: SlowReader, Sidecars: 2},
	{Name: "grpc-many-streams", Kind: PingPong, Client: grpcGo, Server: grpcGo, Streams: maxStreams, Count: 1, Size: 100},
	{Name: "grpcio-many-streams", Kind: Download, Client: grpcio, Server: grpcio, Streams: 300, Count: 1, Size: 100, TLS: true, Sidecars: 2},
	{Name: "grpc-stalled-downloads", Kind: StalledDownload, Client: grpcGo, Server: grpcGo, Streams: 120, Count: 4, Size: 64 << 10},
	{Name: "grpc-stalled-uploads", Kind: StalledUpload, Client: grpcGo, Server: grpcGo, Streams: 120, Count: 4, Size: 64 << 10, Sidecars: 2},
	{Name: "grpc-deadlines", Kind: Deadline, Client: grpcGo, Server: grpcGo, Streams: 200, Count: 6, Phase: BeforeHeaders},
	{Name: "grpcio-deadlines", Kind: Deadline, Client: grpcio, Server: grpcio, Streams: 20, Count: 2, Phase: AfterHeaders, Sidecars: 2},
	{Name: "grpc-cancel-all", Kind: Cancel, Client: grpcGo, Server: grpcGo, Streams: maxStreams, Phase: BeforeHeaders},
	{Name: "grpc-cancel-download", Kind: Cancel, Client: grpcio, Server: grpcGo, Count: 50, Size: 20_000, Phase: DuringDownload, TLS: true},
	{Name: "grpc-cancel-upload", Kind: Cancel, Client: grpcGo, Server: grpcio, Count: 5, Size: 1000, Phase: DuringUpload, Sidecars: 2},
	{Name: "grpc-pause", Kind: Pause, Client: grpcio, Server: grpcGo, Count: 1, Size: 10, Phase: AfterHeaders, Pause: 500 * time.Millisecond},
	{Name: "grpc-long-status", Kind: Trailers, Client: grpcGo, Server: grpcio, Count: 1, Size: 10, Status: 9, TrailerSize: maxFieldSize, Sidecars: 2},
	{Name: "grpc-trailers-only", Kind: Trailers, Client: grpcio, Server: grpcGo, Count: 1, Size: 10, Status: 14, TrailerSize: maxFieldSize, Phase: BeforeHeaders},
	{Name: "grpc-large-headers", Kind: Download, Client: grpcGo, Server: grpcio, Count: 1, Size: 10, HeaderSize: maxFieldSize},
	{Name: "grpc-early-response", Kind: EarlyResponse, Client: grpcGo, Server: grpcGo, Streams: 10, Count: 20, Size: 20_000, Reader: LateReader, Status: 8},
	{Name: "grpc-reset-before-headers", Kind: Reset, Client: grpcGo, Server: nodeHTTP2, Phase: BeforeHeaders, ResetCode: enhanceYourCalm},
	{Name: "grpc-reset-after-headers", Kind: Reset, Client: grpcio, Server: nodeHTTP2, Count: 3, Size: 100, Phase: AfterHeaders, ResetCode: cancelled, Sidecars: 2},

	{Name: "http2-one-byte", Kind: PingPong, Client: nodeHTTP2, Server: goHTTP2, Count: 50, Size: 1, TLS: true},
	{Name: "http2-largest-messages", Kind: Duplex, Client: goHTTP2, Server: nodeHTTP2, Count: 2, Size: maxSize, Sidecars: 2},
	{Name: "http2-small-uploads", Kind: Upload, Client: goHTTP2, Server: nodeHTTP2, Count: 10_000, Size: 10, Reader: SlowReader},
	{Name: "http2-window-updates", Kind: Download, Client: goHTTP2, Server: goHTTP2, Streams: 8, Count: 1, Size: 3 << 20, Reader: LateReader},
	{Name: "http2-many-streams", Kind: Download, Client: nodeHTTP2, Server: goHTTP2, Streams: maxStreams, Count: 1, Size: 1000},
	{Name: "http2-stalled-downloads", Kind: StalledDownload, Client: nodeHTTP2, Server: goHTTP2, Streams: 20, Count: 1, Size: 1 << 20, TLS: true},
	{Name: "http2-deadlines", Kind: Deadline, Client: goHTTP2, Server: goHTTP2, Streams: 200, Count: 4, Phase: BeforeHeaders},
	{Name: "http2-cancel-upload", Kind: Cancel, Client: nodeHTTP2, Server: goHTTP2, Count: 5, Size: 1000, Phase: DuringUpload},
	{Name: "http2-trailers-with-length", Kind: Trailers, Client: goHTTP2, Server: goHTTP2, Count: 1, Size: 5, TrailerSize: 10, ContentLength: true},
	{Name: "http2-large-trailers", Kind: Trailers, Client: nodeHTTP2, Server: nodeHTTP2, Count: 1, Size: 5, TrailerSize: maxFieldSize, Sidecars: 2},
	{Name: "http2-reset", Kind: Reset, Client: goHTTP2, Server: nodeHTTP2, Count: 3, Size: 100, Phase: AfterHeaders, ResetCode: inadequateSecurity},
	{Name: "http2-events", Kind: Events, Client: nodeHTTP2, Server: goHTTP2, Count: 20_000, Size: 20},
	{Name: "http2-disconnect", Kind: Disconnect, Client: goHTTP2, Server: nodeHTTP2, Count: 1, Size: 20, Sidecars: 2},

	{Name: "http1-one-byte", Kind: PingPong, Client: goHTTP1, Server: nodeHTTP1, Count: 50, Size: 1},
	{Name: "http1-largest-download", Kind: Download, Client: nodeHTTP1, Server: goHTTP1, Count: 8, Size: maxSize, ContentLength: true, Reader: SlowReader, Sidecars: 2},
	{Name: "http1-largest-upload", Kind: Upload, Client: goHTTP1, Server: nodeHTTP1, Count: 2, Size: maxSize, TLS: true},
	{Name: "http1-many-connections", Kind: Download, Client: goHTTP1, Server: goHTTP1, Streams: maxStreams, Count: 1, Size: 1000},
	{Name: "http1-cancel-before-headers", Kind: Cancel, Client: nodeHTTP1, Server: goHTTP1, Phase: BeforeHeaders},
	// The pause is longer than the default of `timeouts.firstByte`.
	{Name: "http1-slow-first-byte", Kind: Pause, Client: nodeHTTP1, Server: goHTTP1, Count: 1, Size: 10, Phase: BeforeHeaders, Pause: 5200 * time.Millisecond},
	{Name: "http1-trailers", Kind: Trailers, Client: nodeHTTP1, Server: goHTTP1, Count: 2, Size: 5, TrailerSize: 1000, Status: 500},
	{Name: "http1-reset", Kind: Reset, Client: goHTTP1, Server: nodeHTTP1, Count: 3, Size: 100, Phase: AfterHeaders},
	{Name: "http1-events", Kind: Events, Client: goHTTP1, Server: nodeHTTP1, Count: 20_000, Size: 20},
	{Name: "http1-disconnect", Kind: Disconnect, Client: nodeHTTP1, Server: goHTTP1, Count: 1, Size: 20},
	{Name: "http1-tls-disconnect", Kind: Disconnect, Client: goHTTP1, Server: nodeHTTP1, Count: 1, Size: 20, TLS: true, Sidecars: 2},

	{Name: "http1-to-http2-events", Kind: Events, Client: nodeHTTP1, Server: goHTTP2, Count: 20_000, Size: 20, Reader: LateReader},
	{Name: "http1-to-http2-disconnect", Kind: Disconnect, Client: goHTTP1, Server: goHTTP2, Count: 1, Size: 20},
	{Name: "http1-to-http2-trailers", Kind: Trailers, Client: goHTTP1, Server: goHTTP2, Count: 2, Size: 5, TrailerSize: 1000},
	{Name: "http2-to-http1-upload", Kind: Upload, Client: nodeHTTP2, Server: goHTTP1, Streams: 10, Count: 4, Size: 100_000, ContentLength: true},
	{Name: "http2-to-http1-trailers", Kind: Trailers, Client: goHTTP2, Server: nodeHTTP1, Count: 2, Size: 5, TrailerSize: 1000},
}

// Corners returns the scenarios that run with every seed.
func Corners() []Scenario {
	all := slices.Clone(corners)
	for _, name := range slices.Sorted(maps.Keys(golang.InteropCases)) {
		plain := Scenario{Name: "interop-" + name, Kind: Interop, Client: grpcGo, Server: grpcGo, InteropCase: name}
		secure := plain
		secure.Name += "-tls"
		secure.TLS = true
		secure.Sidecars = 2
		all = append(all, plain, secure)
	}
	return expandAll(all)
}

// QuietPause is longer than every default timeout of the sidecar, and three times its idle timeout.
const QuietPause = 16 * time.Minute

// Quiet returns the gRPC calls that a soak run keeps open without traffic.
func Quiet() []Scenario {
	var all []Scenario
	for _, library := range []testbed.Implementation{grpcGo, grpcio} {
		for _, phase := range []Phase{BeforeHeaders, AfterHeaders} {
			plain := Scenario{
				Name: fmt.Sprintf("quiet-%s-%s", library, phase), Kind: Pause, Client: library, Server: library,
				Count: 1, Size: 100, Phase: phase, Pause: QuietPause,
			}
			secure := plain
			secure.Name += "-tls"
			secure.TLS = true
			secure.Sidecars = 2
			all = append(all, plain, secure)
		}
	}
	return expandAll(all)
}

func expandAll(scenarios []Scenario) []Scenario {
	var all []Scenario
	for _, s := range scenarios {
		all = append(all, expand(s)...)
	}
	return all
}
