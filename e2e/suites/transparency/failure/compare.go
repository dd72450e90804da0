package failure

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"sidecar.io/e2e/suites/transparency/testbed"
)

const (
	// maxDelay is how much longer than on a direct connection an end may wait for an observation.
	maxDelay = 2 * time.Second
	// timingAttempts is how often a case must be late to fail. Any other difference fails it at once.
	timingAttempts = 3
)

// Verdict is the result of a case, which has passed if there are no problems.
type Verdict struct {
	Problems []string
	// Details are the observations of both runs, and the logs of the proxied one.
	Details string
}

// Compare runs the case directly and on its path. Without a sidecar, both runs are direct.
func (c Case) Compare(ctx context.Context, runner, sidecar string) Verdict {
	c.Runner = runner
	c.Sidecar = sidecar
	for attempt := 1; ; attempt++ {
		direct, proxied := c.runBoth(ctx)
		problems, delays := c.compareRuns(direct, proxied)
		if len(problems) > 0 || len(delays) == 0 || attempt == timingAttempts {
			details := describe("direct", direct) + describe("proxied", proxied) + proxied.inspection.Logs
			return Verdict{Problems: append(problems, delays...), Details: details}
		}
	}
}

func (c Case) runBoth(ctx context.Context) (direct, proxied *run) {
	directSetup := c.Setup
	directSetup.Path = testbed.Direct
	proxiedSetup := c.Setup
	if c.Sidecar == "" {
		proxiedSetup = directSetup
	}
	var runs sync.WaitGroup
	runs.Go(func() { direct = execute(ctx, c, directSetup) })
	runs.Go(func() { proxied = execute(ctx, c, proxiedSetup) })
	runs.Wait()
	return direct, proxied
}

// compareRuns relies on a script making the same observations in both runs, up to its failure.
func (c Case) compareRuns(direct, proxied *run) (problems, delays []string) {
	problems = slices.Concat(direct.inspection.Problems, proxied.inspection.Problems)
	for i := range min(len(direct.observations), len(proxied.observations)) {
		expected := direct.observations[i]
		actual := proxied.observations[i]
		if expected.String() != actual.String() && !isIntended(c, expected, actual) {
			problems = append(problems, fmt.Sprintf("%s: %s (direct: %s)", actual.key, actual, expected))
		}
		if actual.wait > expected.wait+maxDelay {
			delays = append(delays,
				fmt.Sprintf("%s: took %.1f s (direct: %.1f s)", actual.key, actual.wait.Seconds(), expected.wait.Seconds()))
		}
	}
	if direct.failure != nil {
		problems = append(problems, fmt.Sprint("error in the suite, the direct run failed: ", direct.failure))
	}
	if proxied.failure != nil {
		problems = append(problems, proxied.failure.Error())
	}
	return problems, delays
}

func describe(name string, r *run) string {
	text := name + " run:\n"
	for _, o := range r.observations {
		text += fmt.Sprintf("  %s: %s (%.2f s)\n", o.key, o, o.wait.Seconds())
	}
	return text
}
