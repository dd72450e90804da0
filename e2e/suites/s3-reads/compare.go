package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"sidecar.io/e2e/suites/s3-reads/compare"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

type options struct {
	sidecar, match              string
	direct, verbose             bool
	seed                        uint64
	reads, only, repeat         int
	concurrency, maxFailedReads int
	timeout                     time.Duration
}

// runComparison runs the generated cases, prints a summary, and returns an error if any read broke the rule.
func runComparison(arguments []string) error {
	o, err := parseOptions(flag.NewFlagSet("compare", flag.ExitOnError), arguments)
	if err != nil {
		return err
	}
	fmt.Println("seed", o.seed)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	runner, err := compare.Start(o.sidecar, o.timeout)
	if err != nil {
		return err
	}
	report := newReport(o)
	runCases(ctx, runner, o, report)
	report.print()
	err = errors.Join(context.Cause(ctx), report.failure(), checkSidecars(runner.Testbed, report))
	runner.Testbed.Stop()
	if err != nil && !o.direct {
		return fmt.Errorf("%w\nthe sidecars' logs are in %s", err, runner.Testbed.Directory)
	}
	return errors.Join(err, os.RemoveAll(runner.Testbed.Directory))
}

func parseOptions(flags *flag.FlagSet, arguments []string) (options, error) {
	var o options
	flags.StringVar(&o.sidecar, "sidecar", "", "path of the sidecar binary")
	flags.BoolVar(&o.direct, "direct", false, "call the origin without sidecars, which checks the suite itself")
	flags.Uint64Var(&o.seed, "seed", 0, "seed of the cases (default random)")
	flags.IntVar(&o.reads, "reads", 2000, "number of reads to generate")
	flags.StringVar(&o.match, "match", "", "run only those of the cases whose description has these words, except those after a -")
	flags.IntVar(&o.only, "only", 0, "run only the case with this number")
	flags.IntVar(&o.repeat, "repeat", 1, "run each case this many times, because the sidecar's timing varies")
	flags.IntVar(&o.concurrency, "concurrency", 32, "number of cases that run at once")
	flags.IntVar(&o.maxFailedReads, "max-failures", 1000, "stop after this many failed reads")
	flags.DurationVar(&o.timeout, "timeout", time.Minute, "time without progress after which a read counts as hanging")
	flags.BoolVar(&o.verbose, "verbose", false, "print the trace of every case")
	flags.Parse(arguments)
	if o.direct == (o.sidecar != "") {
		return o, errors.New("give either --sidecar or --direct")
	}
	if o.seed == 0 {
		o.seed = 1 + rand.Uint64N(1e9)
	}
	return o, nil
}

func runCases(ctx context.Context, runner *compare.Runner, o options, report *report) {
	var running sync.WaitGroup
	slots := make(chan struct{}, o.concurrency)
	expiry, progress := time.Tick(time.Second), time.Tick(30*time.Second)
	for c := range o.cases() {
		if ctx.Err() != nil || report.failedReads() >= o.maxFailedReads {
			break
		}
		slots <- struct{}{}
		running.Go(func() {
			report.add(runner.Run(c))
			<-slots
		})
		select {
		case <-expiry:
			runner.ExpireStore()
		case <-progress:
			report.printProgress()
		default:
		}
	}
	running.Wait()
}

func (o options) cases() iter.Seq[scenario.Case] {
	return func(yield func(scenario.Case) bool) {
		for number, reads := max(1, o.only), 0; reads < o.reads && (o.only == 0 || number == o.only); number++ {
			c := scenario.Generate(o.seed, number)
			reads += len(c.Reads)
			for i := 0; i < o.repeat && o.selects(c, c.Reads); i++ {
				if !yield(c) {
					return
				}
			}
		}
	}
}

func (o options) selects(description ...any) bool {
	for word := range strings.FieldsSeq(o.match) {
		if word, excluded := strings.CutPrefix(word, "-"); strings.Contains(fmt.Sprint(description...), word) == excluded {
			return false
		}
	}
	return true
}
