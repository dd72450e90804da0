package scenario

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/suites/transparency/testbed"
)

const (
	// failureGrace lets the other side of a failed call report what it saw.
	failureGrace    = 300 * time.Millisecond
	cleanupTimeout  = 30 * time.Second
	mainConnection  = "main"
	otherConnection = "other"
)

var scripts = map[Kind]func(*run){
	Download:        download,
	Upload:          upload,
	Duplex:          duplex,
	PingPong:        pingPong,
	StalledDownload: stalledDownload,
	StalledUpload:   stalledUpload,
	Events:          events,
	Pause:           pause,
	Trailers:        trailers,
	EarlyResponse:   earlyResponse,
	Deadline:        deadline,
	Cancel:          cancel,
	Disconnect:      disconnect,
	Reset:           reset,
}

var lastRunID atomic.Uint64

// run is one execution of a scenario. After the first failure every further step does nothing, so scripts
// need no error handling.
type run struct {
	Scenario
	ctx    context.Context
	stop   context.CancelFunc
	id     uint64
	bed    *testbed.Testbed
	target Target

	mutex       sync.Mutex
	result      Result
	calls       []*call
	connections []string
}

// Run executes the scenario against a target. The timeout does not include the scenario's pause.
func (s Scenario) Run(ctx context.Context, bed *testbed.Testbed, target Target, timeout time.Duration) Result {
	r := &run{Scenario: s, id: lastRunID.Add(1), bed: bed, target: target}
	r.result.Observations = map[string]control.Reply{}
	r.ctx, r.stop = context.WithTimeout(ctx, timeout+s.Pause)
	defer r.cleanUp(ctx)

	if s.Kind == Interop {
		interop(r)
	} else {
		r.withBystanders(scripts[s.Kind])
	}
	return r.result
}

// withBystanders runs a script while two unrelated calls are open: one on the script's connection, and one
// of another client. Both must still work afterwards.
func (r *run) withBystanders(script func(*run)) {
	const messageSize = 100
	r.connect(mainConnection)
	r.connect(otherConnection)
	bystanders := []*call{
		r.newCall("bystander on the same connection", mainConnection),
		r.newCall("bystander of another client", otherConnection),
	}
	each(bystanders, func(c *call) {
		c.startDownload()
		c.respond()
		transfer(c.server, c.client, 1, messageSize)
	})
	script(r)
	each(bystanders, func(c *call) {
		c.server.send(1, messageSize)
		c.finish()
	})
}

func (r *run) connect(name string) {
	r.connections = append(r.connections, name)
	reply := r.bed.Clients[r.Client].Execute(r.ctx, control.Command{
		Op: control.Connect, Connection: r.qualify(name), Address: r.target.Address, TLS: r.TLS,
	})
	if reply.Error != "" {
		r.fail("failed to connect: %s", reply.Error)
	}
}

// qualify makes the name of a call or connection unique among the runs that share the peers.
func (r *run) qualify(name string) string { return fmt.Sprint(r.id, "/", name) }

// newCalls creates as many calls on the main connection as the scenario has streams.
func (r *run) newCalls(prefix string) []*call {
	calls := make([]*call, r.Streams)
	for i := range calls {
		calls[i] = r.newCall(fmt.Sprintf("%s %d", prefix, i), mainConnection)
	}
	return calls
}

// startCalls returns once all of the scenario's calls have reached the server, so that they really overlap.
func (r *run) startCalls(start func(*call)) []*call {
	calls := r.newCalls("call")
	each(calls, start)
	return calls
}

func (r *run) fail(format string, arguments ...any) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.result.Failure == "" {
		r.result.Failure = fmt.Sprintf(format, arguments...)
		time.AfterFunc(failureGrace, r.stop)
	}
}

func (r *run) failed() bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.result.Failure != ""
}

func (r *run) record(key string, reply control.Reply) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.result.Observations[key] = normalize(reply)
}

func (r *run) sleep(duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-r.ctx.Done():
	}
}

// cleanUp frees the run's state in the peers. The results are complete by now, so replies do not matter.
func (r *run) cleanUp(ctx context.Context) {
	r.stop()
	ctx, stop := context.WithTimeout(ctx, cleanupTimeout)
	defer stop()
	each(r.calls, func(c *call) {
		for _, s := range []*side{c.client, c.server} {
			s.peer.Execute(ctx, control.Command{Op: control.Release, Call: c.id})
		}
	})
	for _, name := range r.connections {
		r.bed.Clients[r.Client].Execute(ctx, control.Command{Op: control.Disconnect, Connection: r.qualify(name)})
	}
}

// each applies a step to all calls concurrently and waits for them.
func each(calls []*call, step func(*call)) {
	var group sync.WaitGroup
	for _, c := range calls {
		group.Go(func() { step(c) })
	}
	group.Wait()
}

func concurrently(steps ...func()) {
	var group sync.WaitGroup
	for _, step := range steps {
		group.Go(step)
	}
	group.Wait()
}
