package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// More connections than an overloaded sidecar with two threads always admits.
const recoveryConnections = 100

// So few transfers at a time are not limited by the budget.
const idleOpeningConcurrency = 40

// By then, a sidecar no longer charges a connection for its buffers.
const idleTime = 3 * time.Second

// A caseRun applies a case's load to its testbed, and judges the outcome.
type caseRun struct {
	*testbed
	started   time.Time
	endpoints []*endpoint
	udp       *flood
	transfers []*transfer
	running   sync.WaitGroup
	pause     context.Context
	resume    context.CancelFunc

	settled, finished, rejected atomic.Int64

	probes       sync.WaitGroup
	stopProbes   context.CancelFunc
	slowestProbe time.Duration
	recovery     time.Duration
}

func (r *caseRun) execute() error {
	r.pause, r.resume = context.WithCancel(r.ctx)
	defer r.probes.Wait()
	for _, step := range []struct {
		name   string
		action func() error
	}{
		{"starting", r.start},
		{"preparing", r.prepare},
		{"opening the transfers", r.openTransfers},
		{"waking", r.wakeTransfers},
		{"holding", r.holdTransfers},
		{"resuming", r.finishTransfers},
		{"recovering", r.awaitRecovery},
		{"checking the counts", r.checkCounts},
	} {
		if err := r.runStep(step.action); err != nil {
			r.fail(err)
			return fmt.Errorf("while %s: %w", step.name, err)
		}
		if r.verbose {
			for _, s := range r.sidecars {
				fmt.Printf("       %5.1f s, after %s: %s %v\n", time.Since(r.started).Seconds(), step.name, s.name, s.cgroup.usage())
			}
		}
	}
	return nil
}

func (r *caseRun) runStep(action func() error) error {
	timer := time.AfterFunc(r.stepTimeout(), func() {
		r.fail(fmt.Errorf("timed out with %d transfers slowed down or ended, and %d finished", r.settled.Load(), r.finished.Load()))
	})
	defer timer.Stop()
	err := action()
	// Each of these can be the cause of the next.
	return cmp.Or(r.eachSidecar((*sidecar).checkMemory), context.Cause(r.ctx), err)
}

func (r *caseRun) prepare() (err error) {
	for _, route := range r.path.routes {
		e := &endpoint{route: route, bed: r.testbed}
		if err := e.prepare(); err != nil {
			return err
		}
		r.endpoints = append(r.endpoints, e)
	}
	if r.path.flood {
		r.udp, err = newFlood(r.testbed)
	}
	return err
}

// openTransfers returns once each transfer has slowed down or been rejected.
func (r *caseRun) openTransfers() error {
	r.startProbes()
	if len(r.endpoints) == 0 {
		return nil
	}
	concurrency := r.count
	switch r.load {
	case staggered:
		concurrency = 1
	case overload:
		concurrency /= overloadFactor
	case broadcast, waking:
		concurrency = idleOpeningConcurrency
	}
	slots := make(chan struct{}, concurrency)
	for id := range r.count {
		slots <- struct{}{}
		t := &transfer{endpoint: r.endpoints[id%len(r.endpoints)], pause: r.pause}
		t.target, t.content = t.resource(id)
		t.ctx, t.abandon = context.WithCancel(r.ctx)
		t.settle = sync.OnceFunc(func() {
			r.settled.Add(1)
			<-slots
		})
		r.transfers = append(r.transfers, t)
		r.running.Go(func() { r.judgeTransfer(id, t) })
	}
	for range concurrency {
		slots <- struct{}{}
	}
	return nil
}

func (r *caseRun) wakeTransfers() error {
	if r.load.startsIdle() && sleep(r.ctx, idleTime) {
		close(r.backend.wake)
	}
	return nil
}

func (r *caseRun) judgeTransfer(id int, t *transfer) {
	defer t.settle()
	defer t.abandon()
	switch err := t.run(); {
	case err == nil:
		r.finished.Add(1)
	case t.ctx.Err() != nil:
		// The transfer was abandoned, or the case has already failed.
	case r.load == overload && !t.admitted.Load() && isRejection(err):
		r.rejected.Add(1)
	case r.load == waking && t.admitted.Load() && (isRejection(err) || strings.Contains(err.Error(), "stream error")):
		r.rejected.Add(1)
	default:
		r.fail(fmt.Errorf("transfer %d on port %d (admitted: %t): %w", id, t.port, t.admitted.Load(), err))
	}
}

