package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"sidecar.io/e2e/suites/s3-reads/jobs"
)

// minReadsForMechanisms is a number of reads among which a working cache is sure to use each mechanism.
const minReadsForMechanisms = 2000

// compareJobs runs the generated jobs, prints a summary, and returns an error if any request broke the rule.
func compareJobs(arguments []string) error {
	flags := flag.NewFlagSet("jobs", flag.ExitOnError)
	allowsUnused := flags.Bool("allow-unused", false, "pass even if the cache never splits, predicts or keeps an upload")
	o, err := parseOptions(flags, arguments)
	if err != nil {
		return err
	}
	fmt.Println("seed", o.seed)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	bed, err := jobs.Start(o.sidecar, o.timeout)
	if err == nil {
		report := &jobReport{options: o, started: time.Now(), verdicts: tally{}, mechanisms: tally{}, groups: map[string]*jobFailures{}}
		runJobs(ctx, bed, report)
		report.print()
		err = errors.Join(context.Cause(ctx), bed.Check(), report.failure(*allowsUnused || o.direct || o.match != "" || o.only != 0))
	}
	bed.Stop()
	if err != nil && !o.direct {
		return fmt.Errorf("%w\nthe sidecars' logs are in %s", err, bed.Directory)
	}
	return errors.Join(err, os.RemoveAll(bed.Directory))
}

func runJobs(ctx context.Context, bed *jobs.Bed, report *jobReport) {
	var running sync.WaitGroup
	defer running.Wait()
	o := report.options
	slots := make(chan struct{}, o.concurrency)
	checks, progress := time.Tick(time.Second), time.Tick(30*time.Second)
	for number, reads := max(1, o.only), 0; reads < o.reads && (o.only == 0 || number == o.only); number++ {
		job := jobs.Generate(o.seed, number)
		reads += job.Reads()
		for i := 0; i < o.repeat && o.selects(job, job.Steps); i++ {
			if ctx.Err() != nil || report.hasFailedEnough() {
				return
			}
			slots <- struct{}{}
			running.Go(func() {
				report.add(bed.Run(job))
				<-slots
			})
			select {
			case <-checks:
				bed.ExpireStore()
			case <-progress:
				report.printProgress()
			default:
			}
		}
	}
}

// jobReport collects the results of concurrent jobs.
type jobReport struct {
	options options
	started time.Time

	mutex                         sync.Mutex
	jobs, requests, reads, failed int
	verdicts, mechanisms          tally
	groups                        map[string]*jobFailures
}

// jobFailures holds the failed requests that have the same verdict and plot.
type jobFailures struct {
	numbers []int
	layouts tally
	// example is the job with the shortest trace.
	example jobs.Result
	detail  string
}

func (r *jobReport) add(result jobs.Result) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.jobs++
	if r.options.verbose {
		fmt.Printf("job %d: %v\n", result.Job.Number, result.Job)
		printLines(result.Trace)
	}
	for _, outcome := range result.Outcomes {
		r.requests++
		if outcome.IsRead() {
			r.reads++
		}
		r.verdicts[string(outcome.Verdict)]++
		r.mechanisms[string(outcome.Mechanism)]++
		if !outcome.Verdict.Passes() {
			r.addFailure(result, outcome)
		}
	}
}

func (r *jobReport) addFailure(result jobs.Result, outcome jobs.Outcome) {
	r.failed++
	title := fmt.Sprintf("%s (%s, %s)", outcome.Verdict, result.Job.Plot, outcome.Step.Action)
	if r.groups[title] == nil {
		r.groups[title] = &jobFailures{layouts: tally{}}
	}
	group := r.groups[title]
	group.numbers = append(group.numbers, result.Job.Number)
	group.layouts[fmt.Sprintf("%s/%s", result.Job.Layout, result.Job.Listener)]++
	if len(group.numbers) == 1 || len(result.Trace) < len(group.example.Trace) {
		group.example, group.detail = result, fmt.Sprintf("%v: %s", outcome.Step, outcome.Detail)
	}
}

func (r *jobReport) hasFailedEnough() bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.failed >= r.options.maxFailedReads
}

func (r *jobReport) printProgress() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	fmt.Printf("%d reads and %d listings and writes in %d jobs after %v: %d failed\n",
		r.reads, r.requests-r.reads, r.jobs, time.Since(r.started).Round(time.Second), r.failed)
}

// print must not run before all jobs have ended.
func (r *jobReport) print() {
	target := "--direct"
	if !r.options.direct {
		target = "--sidecar " + r.options.sidecar
	}
	for i, title := range slices.Sorted(maps.Keys(r.groups)) {
		group := r.groups[title]
		numbers := slices.Compact(slices.Sorted(slices.Values(group.numbers)))
		fmt.Printf("\nFAILED %d: %s\n  jobs:    %v\n  layouts: %v\n  example: %v: %s\n", len(group.numbers), title,
			numbers[:min(len(numbers), maxListedCases)], group.layouts, group.example.Job, group.detail)
		fmt.Printf("  repeat:  e2e/suites/s3-reads/run jobs %s --seed %d --only %d --repeat 10\n", target, r.options.seed, group.example.Job.Number)
		if i < maxTraces {
			printLines(group.example.Trace)
		}
	}
	fmt.Println()
	r.printProgress()
	for _, verdict := range r.verdicts.sorted() {
		fmt.Printf("%8d %s\n", r.verdicts[verdict], verdict)
	}
	fmt.Println("The origin's requests show:")
	for _, mechanism := range jobs.Mechanisms {
		fmt.Printf("%8d %s\n", r.mechanisms[string(mechanism)], mechanism)
	}
}

// failure must not run before all jobs have ended.
func (r *jobReport) failure(allowsUnused bool) error {
	var problems []error
	if r.failed > 0 {
		problems = append(problems, fmt.Errorf("%d requests differ from direct ones", r.failed))
	}
	if r.jobs == 0 {
		problems = append(problems, errors.New("no job was selected"))
	}
	for _, mechanism := range jobs.Mechanisms {
		// A cache stops splitting on a busy machine, where that saves no time.
		isRequired := !allowsUnused && mechanism != jobs.SplitRange
		if isRequired && r.reads >= minReadsForMechanisms && r.mechanisms[string(mechanism)] == 0 {
			problems = append(problems, fmt.Errorf("the run had no %s, so it proves nothing about that", mechanism))
		}
	}
	return errors.Join(problems...)
}

func printLines(lines []string) {
	for _, line := range lines {
		fmt.Println("   ", line)
	}
}
