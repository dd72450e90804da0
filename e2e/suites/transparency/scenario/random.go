package scenario

import (
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"sidecar.io/e2e/suites/transparency/testbed"
)

// Budgets of a whole scenario, which keep it to a few seconds.
const (
	maxBytes = 32 << 20
	// maxSlowCount limits the messages of grpcio, and of scripts with a command for each message.
	maxSlowCount = 2000
	maxNodeCount = 20_000
	// maxHandshakes limits the connections of HTTP/1.1 with TLS.
	maxHandshakes = 100
	maxPause      = 4 * time.Second
)

// Limits of the peers, beyond which the direct run fails.
const (
	// Go limits HTTP/1.1 trailers to 4 KiB, and Node limits heads to 16 KiB.
	maxHTTP1FieldSize = 3000
	// Node's HTTP/2 server closes a connection after a burst of 1,000 resets, and a sidecar's connection to it
	// carries those of several scenarios.
	maxNodeResets = 50
)

var (
	commonKinds = []Kind{
		Download, Download, Upload, Upload, Duplex, PingPong, StalledDownload, StalledUpload, Pause, Trailers,
		Trailers, Deadline, Cancel, Cancel, Reset,
	}
	grpcKinds = append([]Kind{EarlyResponse}, commonKinds...)
	httpKinds = append([]Kind{Events, Disconnect}, commonKinds...)
)

type generator struct {
	*rand.Rand
	Scenario
}

// Random returns the scenario with the given index, in its one or two variants. It depends on nothing but the
// seed and the index, so it can be replayed alone.
func Random(seed uint64, index int) []Scenario {
	g := generator{Rand: rand.New(rand.NewPCG(seed, uint64(index)))}
	g.Name = fmt.Sprint("random-", index)
	g.TLS = g.oneIn(2)
	g.Sidecars = pick(g.Rand, 1, 2)
	g.choosePeers()
	g.chooseVolume()
	g.chooseDetails()
	return expand(g.Scenario)
}

func (g *generator) choosePeers() {
	if g.oneIn(2) {
		g.Kind = pick(g.Rand, grpcKinds...)
		g.Client = pick(g.Rand, grpcGo, grpcio)
		g.Server = pick(g.Rand, grpcGo, grpcio)
		if g.Kind == Reset {
			g.Server = pick(g.Rand, goHTTP2, nodeHTTP2)
		}
		return
	}
	g.Kind = pick(g.Rand, httpKinds...)
	g.Client = pick(g.Rand, goHTTP2, nodeHTTP2)
	g.Server = pick(g.Rand, goHTTP2, nodeHTTP2)
	if g.Kind == StalledUpload {
		// Go's HTTP/2 server stalls the whole connection when a handler does not read.
		g.Server = nodeHTTP2
	}
	if g.oneIn(3) {
		g.Client = g.Client.OtherVersion()
		g.Server = g.Server.OtherVersion()
	}
	// A reset has no equivalent in the other version.
	if g.Kind != Reset && g.oneIn(4) {
		g.Server = g.Server.OtherVersion()
	}
}

// chooseVolume draws the three dimensions in random order, so that each can reach its maximum within the budgets.
func (g *generator) chooseVolume() {
	streams, messages, size := g.limits()
	g.Streams = 1
	g.Count = 1
	g.Size = 1
	draws := []func(){
		func() { g.Streams = g.upTo(min(streams, messages/g.Count, maxBytes/(g.Count*g.Size))) },
		func() { g.Count = g.upTo(min(messages/g.Streams, maxBytes/(g.Streams*g.Size))) },
		func() { g.Size = g.upTo(min(size, maxBytes/(g.Streams*g.Count))) },
	}
	for _, i := range g.Perm(len(draws)) {
		draws[i]()
	}
}

func (g *generator) limits() (streams, messages, size int) {
	streams = maxStreams
	if g.TLS && g.usesHTTP1() {
		streams = maxHandshakes
	}
	messages = maxCount
	if g.Client.IsNode() || g.Server.IsNode() {
		messages = maxNodeCount
	}
	if g.Client == grpcio || g.Server == grpcio || g.Kind == PingPong {
		messages = maxSlowCount
	}
	size = maxSize
	if g.Kind == Events || g.Kind == Disconnect {
		size = testbed.TextBytes / 2
	}
	if g.Kind == Disconnect {
		// The time limit is for a quiet stream, not for the load of its neighbours.
		streams = 10
	}
	if g.Server.IsNode() && (g.Kind == Cancel || g.Kind == Deadline) {
		streams = maxNodeResets
	}
	return streams, messages, size
}

func (g *generator) chooseDetails() {
	fieldSize := min(maxFieldSize, maxBytes/8/g.Streams)
	if g.usesHTTP1() {
		fieldSize = min(fieldSize, maxHTTP1FieldSize)
	}
	if g.oneIn(8) {
		g.HeaderSize = g.upTo(fieldSize)
	}
	isGRPC := g.Client.IsGRPC()
	switch g.Kind {
	case Download, Upload:
		g.chooseReader()
		g.ContentLength = !isGRPC && g.oneIn(2)
	case Duplex, Events:
		g.chooseReader()
	case EarlyResponse:
		g.chooseReader()
		g.chooseStatus()
	case Pause:
		g.Phase = pick(g.Rand, BeforeHeaders, AfterHeaders)
		g.Pause = time.Duration(g.upTo(int(maxPause.Milliseconds()))) * time.Millisecond
	case Trailers:
		g.chooseStatus()
		g.TrailerSize = g.upTo(fieldSize)
		g.ContentLength = !isGRPC && !g.usesHTTP1() && g.oneIn(2)
		if isGRPC && g.oneIn(2) {
			g.Phase = BeforeHeaders
		}
	case Deadline:
		g.Phase = pick(g.Rand, BeforeHeaders, AfterHeaders)
		g.Count = g.upTo(3)
		g.Size = 0
	case Cancel:
		g.Phase = pick(g.Rand, BeforeHeaders, AfterHeaders, DuringDownload, DuringUpload)
	case Reset:
		// The sidecar answers a reset before the headers with 502, unless the call is gRPC.
		g.Phase = AfterHeaders
		if isGRPC && g.oneIn(2) {
			g.Phase = BeforeHeaders
		}
		if g.Server == nodeHTTP2 {
			g.ResetCode = pick(g.Rand, internalError, cancelled, enhanceYourCalm, inadequateSecurity)
		}
	}
}

func (g *generator) chooseReader() { g.Reader = pick(g.Rand, "", "", SlowReader, LateReader) }

func (g *generator) chooseStatus() {
	const grpcCodes = 17
	if g.Client.IsGRPC() {
		g.Status = g.IntN(grpcCodes)
	} else {
		g.Status = pick(g.Rand, 200, 201, 404, 429, 500, 503)
	}
}

func (g *generator) usesHTTP1() bool { return g.Client.IsHTTP1() || g.Server.IsHTTP1() }

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

// upTo returns a number from 1 to limit, with every order of magnitude equally likely.
func (g *generator) upTo(limit int) int {
	return min(limit, int(math.Pow(float64(limit+1), g.Float64())))
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }
