// Command slow-peers checks that sidecars under their default memory limit survive peers that stop reading.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"
)

const (
	kib = 1 << 10
	mib = 1 << 20
)

type options struct {
	sidecar   string
	count     int
	sizeKiB   int
	fastKiB   int
	bufferKiB int
	limitMiB  int64
	hold      time.Duration
	timeout   time.Duration
	verbose   bool
}

func main() {
	var o options
	flag.StringVar(&o.sidecar, "sidecar", "", "the sidecar binary")
	flag.IntVar(&o.count, "count", 200, "transfers per case; an overload has ten times as many")
	flag.IntVar(&o.sizeKiB, "size", 4096, "KiB that remain when a transfer slows down")
	flag.IntVar(&o.fastKiB, "fast", 2048, "KiB that come before those, if a transfer is fast at first")
	flag.IntVar(&o.bufferKiB, "buffer", 384, "KiB in each socket buffer and stream window of the peers; a quarter in an overload")
	flag.Int64Var(&o.limitMiB, "limit", 0, "MiB that replace the default memory limit, for a control run")
	flag.DurationVar(&o.hold, "hold", 2*time.Second, "how long the transfers stay slow once all buffers are full")
	flag.DurationVar(&o.timeout, "timeout", 10*time.Second, "time limit of a small request and of the recovery; other steps get ten times that")
	flag.BoolVar(&o.verbose, "verbose", false, "print the memory after each step, and the logs of passing cases")
	selection := flag.String("run", "", "regular expression that selects cases, which are named PATH/DIRECTION/LOAD/LAYOUT")
	list := flag.Bool("list", false, "print the selected cases instead of running them")
	flag.Parse()

	cases, err := selectCases(*selection)
	if err == nil && *list {
		for _, c := range cases {
			fmt.Println(c)
		}
	} else if err == nil {
		err = runCases(cases, o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "slow-peers:", err)
		os.Exit(1)
	}
}

func selectCases(selection string) ([]testCase, error) {
	expression, err := regexp.Compile(selection)
	if err != nil {
		return nil, err
	}
	cases := slices.DeleteFunc(allCases(), func(c testCase) bool { return !expression.MatchString(c.String()) })
	if len(cases) == 0 {
		return nil, fmt.Errorf("no case matches %q; see --list", selection)
	}
	return cases, nil
}

func runCases(cases []testCase, o options) error {
	if o.sidecar == "" || os.Geteuid() != 0 {
		return errors.New("pass --sidecar, and run as root")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	directory, err := makeSidecarDirectory()
	if err != nil {
		return err
	}
	defer os.RemoveAll(directory)
	// The sidecar's user may not have access to the original.
	binary := filepath.Join(directory, "sidecar")
	if output, err := exec.Command("install", o.sidecar, binary).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, output)
	}
	o.sidecar = binary

	failed := 0
	for _, c := range cases {
		if !runCase(ctx, c, o) {
			failed++
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	// hack/test counts tests by this line, which has the format of `cargo test`.
	fmt.Printf("test result: %s. %d passed; %d failed;\n", verdict(failed == 0), len(cases)-failed, failed)
	if failed > 0 {
		return errors.New("some cases failed")
	}
	return nil
}

func runCase(ctx context.Context, c testCase, o options) (passed bool) {
	bed := newTestbed(ctx, c, o)
	defer bed.close()
	run := &caseRun{testbed: bed, started: time.Now()}
	err := run.execute()
	fmt.Printf("%-6s %-50s %s\n", verdict(err == nil), c, run.summary())
	if err != nil {
		fmt.Printf("       %v\n", err)
	}
	if err != nil || o.verbose {
		for _, s := range bed.sidecars {
			s.printLog()
		}
	}
	return err == nil
}

func verdict(passed bool) string {
	if passed {
		return "ok"
	}
	return "FAILED"
}
