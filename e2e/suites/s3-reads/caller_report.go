package main

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"sidecar.io/e2e/suites/s3-reads/callers"
)

// minCasesForCoverage is a number of cases among which each of the situations is sure to occur.
const minCasesForCoverage = 150

// situations recognizes the steps without which a run proves too little.
var situations = map[string]func(callers.Outcome) bool{
	"hit without a request": func(o callers.Outcome) bool { return strings.Contains(o.CacheStatus, "; hit") },
	"hit that the origin confirmed": func(o callers.Outcome) bool {
		return strings.Contains(o.CacheStatus, "fwd=stale") && o.Status == http.StatusOK
	},
	"success with a session that has been renewed": func(o callers.Outcome) bool {
		return o.HasServedSession && o.Step.Await == callers.Renewal && o.Status == http.StatusOK
	},
	"success with a session from before a restart": func(o callers.Outcome) bool {
		return o.HasServedSession && o.Step.Caller == callers.SessionBeforeRestart && o.Status == http.StatusOK
	},
	"denial": func(o callers.Outcome) bool { return o.Verdict == callers.Same && o.Status == http.StatusForbidden },
}

// callerReport collects the outcomes of concurrent cases.
type callerReport struct {
	options callerOptions
	started time.Time

	mutex          sync.Mutex
	steps, failed  int
	verdicts, seen tally
	groups         map[string]*callerFailures
}

// callerFailures holds the failed steps that have the same store, verdict and cause.
type callerFailures struct {
	cases                                  []int
	layouts, listeners, callers, operation tally
	// example is the case with the fewest steps.
	example  callers.Case
	store    string
	outcomes []callers.Outcome
}

func newCallerReport(o callerOptions) *callerReport {
	return &callerReport{options: o, started: time.Now(), verdicts: tally{}, seen: tally{}, groups: map[string]*callerFailures{}}
}

func (r *callerReport) add(store string, c callers.Case, outcomes []callers.Outcome) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.options.verbose {
		printSteps(store, c, outcomes)
	}
	for _, outcome := range outcomes {
		r.steps++
		r.verdicts[store+": "+string(outcome.Verdict)]++
		for name, matches := range situations {
			if matches(outcome) {
				r.seen[name]++
			}
		}
	}
	last := outcomes[len(outcomes)-1]
	if last.Verdict.Passes() {
		return
	}
	r.failed++
	title := fmt.Sprintf("%s on %s", last.Verdict, store)
	if last.Verdict == callers.WrongStatus || last.Verdict == callers.WrongHeader {
		cause, _, _ := strings.Cut(last.Detail, ":")
		title += " (" + cause + ")"
	}
	group := r.groups[title]
	if group == nil {
		group = &callerFailures{layouts: tally{}, listeners: tally{}, callers: tally{}, operation: tally{}}
		r.groups[title] = group
	}
	group.cases = append(group.cases, c.Number)
	group.layouts[string(c.Layout)]++
	group.listeners[c.Listener.String()]++
	group.callers[strings.TrimSpace(fmt.Sprint(last.Step.Caller, " ", last.Step.Defect))]++
	group.operation[string(last.Step.Operation)]++
	if group.outcomes == nil || len(outcomes) < len(group.outcomes) {
		group.example, group.store, group.outcomes = c, store, outcomes
	}
}

// failure must not run before all cases have ended.
func (r *callerReport) failure() error {
	switch {
	case r.failed > 0:
		return fmt.Errorf("%d requests differ from direct ones", r.failed)
	case r.steps == 0:
		return errors.New("no case was selected")
	}
	for name := range situations {
		if r.seen[name] == 0 && r.options.only == 0 && r.options.cases >= minCasesForCoverage {
			return fmt.Errorf("the run had no %s, so it proves too little", name)
		}
	}
	return nil
}

// print must not run before all cases have ended.
func (r *callerReport) print() {
	for _, title := range slices.Sorted(maps.Keys(r.groups)) {
		group := r.groups[title]
		fmt.Printf("\nFAILED %d: %s\n  cases:      %v\n  layouts:    %v\n  listeners:  %v\n  callers:    %v\n  operations: %v\n",
			len(group.cases), title, group.cases[:min(len(group.cases), maxListedCases)],
			group.layouts, group.listeners, group.callers, group.operation)
		fmt.Printf("  repeat:     e2e/suites/s3-reads/run callers --sidecar %s --seed %d --store %s --only %d\n",
			r.options.sidecar, r.options.seed, group.store, group.example.Number)
		printSteps(group.store, group.example, group.outcomes)
	}
	fmt.Printf("\n%d requests after %v: %d failed\n", r.steps, time.Since(r.started).Round(time.Second), r.failed)
	for _, verdict := range slices.Sorted(maps.Keys(r.verdicts)) {
		fmt.Printf("%8d %s\n", r.verdicts[verdict], verdict)
	}
	fmt.Println("among them:", r.seen)
}

func printSteps(store string, c callers.Case, outcomes []callers.Outcome) {
	fmt.Printf("  case %d on %s: %v\n", c.Number, store, c)
	for _, o := range outcomes {
		fmt.Printf("    [%s] %v: %d %q: %s %s\n", o.Source, o.Step, o.Status, o.CacheStatus, o.Verdict, o.Detail)
	}
}
