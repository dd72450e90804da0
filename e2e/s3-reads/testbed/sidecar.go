package testbed

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"sidecar.io/s3-reads/scenario"
)

const startTimeout = 2 * time.Minute

// Sidecar is a process with one listener for each kind of signing.
type Sidecar struct {
	Name string

	ports            map[scenario.Signing]int
	admin, disk, log string
	process          *os.Process
	exited           chan struct{}
}

func (t *Testbed) newSidecar(layout scenario.Layout, index int) *Sidecar {
	name := fmt.Sprint(layout, "-", index)
	s := &Sidecar{
		Name:   name,
		ports:  map[scenario.Signing]int{},
		admin:  loopback(t.ports.next()),
		disk:   t.path(name),
		log:    t.path(name + ".log"),
		exited: make(chan struct{}),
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
	command := exec.Command(binary, "run", "--require-config", "--config", t.path(s.Name+".yaml"), "--admin-address", s.admin)
	command.Env = append(os.Environ(), "AWS_EC2_METADATA_DISABLED=true")
	command.Stdout, command.Stderr = log, log
	// In its own process group, the sidecar outlives Ctrl-C until the running cases have ended.
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		return err
	}
	s.process = command.Process
	t.Sidecars = append(t.Sidecars, s)
	go func() {
		command.Wait()
		close(s.exited)
	}()
	return nil
}

// Check returns an error if the sidecar has exited or logged a panic.
func (s *Sidecar) Check() error {
	log, err := os.ReadFile(s.log)
	if at := bytes.Index(log, []byte("panicked")); at >= 0 {
		return fmt.Errorf("sidecar %s %.500s", s.Name, log[at:])
	}
	select {
	case <-s.exited:
		return fmt.Errorf("sidecar %s exited: %s", s.Name, log[max(0, len(log)-1000):])
	default:
		return err
	}
}

// Counter returns the sum of a metric's series, which is 0 if there are none.
func (s *Sidecar) Counter(name string) (int64, error) {
	metrics, err := s.get("/metrics")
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
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(20 * time.Millisecond) {
		if err := s.Check(); err != nil {
			return err
		}
		if _, err := s.get("/ready"); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

func (s *Sidecar) get(path string) (string, error) {
	client := http.Client{Timeout: startTimeout}
	response, err := client.Get("http://" + s.admin + path)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("sidecar %s answered %s with %s: %s", s.Name, path, response.Status, body)
	}
	return string(body), err
}

func (s *Sidecar) stop() {
	s.process.Kill()
	<-s.exited
	os.RemoveAll(s.disk)
}
