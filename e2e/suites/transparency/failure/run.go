package failure

import (
	"context"
	"fmt"
	"net/http"
	"runtime"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/suites/transparency/testbed"
)

const (
	// stepTimeout is the time after which a step counts as hanging.
	stepTimeout = 20 * time.Second
	runTimeout  = 10 * time.Minute
	hangs       = "hangs"
)

// starting limits the networks that start at once, which is most of a case's CPU time.
var starting = make(chan struct{}, runtime.NumCPU())

type side int

const (
	client side = iota
	server
)

func (s side) other() side { return 1 - s }

func (s side) String() string { return [...]string{"client", "server"}[s] }

// observation is one thing that an end has seen.
type observation struct {
	key     string
	outcome string
	// bytes tells how much arrived before the outcome, where that does not depend on buffer sizes.
	bytes string
	// wait is the time that the script waited for it, apart from the wait for retransmissions.
	wait time.Duration
}

// run is one execution of a case's script, with or without sidecars.
type run struct {
	Case
	ctx     context.Context
	network *testbed.Network
	// backoff is how long TCP may wait before it retransmits, after the packet loss so far.
	backoff time.Duration

	observations []observation
	// failure tells why the script did not reach its end.
	failure    error
	inspection testbed.Inspection
}

func execute(ctx context.Context, c Case, setup testbed.Setup) *run {
	r := &run{Case: c}
	starting <- struct{}{}
	if r.failure = ctx.Err(); r.failure == nil {
		r.network, r.failure = testbed.StartNetwork(setup)
	}
	<-starting
	if r.failure != nil {
		return r
	}
	defer r.network.Stop()
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	r.ctx = ctx
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.event.script(r)
	}()
	<-done
	r.inspection = r.network.Inspect()
	return r
}

// check ends the script on an error.
func (r *run) check(err error) {
	if err != nil {
		r.failure = err
		runtime.Goexit()
	}
}

func (r *run) pod(s side) *testbed.Pod {
	return [...]*testbed.Pod{r.network.Client, r.network.Server}[s]
}

func (r *run) sleep(duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-r.ctx.Done():
		r.check(r.ctx.Err())
	}
}

// begin sends a command without waiting for its reply.
func (r *run) begin(s side, command control.Command) <-chan control.Reply {
	application := r.pod(s).Application
	reply := make(chan control.Reply, 1)
	go func() { reply <- application.Execute(r.ctx, command) }()
	return reply
}

// await ends the script if a command fails or hangs.
func (r *run) await(step string, pending <-chan control.Reply) (reply control.Reply) {
	select {
	case reply = <-pending:
	case <-time.After(stepTimeout + r.backoff):
		reply.Error = hangs
	}
	if reply.Error != "" {
		r.check(fmt.Errorf("%s: %s", step, reply.Error))
	}
	return reply
}

func (r *run) must(s side, command control.Command) control.Reply {
	return r.await(fmt.Sprintf("%s's %s", s, command.Op), r.begin(s, command))
}

func (r *run) do(s side, op control.Op) control.Reply { return r.must(s, control.Command{Op: op}) }

func (r *run) startServer() {
	r.do(server, control.Listen)
	r.do(server, control.Accept)
}

// beginCall starts a whole call. The scripted call belongs to the pool without a name.
func (r *run) beginCall(pool string) <-chan control.Reply {
	return r.begin(client, control.Command{Op: control.Call, Connection: pool, Method: http.MethodPost, Size: r.size})
}

func (r *run) record(o observation, since time.Time) {
	o.wait = max(0, time.Since(since)-r.backoff)
	r.observations = append(r.observations, o)
}

func (r *run) observeReply(key string, pending <-chan control.Reply) {
	started := time.Now()
	r.record(observation{key: key, outcome: r.await(key, pending).Outcome}, started)
}

func (r *run) observe(s side, subject string, op control.Op) {
	r.observeReply(fmt.Sprintf("%s's %s", s, subject), r.begin(s, control.Command{Op: op}))
}

// observeRead reads to the end of what the other side sends. `sent` is called afterwards, and returns how
// many bytes should have arrived.
func (r *run) observeRead(reader side, sent func() int) {
	started := time.Now()
	o := observation{key: fmt.Sprintf("%s's read", reader)}
	reply := r.await(o.key, r.begin(reader, control.Command{Op: control.Drain}))
	o.outcome = reply.Outcome
	// A failure discards what the buffers hold, and a blocked write may have sent more than it has reported.
	isFull := r.stage.sent[reader.other()] == full
	if !isFull || reply.Outcome == control.Complete {
		o.bytes = "all bytes"
		if expected := sent(); reply.Bytes < expected || reply.Bytes > expected && !isFull {
			o.bytes = fmt.Sprintf("%d of %d bytes", reply.Bytes, expected)
		}
	}
	r.record(o, started)
}

func (o observation) String() string {
	if o.bytes == "" {
		return o.outcome
	}
	return o.outcome + " after " + o.bytes
}
