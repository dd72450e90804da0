package testbed

import (
	"fmt"
	"strings"

	"sidecar.io/e2e/testkit/harness"
)

const maxLogLines = 40

// Inspection is the state of a group of processes after a scenario.
type Inspection struct {
	// Problems fail the scenario, whatever its results were.
	Problems []string
	// Exited is true if a process has exited, so that no further scenario can run.
	Exited bool
	Logs   string
}

func (i *Inspection) addProcess(p *harness.Process) {
	if err := p.CheckRunning(); err != nil && !p.IsKilled {
		i.Problems = append(i.Problems, err.Error())
		i.Exited = true
	}
	log := p.TakeLog()
	if log == "" {
		return
	}
	i.Logs += fmt.Sprintf("log of %s:\n", p.Name)
	lines := strings.Split(strings.TrimSuffix(log, "\n"), "\n")
	for number, line := range lines {
		// The bare word would also match the balancer's panic mode.
		if strings.Contains(line, "panicked") {
			i.Problems = append(i.Problems, fmt.Sprintf("%s logged a panic: %s", p.Name, line))
		}
		if number >= len(lines)-maxLogLines {
			i.Logs += "  " + line + "\n"
		}
	}
	if len(lines) > maxLogLines {
		i.Logs += fmt.Sprintf("  (the last %d of %d lines)\n", maxLogLines, len(lines))
	}
}
