package main

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"sidecar.io/e2e/suites/transparency/failure"
	"sidecar.io/e2e/suites/transparency/scenario"
	"sidecar.io/e2e/suites/transparency/testbed"
)

const maxDifferences = 4

// comparison holds both runs of a scenario and the state of the processes after them.
type comparison struct {
	scenario scenario.Scenario
	direct   scenario.Result
	proxied  scenario.Result
	sidecars testbed.Inspection
	peers    testbed.Inspection
	elapsed  time.Duration
}

// problems returns the reasons why the scenario fails, if any.
func (c comparison) problems() []string {
	problems := slices.Concat(c.sidecars.Problems, c.peers.Problems)
	if c.direct.Failure != "" {
		problems = append(problems, "error in the suite, the direct run failed: "+c.direct.Failure)
	}
	if c.proxied.Failure != "" {
		problems = append(problems, "the proxied run failed: "+c.proxied.Failure)
	}
	differences := c.direct.Differences(c.proxied)
	for _, key := range differences[:min(len(differences), maxDifferences)] {
		problems = append(problems, fmt.Sprintf("%s differs\n  direct:  %s\n  proxied: %s",
			key, c.direct.Describe(key), c.proxied.Describe(key)))
	}
	if len(differences) > maxDifferences {
		problems = append(problems, fmt.Sprintf("%d more observations differ", len(differences)-maxDifferences))
	}
	return problems
}

// report prints results as they arrive, and a summary in the format of `cargo test`, which hack/test counts.
type report struct {
	options
	started time.Time

	mutex  sync.Mutex
	passed int
	failed []string
	notes  []string
}

func newReport(o options) *report { return &report{options: o, started: time.Now()} }

func (r *report) add(c comparison) {
	problems := c.problems()
	var details string
	if len(problems) > 0 {
		details = fmt.Sprintf("seed: %d\nscenario: %s\n%s\n%s%s",
			r.seed, c.scenario, strings.Join(problems, "\n"), c.sidecars.Logs, c.peers.Logs)
	}
	r.addResult(c.scenario.Name, len(problems) == 0, c.elapsed, details)
}

func (r *report) addCase(c failure.Case, verdict failure.Verdict, elapsed time.Duration) {
	var details string
	if len(verdict.Problems) > 0 {
		details = fmt.Sprintf("%s\nparameters: %s\n", strings.Join(verdict.Problems, "\n"), c.Parameters())
	}
	if r.verbose {
		details += verdict.Details
	}
	r.addResult(c.Name(), len(verdict.Problems) == 0, elapsed, details)
}

func (r *report) addResult(name string, hasPassed bool, elapsed time.Duration, details string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if hasPassed {
		r.passed++
		fmt.Printf("test %s ... ok (%.2fs)\n", name, elapsed.Seconds())
	} else {
		r.failed = append(r.failed, name)
		fmt.Printf("test %s ... FAILED (%.2fs)\n", name, elapsed.Seconds())
		details += fmt.Sprintf("replay: %s\n", r.replayCommand(name))
	}
	for line := range strings.Lines(details) {
		fmt.Print("  ", line)
	}
}

func (r *report) failures() int {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return len(r.failed)
}

func (r *report) replayCommand(name string) string {
	target := "--sidecar " + r.sidecar
	if r.mesh {
		target += " --mesh"
	}
	if r.direct {
		target = "--direct"
	}
	if r.matrix != "" {
		target += " --matrix all --verbose"
		name = "'" + name + "$'"
	}
	return fmt.Sprintf("e2e/suites/transparency/run %s --seed %d --only %s", target, r.seed, name)
}

func (r *report) addNotes(notes []string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.notes = append(r.notes, notes...)
}

// summarize returns an error if a scenario failed or the suite was stopped early.
func (r *report) summarize(stopped error) (err error) {
	verdict := "FAILED"
	switch {
	case stopped != nil:
		err = fmt.Errorf("the suite stopped early: %w", stopped)
	case len(r.failed) > 0:
		err = fmt.Errorf("failed with seed %d: %s", r.seed, strings.Join(r.failed, " "))
	default:
		verdict = "ok"
	}
	fmt.Println()
	for _, note := range r.notes {
		fmt.Println(note)
	}
	fmt.Printf("test result: %s. %d passed; %d failed; seed %d; finished in %.0fs\n",
		verdict, r.passed, len(r.failed), r.seed, time.Since(r.started).Seconds())
	return err
}
