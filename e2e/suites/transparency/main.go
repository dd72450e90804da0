// The transparency suite runs real clients and servers directly and through the sidecar, and compares what
// they observe. See README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"syscall"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/suites/transparency/peers/fallible"
	"sidecar.io/e2e/suites/transparency/peers/golang"
	"sidecar.io/e2e/suites/transparency/testbed"
)

type options struct {
	programs    testbed.Programs
	sidecar     string
	direct      bool
	mesh        bool
	seed        uint64
	scenarios   int
	duration    time.Duration
	only        string
	timeout     time.Duration
	maxFailures int
	matrix      string
	jobs        int
	verbose     bool
	manual      string
}

func main() {
	if err := dispatch(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// dispatch runs the suite, or one of the subcommands that the suite starts as child processes.
func dispatch(arguments []string) error {
	switch {
	case len(arguments) == 3 && arguments[0] == "peer":
		return golang.Serve(arguments[1], arguments[2])
	case len(arguments) == 3 && arguments[0] == "fallible":
		return fallible.Serve(control.Protocol(arguments[1]), arguments[2])
	case len(arguments) == 5 && arguments[0] == "interop":
		return golang.RunInterop(arguments[1], arguments[2], arguments[3] == "true", arguments[4])
	}
	o, err := parseOptions()
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if o.matrix != "" {
		return runMatrix(ctx, o)
	}
	return runSuite(ctx, o)
}

func parseOptions() (o options, err error) {
	flag.StringVar(&o.sidecar, "sidecar", "", "path of the sidecar to test")
	flag.BoolVar(&o.direct, "direct", false, "run every scenario twice without a sidecar, to check the suite itself")
	flag.BoolVar(&o.mesh, "mesh", false, "pass every scenario through a Strict mesh instead of through listeners")
	flag.Uint64Var(&o.seed, "seed", 0, "seed of the random scenarios (default: a random one)")
	flag.IntVar(&o.scenarios, "scenarios", 40, "number of random scenarios")
	flag.DurationVar(&o.duration, "duration", 0, "run random scenarios for this long instead of counting them")
	flag.StringVar(&o.only, "only", "", "run only the scenario with this name, or the matrix's cases that match this regex")
	flag.DurationVar(&o.timeout, "timeout", 2*time.Minute, "time after which a scenario counts as hanging")
	flag.IntVar(&o.maxFailures, "max-failures", 0, "stop after this many failed scenarios (default: never)")
	flag.StringVar(&o.programs.Python, "python", "python3", "Python interpreter that has grpcio")
	flag.StringVar(&o.programs.Peers, "peers", "peers", "directory of the Python and Node peers")
	flag.StringVar(&o.matrix, "matrix", "", "run the failure matrix instead of the scenarios: sample, short or all")
	flag.IntVar(&o.jobs, "jobs", 16, "number of the matrix's short cases that run at once")
	flag.BoolVar(&o.verbose, "verbose", false, "print all observations and logs of the matrix's cases")
	flag.StringVar(&o.manual, "manual", "../../../docs/reference/failures.md", "page that repeats the matrix's intended differences")
	flag.Parse()
	if flag.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q", flag.Arg(0))
	}
	if o.direct == (o.sidecar != "") {
		return o, errors.New("specify either --sidecar or --direct")
	}
	if o.jobs < 1 {
		return o, errors.New("--jobs must be at least 1")
	}
	if o.seed == 0 {
		o.seed = 1 + rand.Uint64N(1e9)
	}
	o.programs.Runner, err = os.Executable()
	return o, err
}
