package testbed

import (
	"fmt"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
)

// namespace is a network namespace that one thread holds open. It has no name, so nothing is left behind if
// the runner is killed.
type namespace struct {
	threadID int
	actions  chan func()
}

func newNamespace() (*namespace, error) {
	n := &namespace{actions: make(chan func())}
	go func() {
		// The thread stays locked, so that it exits instead of running other goroutines.
		runtime.LockOSThread()
		for action := range n.actions {
			action()
		}
	}()
	err := n.enter(func() error {
		n.threadID = syscall.Gettid()
		return syscall.Unshare(syscall.CLONE_NEWNET)
	})
	if err != nil {
		n.close()
		return nil, fmt.Errorf("failed to create a network namespace, which needs root: %w", err)
	}
	return n, nil
}

// enter runs an action whose sockets and child processes belong to the namespace.
func (n *namespace) enter(action func() error) error {
	result := make(chan error)
	n.actions <- func() { result <- action() }
	return <-result
}

func (n *namespace) run(input, program string, arguments ...string) error {
	return n.enter(func() error {
		command := exec.Command(program, arguments...)
		command.Stdin = strings.NewReader(input)
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("%s failed: %w: %s", command, err, output)
		}
		return nil
	})
}

func (n *namespace) close() { close(n.actions) }
