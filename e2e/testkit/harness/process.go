// Package harness has what the Go suites share to run sidecars: processes, the admin port and certificates.
package harness

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
)

// Process is a child process whose standard error is collected, unless its command redirects it.
type Process struct {
	Name    string
	Command *exec.Cmd
	// Exited is closed when the process has ended.
	Exited chan struct{}
	// IsKilled is true if a script has ended the process on purpose.
	IsKilled bool

	mutex sync.Mutex
	log   strings.Builder
}

// Start starts the command, which ends at the latest with the calling program.
func Start(name string, command *exec.Cmd) (*Process, error) {
	p := &Process{Name: name, Command: command, Exited: make(chan struct{})}
	if command.Stderr == nil {
		command.Stderr = p
	}
	// The child must not outlive a runner that is killed, and a terminal's interrupt is for the runner alone.
	command.SysProcAttr = cmp.Or(command.SysProcAttr, &syscall.SysProcAttr{})
	command.SysProcAttr.Pdeathsig = syscall.SIGKILL
	command.SysProcAttr.Setpgid = true
	if err := command.Start(); err != nil {
		return nil, fmt.Errorf("failed to start %s: %w", name, err)
	}
	go func() {
		// CheckRunning reports the exit status.
		_ = command.Wait()
		close(p.Exited)
	}()
	return p, nil
}

func (p *Process) Write(data []byte) (int, error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.log.Write(data)
}

// TakeLog returns the complete lines that the process has logged since the previous call.
func (p *Process) TakeLog() string {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	log := p.log.String()
	end := strings.LastIndexByte(log, '\n') + 1
	p.log.Reset()
	p.log.WriteString(log[end:])
	return log[:end]
}

func (p *Process) CheckRunning() error {
	select {
	case <-p.Exited:
		return fmt.Errorf("%s has exited: %v", p.Name, p.Command.ProcessState)
	default:
		return nil
	}
}

// IsBusy is true if a thread is running, or is waiting for a CPU or the disk.
func (p *Process) IsBusy() bool {
	// The files of a thread that has exited are missing.
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", p.Command.Process.Pid))
	for _, thread := range files {
		stat, _ := os.ReadFile(thread + "/stat")
		if bytes.Contains(stat, []byte(") R ")) || bytes.Contains(stat, []byte(") D ")) {
			return true
		}
	}
	return false
}

// Kill ends the process as part of a test, and Stop ends it afterwards.
func (p *Process) Kill() {
	p.IsKilled = p.CheckRunning() == nil
	p.Stop()
}

func (p *Process) Stop() {
	// Kill only fails if the process has already exited.
	_ = p.Command.Process.Kill()
	<-p.Exited
}
