package testbed

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/scenario"
	"sidecar.io/e2e/testkit/harness"
)

const startTimeout = 2 * time.Minute

// Sidecar is a process with all of its fleet's listeners.
type Sidecar struct {
	Name  string
	Admin harness.Admin
	// Env is the whole environment, and Config the configuration file.
	Env    []string
	Config Fields

	addresses map[string]string
	arguments []string
	disk, log string
	process   *harness.Process
}

func (f *Fleet) newSidecar(binary string, layout scenario.Layout, index int) *Sidecar {
	name := fmt.Sprint(layout, "-", index)
	s := &Sidecar{
		Name:      name,
		Admin:     harness.Admin{Address: FreeAddress(), Timeout: startTimeout},
		Env:       []string{"AWS_EC2_METADATA_DISABLED=true"},
		Config:    Fields{},
		addresses: map[string]string{},
		disk:      f.Path(name),
		log:       f.Path(name + ".log"),
	}
	flags := []string{"--require-config", "--state-dir", f.Path(name + "-state")}
	s.arguments = append([]string{binary}, harness.RunArguments(f.Path(name+".yaml"), s.Admin.Address, flags...)...)
	return s
}

// Address returns the address of a listener.
func (s *Sidecar) Address(listener string) string { return s.addresses[listener] }

func (s *Sidecar) launch() error {
	log, err := os.OpenFile(s.log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	command := exec.Command(s.arguments[0], s.arguments[1:]...)
	command.Env, command.Stdout, command.Stderr = s.Env, log, log
	process, err := harness.Start(s.Name, command)
	if err == nil {
		s.process = process
	}
	return err
}

// Check returns an error if the sidecar has exited or logged a panic.
func (s *Sidecar) Check() error {
	log, err := os.ReadFile(s.log)
	if at := bytes.Index(log, []byte("panicked")); at >= 0 {
		return fmt.Errorf("sidecar %s %.500s", s.Name, log[at:])
	}
	select {
	case <-s.process.Exited:
		return fmt.Errorf("sidecar %s exited: %s", s.Name, log[max(0, len(log)-1000):])
	default:
		return err
	}
}

// Counter returns the sum of a metric's series, which is 0 if there are none.
func (s *Sidecar) Counter(name string) (int64, error) {
	metrics, err := s.Admin.Get(context.Background(), "/metrics")
	var sum float64
	for line := range strings.Lines(metrics) {
		if strings.HasPrefix(line, name+"{") {
			value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			if err != nil {
				return 0, err
			}
			sum += value
		}
	}
	return int64(sum), err
}

func (s *Sidecar) awaitReady() error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	if err := s.Admin.AwaitReady(ctx, s.Check); err != nil {
		return fmt.Errorf("sidecar %s did not become ready: %w", s.Name, err)
	}
	return s.Check()
}

func (s *Sidecar) stop() {
	s.process.Stop()
	os.RemoveAll(s.disk)
}
