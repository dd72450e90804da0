package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"time"

	"sidecar.io/e2e/suites/transparency/failure"
)

func runMatrix(ctx context.Context, o options) error {
	if err := failure.CheckManual(o.manual); err != nil {
		return err
	}
	cases, err := selectCases(o)
	if err != nil {
		return err
	}
	fmt.Printf("seed %d, %d cases\n", o.seed, len(cases))
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	report := newReport(o)
	runCase := func(c failure.Case) {
		started := time.Now()
		verdict := c.Compare(ctx, o.programs.Runner, o.sidecar)
		if ctx.Err() == nil {
			report.addCase(c, verdict, time.Since(started))
		}
		if o.maxFailures > 0 && report.failures() >= o.maxFailures {
			stop(errors.New("--max-failures is reached"))
		}
	}
	slots := make(chan struct{}, o.jobs)
	var running sync.WaitGroup
	for _, c := range cases {
		if c.IsLong() {
			running.Go(func() { runCase(c) })
			continue
		}
		slots <- struct{}{}
		running.Go(func() {
			runCase(c)
			<-slots
		})
	}
	running.Wait()
	return report.summarize(context.Cause(ctx))
}

func selectCases(o options) ([]failure.Case, error) {
	isInShare, ok := map[string]func(failure.Case) bool{
		"sample": func(c failure.Case) bool { return c.IsSampled },
		"short":  func(c failure.Case) bool { return !c.IsLong() },
		"all":    func(failure.Case) bool { return true },
	}[o.matrix]
	if !ok {
		return nil, fmt.Errorf("--matrix must be sample, short or all, not %q", o.matrix)
	}
	only, err := regexp.Compile(o.only)
	if err != nil {
		return nil, fmt.Errorf("invalid --only: %w", err)
	}
	cases := slices.DeleteFunc(failure.Matrix(o.seed), func(c failure.Case) bool {
		return !isInShare(c) || !only.MatchString(c.Name())
	})
	if len(cases) == 0 {
		return nil, fmt.Errorf("no case matches %q; names have the form PATH/PROTOCOL/EVENT/STAGE", o.only)
	}
	return cases, nil
}
