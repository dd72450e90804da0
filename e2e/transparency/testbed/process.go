package testbed

import (
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"syscall"
)

// process is a child process whose standard error is collected.
type process struct {
	name    string
	command *exec.Cmd
	exited  chan struct{}

	mutex sync.Mutex
	log   strings.Builder
}

func startProcess(name string, command *exec.Cmd) (*process, error) {
	p := &process{name: name, command: command, exited: make(chan struct{})}
	command.Stderr = p
	// The child must not outlive a runner that is killed, and a terminal's interrupt is for the runner alone.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if err := command.Start(); err != nil {
		return nil, fmt.Errorf("failed to start %s: %w", name, err)
	}
	go func() {
		// checkRunning reports the exit status.
		_ = command.Wait()
		close(p.exited)
	}()
	return p, nil
}

func (p *process) Write(data []byte) (int, error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.log.Write(data)
}

// takeLog returns the complete lines that the process has logged since the previous call.
func (p *process) takeLog() string {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	log := p.log.String()
	end := strings.LastIndexByte(log, '\n') + 1
	p.log.Reset()
	p.log.WriteString(log[end:])
	return log[:end]
}

func (p *process) checkRunning() error {
	select {
	case <-p.exited:
		return fmt.Errorf("%s has exited: %v", p.name, p.command.ProcessState)
	default:
		return nil
	}
}

func (p *process) stop() {
	// Kill only fails if the process has already exited.
	_ = p.command.Process.Kill()
	<-p.exited
}
