// This benchmark measures the Redis port of replicated stores, next to Valkey with replicas and WAIT.
// See ../README.md.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

var duration = flag.Duration("duration", 5*time.Second, "time for which each load runs")

// results has the values of a case's figures, by the program's name.
type results map[string][]float64

// errSkipped means that a case does not apply to a program or to this machine.
var errSkipped = errors.New("skipped")

func main() {
	sidecar := flag.String("sidecar", "", "path of the sidecar to measure")
	baseline := flag.String("baseline", "", "path of another sidecar, such as the previous release")
	valkey := flag.String("valkey", "", "path of valkey-server")
	flag.Parse()
	programs := []program{{"Sidecar", *sidecar, false}, {"Baseline", *baseline, false}, {"Valkey", *valkey, true}}
	if err := run(programs, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(programs []program, selected []string) (failures error) {
	var names []string
	for _, c := range cases {
		names = append(names, c.name)
	}
	isUnknown := func(name string) bool { return !slices.Contains(names, name) }
	if programs[0].path == "" || slices.ContainsFunc(selected, isUnknown) {
		return fmt.Errorf("usage: --sidecar PATH [--baseline PATH] [--duration TIME] [%s]...", strings.Join(names, "|"))
	}
	fmt.Println("| Figure | Sidecar | Baseline | Valkey | Target |\n|---|---|---|---|---|")
	for _, c := range cases {
		if len(selected) == 0 || slices.Contains(selected, c.name) {
			failures = errors.Join(failures, runCase(c, programs))
		}
	}
	return failures
}

func runCase(c benchmark, programs []program) (failures error) {
	measured := results{}
	for _, p := range programs {
		if p.path == "" {
			continue
		}
		switch values, err := c.measure(p); {
		case err == nil:
			measured[p.name] = values
		case errors.Is(err, errSkipped) || p.name == "Baseline":
			fmt.Fprintf(os.Stderr, "%s, %s: %v\n", c.name, p.name, err)
		default:
			failures = errors.Join(failures, fmt.Errorf("%s failed for %s: %w", c.name, p.name, err))
		}
	}
	for index, f := range c.figures {
		cells := []string{f.name}
		for _, p := range programs {
			cell := "–"
			if values := measured[p.name]; values != nil {
				cell = fmt.Sprintf("%.*f", f.decimals, values[index])
			}
			cells = append(cells, cell)
		}
		verdict, isMissed := f.target.judge(measured, index)
		if isMissed {
			failures = errors.Join(failures, fmt.Errorf("missed the target: %s", f.name))
		}
		fmt.Printf("| %s | %s |\n", strings.Join(cells, " | "), verdict)
	}
	return failures
}

// target is a limit on the sidecar's figure, which is absolute unless `relativeTo` names a program.
type target struct {
	limit      float64
	isMinimum  bool
	relativeTo string
}

func (t target) judge(measured results, index int) (verdict string, isMissed bool) {
	verdict = fmt.Sprint("at most ", t.limit)
	if t.isMinimum {
		verdict = fmt.Sprint("at least ", t.limit)
	}
	limit := t.limit
	if t.relativeTo != "" {
		verdict += " × " + t.relativeTo
	}
	own, other := measured["Sidecar"], measured[t.relativeTo]
	if own == nil || t.relativeTo != "" && other == nil {
		return verdict + ": not checked", false
	}
	if other != nil {
		limit *= other[index]
	}
	if t.isMinimum && own[index] < limit || !t.isMinimum && own[index] > limit {
		return verdict + ": **missed**", true
	}
	return verdict, false
}
