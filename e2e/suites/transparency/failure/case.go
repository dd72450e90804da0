// Package failure is the failure matrix: every event, at every stage of a call, on every path and protocol.
package failure

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/suites/transparency/testbed"
)

var (
	paths     = []testbed.Path{testbed.TCPListener, testbed.HTTPListener, testbed.MeshService, testbed.MeshPod}
	protocols = []control.Protocol{control.TCP, control.HTTP1, control.GRPC}
	// sizes all fit into the buffers of a connection that nobody reads.
	sizes = []int{1, 700, 4097, 33000}
	// pauses outlast the default connect timeout, and the keepAlive and firstByte timeouts.
	pauses = []time.Duration{2500 * time.Millisecond, 6 * time.Second}
)

// Case is one cell of the matrix.
type Case struct {
	testbed.Setup
	// IsSampled is true for one stage of each path, protocol and event, unless the event is long.
	IsSampled bool
	event     event
	stage     stage
	size      int
	pause     time.Duration
}

// Matrix returns all cases. The seed chooses their parameters and the sample.
func Matrix(seed uint64) (cases []Case) {
	for _, event := range events() {
		for _, path := range paths {
			for _, protocol := range protocols {
				if path != testbed.HTTPListener || protocol != control.TCP {
					row := Case{Setup: testbed.Setup{Path: path, Protocol: protocol}, event: event}
					cases = append(cases, row.atEachStage(seed)...)
				}
			}
		}
	}
	return cases
}

func (c Case) atEachStage(seed uint64) (cases []Case) {
	random := rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE([]byte(c.Name())))))
	for _, c.stage = range c.event.stages {
		c.IsDeclared = random.IntN(2) == 0
		c.Threads = 1 + random.IntN(2)
		if c.event.needsOneTunnel {
			c.Threads = 1
		}
		c.size = sizes[random.IntN(len(sizes))]
		c.pause = max(pauses[random.IntN(len(pauses))], c.event.minPause)
		if c.stage.existsIn(c.Protocol) && (c.event.appliesTo == nil || c.event.appliesTo(c)) {
			cases = append(cases, c)
		}
	}
	if len(cases) > 0 && !c.IsLong() {
		cases[random.IntN(len(cases))].IsSampled = true
	}
	return cases
}

func (c Case) Name() string {
	return fmt.Sprintf("%s/%s/%s/%s", c.Path, c.Protocol, c.event.name, c.stage.name)
}

// Parameters describes what the seed has chosen.
func (c Case) Parameters() string {
	return fmt.Sprintf("size %d, pause %s, threads %d, protocol declared: %t", c.size, c.pause, c.Threads, c.IsDeclared)
}

// IsLong is true for a case that waits for minutes.
func (c Case) IsLong() bool { return c.event.isLong }

// hasHTTPProxy is true if the caller's sidecar forwards requests rather than connections.
func (c Case) hasHTTPProxy() bool {
	return c.Protocol != control.TCP && (c.Path == testbed.HTTPListener || c.Path == testbed.MeshService)
}
