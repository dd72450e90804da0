package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"sidecar.io/e2e/suites/s3-reads/callers"
	"sidecar.io/e2e/suites/s3-reads/stores"
)

// concurrentCallerCases is high, because a case mostly waits for its object to be old enough to cache.
const concurrentCallerCases = 64

type callerOptions struct {
	sidecar, minio, store string
	seed                  uint64
	cases, only           int
	verbose               bool
}

// compareCallers runs the same cases on each store, prints a summary, and returns an error if any step broke the rule.
func compareCallers(arguments []string) error {
	var o callerOptions
	flags := flag.NewFlagSet("callers", flag.ExitOnError)
	flags.StringVar(&o.sidecar, "sidecar", "", "path of the sidecar binary")
	flags.StringVar(&o.minio, "minio", "", "path of MinIO's binary")
	flags.StringVar(&o.store, "store", "", "run only on `minio` or on `imitation`")
	flags.Uint64Var(&o.seed, "seed", 0, "seed of the cases and of the pods' identities (default random)")
	flags.IntVar(&o.cases, "cases", 200, "number of cases for each store")
	flags.IntVar(&o.only, "only", 0, "run only the case with this number")
	flags.BoolVar(&o.verbose, "verbose", false, "print the steps of every case")
	flags.Parse(arguments)
	if o.sidecar == "" {
		return errors.New("give --sidecar")
	}
	if o.seed == 0 {
		o.seed = 1 + rand.Uint64N(1e9)
	}
	fmt.Println("seed", o.seed)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	beds, err := startBeds(o)
	if err == nil {
		report := newCallerReport(o)
		problems := make([]error, len(beds))
		var running sync.WaitGroup
		for i, bed := range beds {
			running.Go(func() { problems[i] = runOnBed(ctx, bed, o, report) })
		}
		running.Wait()
		report.print()
		err = errors.Join(append(problems, context.Cause(ctx), report.failure())...)
	}
	return stopBeds(beds, err)
}

// startBeds returns the beds that must be stopped, even with an error.
func startBeds(o callerOptions) ([]*callers.Bed, error) {
	var beds []*callers.Bed
	starters := []struct {
		name  string
		start func() (*stores.Store, error)
	}{
		{"minio", func() (*stores.Store, error) { return stores.StartMinIO(o.minio) }},
		{"imitation", stores.StartImitation},
	}
	for i, starter := range starters {
		if o.store != "" && o.store != starter.name {
			continue
		}
		store, err := starter.start()
		if err != nil {
			return beds, err
		}
		bed, err := callers.Start(store, o.sidecar, o.seed+uint64(i))
		if beds = append(beds, bed); err != nil {
			return beds, err
		}
	}
	return beds, nil
}

// stopBeds adds the sidecars' crashes to the run's error, and keeps their logs only if there is one.
func stopBeds(beds []*callers.Bed, err error) error {
	var directories []string
	for _, bed := range beds {
		directory, crash := bed.Stop()
		directories, err = append(directories, directory), errors.Join(err, crash)
	}
	if err != nil {
		return fmt.Errorf("%w\nthe sidecars' logs are in %v", err, directories)
	}
	for _, directory := range directories {
		err = errors.Join(err, os.RemoveAll(directory))
	}
	return err
}

func runOnBed(ctx context.Context, bed *callers.Bed, o callerOptions, report *callerReport) error {
	runCases := func(round callers.Round) {
		var running sync.WaitGroup
		slots := make(chan struct{}, concurrentCallerCases)
		for number := 1; number <= max(o.cases, o.only) && ctx.Err() == nil; number++ {
			if c := callers.Generate(o.seed, number); c.Round == round && (o.only == 0 || number == o.only) {
				slots <- struct{}{}
				bed.ExpireStore(time.Now().Add(-30 * time.Second))
				running.Go(func() {
					report.add(bed.Store.Name, c, bed.Run(c))
					<-slots
				})
			}
		}
		running.Wait()
	}
	if err := bed.FetchFirstSessions(); err != nil {
		return err
	}
	runCases(callers.DuringRenewal)
	runCases(callers.BeforeRestart)
	if err := bed.Restart(); err != nil {
		return err
	}
	runCases(callers.AfterRestart)
	return nil
}