func (r *caseRun) startProbes() {
	ctx, cancel := context.WithCancel(r.ctx)
	r.stopProbes = cancel
	r.probes.Go(func() {
		for sleep(ctx, pollInterval) {
			r.probeAll()
		}
	})
}

func (r *caseRun) probeAll() {
	for _, e := range r.endpoints {
		// A rejection may close the connection.
		if !r.load.exceedsLimit() || e.established.Err() == nil {
			r.probe(e, "an old", func() error { return e.requestSmall(e.established) })
		}
		r.probe(e, "a new", func() error { return e.requestSmallOnNew(1) })
	}
}

func (r *caseRun) probe(e *endpoint, age string, request func() error) {
	start := time.Now()
	if err := request(); err != nil && !(r.load.exceedsLimit() && isRejection(err)) {
		r.fail(fmt.Errorf("a small request on %s connection to port %d: %w", age, e.port, err))
	}
	r.slowestProbe = max(r.slowestProbe, time.Since(start))
}

// holdTransfers waits until the buffers have stopped filling, and small requests have been answered in that state.
func (r *caseRun) holdTransfers() error {
	if r.udp != nil {
		if err := r.udp.send(); err != nil {
			return err
		}
	}
	level := r.fillLevel()
	for since := time.Now(); time.Since(since) < r.hold && sleep(r.ctx, pollInterval); {
		if now := r.fillLevel(); now > level+mib {
			level, since = now, time.Now()
		}
	}
	r.stopProbes()
	r.probes.Wait()
	r.probeAll()
	return nil
}

func (r *caseRun) fillLevel() int64 {
	level := r.backend.inFlight.Load()
	for _, s := range r.sidecars {
		level += s.peak.Load().total()
	}
	return level
}

// finishTransfers abandons most transfers of an overload, so that it moves no more data than other cases.
func (r *caseRun) finishTransfers() error {
	for id, t := range r.transfers {
		if r.load == overload && id/len(r.endpoints)%overloadFactor != 0 {
			t.abandon()
		}
	}
	r.resume()
	r.running.Wait()
	return nil
}

func (r *caseRun) awaitRecovery() error {
	if r.load.exceedsLimit() {
		start := time.Now()
		for _, e := range r.endpoints {
			if err := retry(r.ctx, r.timeout-time.Since(start), func() error { return e.requestSmallOnNew(recoveryConnections) }); err != nil {
				return err
			}
		}
		r.recovery = time.Since(start)
	}
	if r.udp != nil {
		return r.udp.checkSessions()
	}
	return nil
}

func (r *caseRun) checkCounts() error {
	for _, e := range r.endpoints {
		if e.cacheStatus != "" && e.matches.Load() == 0 {
			return fmt.Errorf("no response had %q in Cache-Status", e.cacheStatus)
		}
	}
	if !r.load.exceedsLimit() {
		return r.eachSidecar((*sidecar).checkNoRejections)
	}
	if r.count-int(r.rejected.Load()) < r.count/overloadFactor {
		return errors.New("fewer transfers were admitted than without an overload")
	}
	return nil
}

func (r *caseRun) summary() string {
	parts := []string{fmt.Sprintf("%3.0f s", time.Since(r.started).Seconds())}
	for _, s := range r.sidecars {
		parts = append(parts, fmt.Sprintf("%s %v", s.name, s.peak.Load()))
	}
	if r.slowestProbe > 0 {
		parts = append(parts, fmt.Sprintf("slowest small request %d ms", r.slowestProbe.Milliseconds()))
	}
	for _, e := range r.endpoints {
		if e.cacheStatus != "" {
			parts = append(parts, fmt.Sprintf("%d with %s", e.matches.Load(), e.cacheStatus))
		}
	}
	if r.load.exceedsLimit() && len(r.endpoints) > 0 {
		parts = append(parts, fmt.Sprintf("%d rejected", r.rejected.Load()))
		if r.recovery > 0 {
			parts = append(parts, fmt.Sprintf("recovered in %.1f s", r.recovery.Seconds()))
		}
	}
	return strings.Join(parts, "; ")
}
