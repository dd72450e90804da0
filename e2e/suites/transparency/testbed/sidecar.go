package testbed

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"sidecar.io/e2e/testkit/harness"
)

const (
	guardsMetric = "sidecar_http_guards_total"
	adminTimeout = time.Minute
)

type sidecar struct {
	*harness.Process
	admin harness.Admin
	// guards holds the last value of each series, so that a guard fails only the scenario in which it fired.
	guards map[string]float64
}

func startSidecar(ctx context.Context, name, binary, directory string, config object, env []string, flags ...string) (*sidecar, error) {
	// JSON is valid YAML.
	text, err := json.MarshalIndent(config, "", " ")
	if err != nil {
		return nil, err
	}
	file := filepath.Join(directory, name+".yaml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return nil, err
	}
	admin := freeAddress().String()
	command := sidecarCommand(binary, file, admin, flags...)
	command.Env = append(os.Environ(), env...)
	process, err := harness.Start(name, command)
	if err != nil {
		return nil, err
	}
	s := &sidecar{Process: process, admin: harness.Admin{Address: admin, Timeout: adminTimeout}, guards: map[string]float64{}}
	if err := s.awaitReady(ctx); err != nil {
		s.Stop()
		return nil, fmt.Errorf("%s did not become ready: %w\n%s", name, err, s.TakeLog())
	}
	return s, nil
}

func sidecarCommand(binary, configFile, adminAddress string, flags ...string) *exec.Cmd {
	command := exec.Command(binary, harness.RunArguments(configFile, adminAddress,
		"--require-config", "--log-format", "text", "--log-level", "warn")...)
	command.Args = append(command.Args, flags...)
	return command
}

func (s *sidecar) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return s.admin.AwaitReady(ctx, s.CheckRunning)
}

// checkGuards fails if a guard has fired since the previous call. The suite's peers are all well-behaved.
func (s *sidecar) checkGuards() error {
	metrics, err := s.admin.Get(context.Background(), "/metrics")
	if err != nil {
		return fmt.Errorf("failed to read the metrics of the %s: %w", s.Name, err)
	}
	var fired []string
	for line := range strings.Lines(metrics) {
		// SlowReaders only reduces windows, which the scenarios with stalled streams are meant to cause.
		if !strings.HasPrefix(line, guardsMetric) || strings.Contains(line, `cause="SlowReaders"`) {
			continue
		}
		line = strings.TrimSpace(line)
		space := strings.LastIndexByte(line, ' ')
		value, err := strconv.ParseFloat(line[space+1:], 64)
		if err != nil {
			return fmt.Errorf("failed to parse metric %q: %w", line, err)
		}
		if value > s.guards[line[:space]] {
			fired = append(fired, line)
		}
		s.guards[line[:space]] = value
	}
	if fired != nil {
		return fmt.Errorf("a guard of the %s fired: %s", s.Name, strings.Join(fired, ", "))
	}
	return nil
}

func (s *sidecar) peakRSS() string {
	// The file is missing if the sidecar has exited.
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.Command.Process.Pid))
	for line := range strings.Lines(string(status)) {
		var kibibytes float64
		if _, err := fmt.Sscanf(line, "VmHWM: %f kB", &kibibytes); err == nil {
			return fmt.Sprintf("%.1f MiB", kibibytes/1024)
		}
	}
	return "unknown"
}
