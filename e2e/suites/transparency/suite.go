package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"sidecar.io/e2e/suites/transparency/scenario"
	"sidecar.io/e2e/suites/transparency/testbed"
)

type suite struct {
	options
	bed    *testbed.Testbed
	report *report
	// stop ends the suite early.
	stop context.CancelCauseFunc
}

func runSuite(ctx context.Context, o options) error {
	fmt.Println("seed", o.seed)
	scenarios, err := selectScenarios(o)
	if err != nil {
		return err
	}
	bed, err := testbed.Start(ctx, o.programs)
	if err != nil {
		return err
	}
	defer bed.Stop()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	s := &suite{options: o, bed: bed, report: newReport(o), stop: stop}

	var background sync.WaitGroup
	if o.only == "" && o.duration >= scenario.QuietPause {
		// Separate sidecars keep other traffic off the connections of the quiet calls.
		background.Go(func() { s.withChain(ctx, "sidecar of the quiet calls", s.runQuiet) })
	}
	s.withChain(ctx, "sidecar", func(ctx context.Context, chain *testbed.Chain) {
		for next := range scenarios {
			if ctx.Err() != nil {
				return
			}
			s.runScenario(ctx, chain, next)
		}
	})
	background.Wait()
	return s.report.summarize(context.Cause(ctx))
}

func selectScenarios(o options) (iter.Seq[scenario.Scenario], error) {
	if o.only != "" {
		return findScenario(o.seed, o.only)
	}
	end := time.Now().Add(o.duration)
	return func(yield func(scenario.Scenario) bool) {
		batch := scenario.Corners()
		for index := 0; ; index++ {
			for _, next := range batch {
				if !yield(next) {
					return
				}
			}
			if o.duration > 0 && time.Now().After(end) || o.duration == 0 && index >= o.scenarios {
				return
			}
			batch = scenario.Random(o.seed, index)
		}
	}, nil
}

func findScenario(seed uint64, name string) (iter.Seq[scenario.Scenario], error) {
	candidates := slices.Concat(scenario.Corners(), scenario.Quiet())
	var index int
	if _, err := fmt.Sscanf(name, "random-%d", &index); err == nil {
		candidates = scenario.Random(seed, index)
	}
	candidates = slices.DeleteFunc(candidates, func(s scenario.Scenario) bool { return s.Name != name })
	if len(candidates) == 0 {
		return nil, fmt.Errorf("no scenario is named %q", name)
	}
	return slices.Values(candidates), nil
}

// withChain runs an action on a new chain of sidecars, or on none with --direct.
func (s *suite) withChain(ctx context.Context, name string, action func(context.Context, *testbed.Chain)) {
	if s.direct {
		action(ctx, nil)
		return
	}
	start := s.bed.StartChain
	if s.mesh {
		start = s.bed.StartMesh
	}
	chain, err := start(ctx, name, s.sidecar)
	if err != nil {
		s.stop(err)
		return
	}
	defer chain.Stop()
	action(ctx, chain)
	s.report.addNotes(chain.PeakMemory())
}

func (s *suite) runQuiet(ctx context.Context, chain *testbed.Chain) {
	var group sync.WaitGroup
	for _, next := range scenario.Quiet() {
		group.Go(func() { s.runScenario(ctx, chain, next) })
	}
	group.Wait()
}

// runScenario executes both runs at the same time, so that their pauses overlap.
func (s *suite) runScenario(ctx context.Context, chain *testbed.Chain, next scenario.Scenario) {
	c := comparison{scenario: next}
	direct := next.Direct(s.bed)
	proxied := direct
	if chain != nil {
		proxied = next.Proxied(chain)
	}
	started := time.Now()
	var runs sync.WaitGroup
	runs.Go(func() { c.direct = next.Run(ctx, s.bed, direct, s.timeout) })
	runs.Go(func() { c.proxied = next.Run(ctx, s.bed, proxied, s.timeout) })
	runs.Wait()
	c.elapsed = time.Since(started)
	if ctx.Err() != nil {
		return
	}

	if chain != nil {
		c.sidecars = chain.Inspect()
	}
	c.peers = s.bed.Inspect()
	s.report.add(c)
	if c.sidecars.Exited || c.peers.Exited {
		s.stop(errors.New("a process has exited"))
	}
	if s.maxFailures > 0 && s.report.failures() >= s.maxFailures {
		s.stop(errors.New("--max-failures is reached"))
	}
}
