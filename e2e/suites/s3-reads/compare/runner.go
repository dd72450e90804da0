// Package compare runs cases, and compares what each client gets with what the origin would have answered it.
package compare

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

// receiveBuffer is small, so that a sidecar cannot finish a large body while its client waits.
const receiveBuffer = 256 << 10

// Runner runs cases on one testbed. It is safe for concurrent use.
type Runner struct {
	Testbed *testbed.Testbed

	transport *http.Transport
	// timeout ends a read that makes no progress.
	timeout time.Duration
	trials  atomic.Int64
	// running holds the trials by the path of their object.
	running sync.Map
}

// Start starts a testbed with the sidecar binary, or without sidecars if that is empty.
func Start(binary string, timeout time.Duration) (*Runner, error) {
	r := &Runner{timeout: timeout, transport: &http.Transport{DialContext: dial, DisableCompression: true, MaxIdleConnsPerHost: 64}}
	var err error
	r.Testbed, err = testbed.Start(binary, r.observe)
	return r, err
}

// Run runs a case on a new object.
func (r *Runner) Run(c scenario.Case) Result {
	t := &trial{Runner: r, Case: c, id: r.trials.Add(1), started: time.Now()}
	t.path = fmt.Sprintf("/%s/trial=%d/object", c.Source.Bucket(), t.id)
	if c.Immutable {
		t.path += testbed.ImmutableSuffix
	}
	r.running.Store(t.path, t)
	defer r.running.Delete(t.path)
	return t.run()
}

// ExpireStore frees the part of the cache's bucket that no running case can need.
func (r *Runner) ExpireStore() {
	oldest := time.Now()
	for _, running := range r.running.Range {
		if started := running.(*trial).started; started.Before(oldest) {
			oldest = started
		}
	}
	r.Testbed.ExpireStore(oldest)
}

func (r *Runner) observe(exchange *origin.Exchange) {
	if running, found := r.running.Load(exchange.Path); found {
		running.(*trial).observe(exchange)
	}
}

func dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return conn, conn.(*net.TCPConn).SetReadBuffer(receiveBuffer)
}
