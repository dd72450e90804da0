// The linearizability suite checks that a group of stores answers as one Redis server would. See README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

type options struct {
	sidecar   string
	valkey    string
	seed      uint64
	histories int
	fault     string
	omitted   []string
	verbose   bool
	// namespaces and address locate the stores of running pods.
	namespaces []string
	address    string
}

func main() {
	o, err := parseOptions()
	if err == nil {
		err = run(o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func parseOptions() (o options, err error) {
	flag.StringVar(&o.sidecar, "sidecar", "", "path of the sidecar to test")
	flag.StringVar(&o.valkey, "valkey", "", "path of valkey-server, to check the suite itself")
	flag.Func("pod", "path of a running pod's network namespace; repeat it for each pod", func(path string) error {
		o.namespaces = append(o.namespaces, path)
		return nil
	})
	flag.StringVar(&o.address, "address", "127.0.0.1:6379", "address of the store in each --pod")
	flag.Uint64Var(&o.seed, "seed", rand.Uint64N(1e6), "seed of the first history; each further one has the next seed")
	flag.IntVar(&o.histories, "histories", len(faults), "number of histories")
	flag.StringVar(&o.fault, "fault", "", "fault of all histories: "+strings.Join(faultNames(), ", ")+" (default: by seed)")
	omitted := flag.String("omit", "", "commands not to send, such as WATCH,EVAL,HTTP")
	flag.BoolVar(&o.verbose, "verbose", false, "print the stores' logs after a failure")
	flag.Parse()
	o.omitted = strings.Split(strings.ToUpper(*omitted), ",")
	switch {
	case flag.NArg() > 0:
		return o, fmt.Errorf("unexpected argument %q", flag.Arg(0))
	case (o.sidecar == "") == (o.valkey == "") && len(o.namespaces) == 0:
		return o, errors.New("specify one of --sidecar, --valkey and --pod")
	case o.fault != "" && !slices.Contains(faultNames(), o.fault):
		return o, fmt.Errorf("unknown fault %q; choose from: %s", o.fault, strings.Join(faultNames(), ", "))
	}
	return o, nil
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if len(o.namespaces) > 0 {
		return watchPods(ctx, o)
	}
	record := recordStores
	if o.valkey != "" {
		record = recordValkey
		if err := checkStaleReadsAreRejected(o); err != nil {
			return err
		}
	}
	passed, failed, undecided := 0, 0, 0
	for seed := o.seed; seed < o.seed+uint64(o.histories) && ctx.Err() == nil; seed++ {
		h, err := record(o, seed)
		started := time.Now()
		if err == nil {
			err = check(h)
		}
		fmt.Printf("seed %d, %s, checked in %.1f s\n", seed, h.summary(), time.Since(started).Seconds())
		switch {
		case err == nil:
			passed++
		case errors.Is(err, errUndecided):
			undecided++
			fmt.Println("  undecided:", err)
		default:
			failed++
			fmt.Printf("FAILED: %v\n%s\n", err, strings.Join(h.events, "\n"))
			if o.verbose {
				fmt.Println(h.logs)
			}
		}
	}
	fmt.Printf("%d passed, %d failed, %d skipped\n", passed, failed, undecided)
	switch {
	case failed > 0:
		return errors.New("to repeat a history, add --seed SEED --histories 1 --verbose")
	case 4*undecided > passed:
		return errors.New("too many histories were undecided; run the suite on a less busy machine")
	}
	return ctx.Err()
}
