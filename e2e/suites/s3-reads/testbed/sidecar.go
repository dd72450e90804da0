package testbed

import (
	"bytes"
	"context"
	"encoding/json"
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

// Sidecar is a process with one listener for each kind of signing.
type Sidecar struct {
	Name string

	ports     map[scenario.Signing]int
	admin     harness.Admin
	disk, log string
	process   *harness.Process
}

func (t *Testbed) newSidecar(layout scenario.Layout, index int) *Sidecar {
	name := fmt.Sprint(layout, "-", index)
	s := &Sidecar{
		Name:  name,
		ports: map[scenario.Signing]int{},
		admin: harness.Admin{Address: loopback(t.ports.next()), Timeout: startTimeout},
		disk:  t.path(name),
		log:   t.path(name + ".log"),
	}
	for _, signing := range scenario.Signings {
		s.ports[signing] = t.ports.next()
	}
	return s
}

func (t *Testbed) launch(s *Sidecar, binary string, config fields) error {
	text, err := json.MarshalIndent(config, "", "  ")
	if err != nil {
		return err
	}
	if err := t.writeFile(s.Name+".yaml", text); err != nil {
		return err
	}
	log, err := os.Create(s.log)
	if err != nil {
		return err
	}
	defer log.Close()
	command := exec.Command(binary, harness.RunArguments(t.path(s.Name+".yaml"), s.admin.Address, "--require-config")...)
	command.Env = append(os.Environ(), "AWS_EC2_METADATA_DISABLED=true")
	command.Stdout, command.Stderr = log, log
	if s.process, err = harness.Start(s.Name, command); err != nil {
		return err
	}
	t.Sidecars = append(t.Sidecars, s)
	return nil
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
	metrics, err := s.admin.Get(context.Background(), "/metrics")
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
	if err := s.admin.AwaitReady(ctx, s.Check); err != nil {
		return fmt.Errorf("sidecar %s did not become ready: %w", s.Name, err)
	}
	return s.Check()
}

func (s *Sidecar) stop() {
	s.process.Stop()
	os.RemoveAll(s.disk)
}
