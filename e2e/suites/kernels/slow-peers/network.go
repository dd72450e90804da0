package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	loopbackIP = "127.0.0.1"
	podIP      = "10.0.0.1"
	remoteIP   = "10.0.0.2"

	threadNamespace = "/proc/thread-self/ns/net"
)

// A host is a network namespace without a route to the outside.
type host struct {
	namespace *os.File
	// The peers' TCP buffers are fixed. Otherwise, they would absorb whole transfers, and could put the whole
	// machine under TCP memory pressure, which also shrinks the sidecar's buffers.
	bufferSize int
}

func newHost(bufferSize int) (*host, error) {
	h := &host{bufferSize: bufferSize}
	return h, inNamespace(func() error { return unix.Unshare(unix.CLONE_NEWNET) }, func() (err error) {
		h.namespace, err = os.Open(threadNamespace)
		return err
	})
}

func linkHosts(pod, remote *host) error {
	const up = "link set lo up\naddress add %s/24 dev eth0\nlink set eth0 mtu 1500 up"
	return errors.Join(
		pod.runIP("link add eth0 type veth peer name eth0 netns /proc/%d/fd/%d", os.Getpid(), remote.namespace.Fd()),
		pod.runIP(up, podIP),
		remote.runIP(up, remoteIP),
	)
}

func (h *host) runIP(format string, arguments ...any) error {
	command := exec.Command("ip", "-batch", "-")
	command.Stdin = strings.NewReader(fmt.Sprintf(format, arguments...) + "\n")
	command.Stderr = os.Stderr
	return h.enter(command.Run)
}

// dial opens a connection that lasts at most as long as ctx.
func (h *host) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	dialer := net.Dialer{Control: h.setBuffers, KeepAlive: -1}
	err = h.enter(func() error {
		conn, err = dialer.DialContext(ctx, network, address)
		return err
	})
	if err == nil {
		context.AfterFunc(ctx, func() { conn.Close() })
	}
	return conn, err
}

func (h *host) listen(ctx context.Context, port int) (listener net.Listener, err error) {
	config := net.ListenConfig{Control: h.setBuffers, KeepAlive: -1}
	config.SetMultipathTCP(false)
	err = h.enter(func() error {
		listener, err = config.Listen(ctx, "tcp4", address("", port))
		return err
	})
	return listener, err
}

func (h *host) setBuffers(_, _ string, socket syscall.RawConn) error {
	var err error
	controlErr := socket.Control(func(fd uintptr) {
		for _, option := range []int{unix.SO_RCVBUFFORCE, unix.SO_SNDBUFFORCE} {
			// The kernel doubles the value.
			err = errors.Join(err, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option, h.bufferSize/2))
		}
	})
	return errors.Join(controlErr, err)
}

// enter runs action on the host. The sockets and processes that it creates stay there.
func (h *host) enter(action func() error) error {
	return inNamespace(func() error { return unix.Setns(int(h.namespace.Fd()), unix.CLONE_NEWNET) }, action)
}

func inNamespace(enter, action func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	original, err := unix.Open(threadNamespace, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(original)
	if err := enter(); err != nil {
		return fmt.Errorf("entering a network namespace: %w", err)
	}
	return errors.Join(action(), unix.Setns(original, unix.CLONE_NEWNET))
}
