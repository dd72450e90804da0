package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"sidecar.io/e2e/suites/s3-reads/compare"
	"sidecar.io/e2e/suites/s3-reads/scenario"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

const (
	// maxTraces limits the groups of failures whose example is printed with its trace.
	maxTraces      = 12
	maxListedCases = 20
)

// report collects the results of concurrent cases.
type report struct {
	options options
	started time.Time

	mutex                        sync.Mutex
	cases, reads, failed         int
	retried, retriedWithoutFault int
	verdicts                     tally
	groups                       map[string]*failureGroup
	sidecars                     map[*testbed.Sidecar]traffic
}

// traffic is what the clients of one sidecar saw.
type traffic struct{ reads, bytes, aborted int64 }

// failureGroup holds the failed reads that have the same verdict and cause.
type failureGroup struct {
	// cases has the number of the case of each read.
	cases                             []int
	layouts, shapes, faults, dialects tally
	// example is the case with the shortest trace.
	example compare.Result
	detail  string
}

func newReport(o options) *report {
	return &report{options: o, started: time.Now(), verdicts: tally{}, groups: map[string]*failureGroup{}, sidecars: map[*testbed.Sidecar]traffic{}}
}

func (r *report) add(result compare.Result) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.cases++
	if r.options.verbose {
		fmt.Printf("case %d: %v\n", result.Case.Number, result.Case)
		printTrace(result)
	}
	for _, outcome := range result.Outcomes {
		r.reads++
		if outcome.Retries > 0 {
			r.retried++
			if outcome.Read.Fault.Kind == scenario.NoFault {
				r.retriedWithoutFault++
			}
		}
		r.verdicts[string(outcome.Verdict)]++
		seen := r.sidecars[outcome.Sidecar]
		seen.reads, seen.bytes = seen.reads+1, seen.bytes+outcome.Bytes
		if outcome.Aborted {
			seen.aborted++
		}
		r.sidecars[outcome.Sidecar] = seen
		if !outcome.Verdict.Passes() {
			r.addFailure(result, outcome)
		}
	}
}

func (r *report) addFailure(result compare.Result, outcome compare.Outcome) {
	r.failed++
	title := groupTitle(outcome)
	group := r.groups[title]
	if group == nil {
		group = &failureGroup{layouts: tally{}, shapes: tally{}, faults: tally{}, dialects: tally{}}
		r.groups[title] = group
	}
	group.cases = append(group.cases, result.Case.Number)
	group.layouts[fmt.Sprintf("%s/%s", result.Case.Layout, result.Case.Signing)]++
	group.shapes[outcome.Read.Shape.Class()]++
	group.faults[string(outcome.Read.Fault.Kind)]++
	group.dialects[string(result.Case.Source.Dialect)]++
	if len(group.cases) == 1 || len(result.Trace) < len(group.example.Trace) {
		group.example, group.detail = result, fmt.Sprintf("%v: %s", outcome.Read, outcome.Detail)
	}
}

func groupTitle(outcome compare.Outcome) string {
	switch outcome.Verdict {
	case compare.WrongHeader, compare.WrongStatus:
		cause, _, _ := strings.Cut(outcome.Detail, ":")
		return fmt.Sprintf("%s (%s)", outcome.Verdict, cause)
	case compare.CutBody:
		return fmt.Sprintf("%s (fault: %s)", outcome.Verdict, outcome.Read.Fault.Kind)
	}
	return string(outcome.Verdict)
}

func (r *report) failedReads() int {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.failed
}

// failure must not run before all cases have ended.
func (r *report) failure() error {
	if r.failed > 0 {
		return fmt.Errorf("%d reads differ from direct ones", r.failed)
	}
	if r.reads == 0 {
		return errors.New("no case was selected")
	}
	return nil
}

func (r *report) printProgress() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	fmt.Printf("%d reads in %d cases after %v: %d failed, %d were retried (%d without a fault of their own)\n",
		r.reads, r.cases, time.Since(r.started).Round(time.Second), r.failed, r.retried, r.retriedWithoutFault)
}

// print must not run before all cases have ended.
func (r *report) print() {
	titles := slices.SortedFunc(maps.Keys(r.groups), func(a, b string) int {
		return cmp.Or(len(r.groups[b].cases)-len(r.groups[a].cases), cmp.Compare(a, b))
	})
	target := "--direct"
	if !r.options.direct {
		target = "--sidecar " + r.options.sidecar
	}
	for i, title := range titles {
		group := r.groups[title]
		fmt.Printf("\nFAILED %d: %s\n  cases:    %v\n  layouts:  %v\n  shapes:   %v\n  faults:   %v\n  dialects: %v\n  example:  %v: %s\n",
			len(group.cases), title, group.cases[:min(len(group.cases), maxListedCases)],
			group.layouts, group.shapes, group.faults, group.dialects, group.example.Case, group.detail)
		fmt.Printf("  repeat:   e2e/suites/s3-reads/run compare %s --seed %d --only %d --repeat 10\n", target, r.options.seed, group.example.Case.Number)
		if i < maxTraces {
			printTrace(group.example)
		}
	}
	fmt.Println()
	r.printProgress()
	for _, verdict := range r.verdicts.sorted() {
		fmt.Printf("%8d %s\n", r.verdicts[verdict], verdict)
	}
}

func printTrace(result compare.Result) {
	for _, event := range result.Trace {
		fmt.Println("   ", event)
	}
}

// tally counts names.
type tally map[string]int

// sorted returns the names, the commonest first.
func (t tally) sorted() []string {
	return slices.SortedFunc(maps.Keys(t), func(a, b string) int { return cmp.Or(t[b]-t[a], cmp.Compare(a, b)) })
}

func (t tally) String() string {
	var entries []string
	for _, name := range t.sorted() {
		entries = append(entries, fmt.Sprint(name, " ", t[name]))
	}
	return strings.Join(entries, ", ")
}
