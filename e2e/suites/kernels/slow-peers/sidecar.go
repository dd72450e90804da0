package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/testkit/harness"
)

const (
	// The image's user. Root could exceed the kernel's limits for socket buffers and pipes.
	sidecarUser    = 65532
	sampleInterval = 50 * time.Millisecond
	maxLogLines    = 6
)

// A sidecar is a process that has its own cgroup, and runs until its testbed ends.
type sidecar struct {
	sidecarSpec
	bed     *testbed
	admin   string
	cgroup  *cgroup
	process *os.Process
	peak    atomic.Pointer[usage]
}

func makeSidecarDirectory() (string, error) {
	// /tmp may be a tmpfs, from which the kernel could not reclaim the cache's pages.
	directory, err := os.MkdirTemp("/var/tmp", "slow-peers-")
	if err != nil {
		return "", err
	}
	return directory, os.Chown(directory, sidecarUser, sidecarUser)
}

func startSidecar(b *testbed, spec sidecarSpec, admin string) (*sidecar, error) {
	s := &sidecar{sidecarSpec: spec, bed: b, admin: admin}
	s.peak.Store(&usage{})
	if err := s.writeFiles(); err != nil {
		return nil, err
	}
	log, err := os.Create(b.file(s.name, "log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	if s.cgroup, err = newCgroup(s.name, s.limit); err != nil {
		return nil, err
	}
	user := fmt.Sprint(sidecarUser)
	command := exec.CommandContext(b.ctx, "sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, s.cgroup.directory,
		"setpriv", "--reuid", user, "--regid", user, "--clear-groups", "--pdeathsig", "KILL",
		b.options.sidecar)
	command.Args = append(command.Args, harness.RunArguments(b.file(s.name, "config.yaml"), admin, "--threads=2")...)
	command.Args = append(command.Args, s.flags...)
	command.Env = append(s.env, "AWS_EC2_METADATA_DISABLED=true", "PATH="+os.Getenv("PATH"))
	command.Stderr = log
	if err := s.host.enter(command.Start); err != nil {
		return nil, errors.Join(err, os.Remove(s.cgroup.directory))
	}
	s.process = command.Process
	b.tasks.Go(s.trackPeak)
	b.tasks.Go(func() { b.fail(fmt.Errorf("the %s exited: %v", s.name, command.Wait())) })
	return s, nil
}

func (s *sidecar) writeFiles() (err error) {
	files := maps.Clone(s.bed.credentials.files)
	files["config.yaml"], err = json.Marshal(s.config)
	for name, content := range files {
		file := s.bed.file(s.name, name)
		directory := filepath.Dir(file)
		// The sidecar waits for files that have just changed.
		err = errors.Join(err, os.MkdirAll(directory, 0o700), os.WriteFile(file, content, 0o600), os.Chtimes(file, longAgo, longAgo),
			os.Chown(directory, sidecarUser, sidecarUser), os.Chown(file, sidecarUser, sidecarUser))
	}
	return err
}

func (s *sidecar) trackPeak() {
	for sleep(s.bed.ctx, sampleInterval) {
		if now := s.cgroup.usage(); now.total() > s.peak.Load().total() {
			s.peak.Store(&now)
		}
	}
}

func (s *sidecar) checkMemory() error {
	if s.cgroup.hadOOMKill() {
		return fmt.Errorf("the %s was OOM-killed", s.name)
	}
	if s.peak.Load().total() > s.limit {
		return fmt.Errorf("the %s exceeded its limit of %d MiB", s.name, s.limit/mib)
	}
	return nil
}

// checkNoRejections also finds the rejections that a retry hid from the client.
func (s *sidecar) checkNoRejections() error {
	metrics, err := s.get("/metrics")
	for line := range strings.Lines(metrics) {
		if strings.HasPrefix(line, "sidecar_overload_rejections_total") && !strings.HasSuffix(line, " 0\n") {
			return fmt.Errorf("the %s reports %s", s.name, strings.TrimSpace(line))
		}
	}
	return err
}

func (s *sidecar) get(target string) (string, error) {
	return harness.Admin{Address: s.admin, Timeout: s.bed.timeout, Dial: s.host.dial}.Get(s.bed.ctx, target)
}

func (s *sidecar) printLog() {
	log, _ := os.ReadFile(s.bed.file(s.name, "log"))
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	if !s.bed.verbose {
		lines = lines[max(0, len(lines)-maxLogLines):]
	}
	for _, line := range lines {
		fmt.Printf("       %s | %s\n", s.name, line)
	}
}
