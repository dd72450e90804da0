package testbed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"sidecar.io/e2e/testkit/harness"
)

const (
	sidecarGroup    = 15470
	podAdminAddress = "127.0.0.1:15470"
)

// Pod is a network namespace with an application, and perhaps a sidecar.
type Pod struct {
	*namespace
	Name        string
	Application *Peer
	setup       Setup
	ip          string
	// address is the one that the application calls or listens on.
	address   string
	directory string
	sidecar   *sidecar
	// processes includes those that have been killed, for their logs.
	processes []*harness.Process
}

func newPod(setup Setup, name, ip, address, parent string) (*Pod, error) {
	directory := filepath.Join(parent, name)
	if err := os.Mkdir(directory, 0o700); err != nil {
		return nil, err
	}
	namespace, err := newNamespace()
	if err != nil {
		return nil, err
	}
	return &Pod{namespace: namespace, Name: name, setup: setup, ip: ip, address: address, directory: directory}, nil
}

// StartApplication starts the application, or replaces one that has been killed.
func (p *Pod) StartApplication() error {
	command := exec.Command(p.setup.Runner, "fallible", string(p.setup.Protocol), p.address)
	command.Env = []string{"GOMAXPROCS=1"}
	return p.enter(func() (err error) {
		if p.Application, err = startPeer(p.Name, command); err == nil {
			p.processes = append(p.processes, p.Application.Process)
		}
		return err
	})
}

func (p *Pod) KillApplication() { p.Application.Kill() }

func (p *Pod) SignalApplication(signal syscall.Signal) error {
	return p.Application.Command.Process.Signal(signal)
}

func (p *Pod) joinMesh(identity string) error {
	err := errors.Join(
		os.CopyFS(filepath.Join(p.directory, "identity"), os.DirFS(identity)),
		p.run("", p.setup.Sidecar, "redirect", "--except-group", fmt.Sprint(sidecarGroup), "--all-tcp", "--inbound"))
	if err != nil {
		return err
	}
	return p.StartSidecar()
}

// StartSidecar starts the sidecar, or replaces one that has been killed, and waits until it is ready.
func (p *Pod) StartSidecar() error {
	file := filepath.Join(p.directory, "sidecar.yaml")
	config, err := json.Marshal(p.setup.sidecarConfig())
	// The sidecar would wait for a new file to stop changing.
	past := time.Now().Add(-time.Minute)
	if err := errors.Join(err, os.WriteFile(file, config, 0o600), os.Chtimes(file, past, past)); err != nil {
		return err
	}
	command := sidecarCommand(p.setup.Sidecar, file, podAdminAddress,
		"--state-dir", p.directory, "--threads", fmt.Sprint(p.setup.Threads))
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Gid: sidecarGroup}}
	command.Env = []string{"POD_IP=" + p.ip}
	if p.setup.Path.IsMesh() {
		command.Env = append(command.Env, "SIDECAR_MESH=Transparent", "SIDECAR_POD_UID="+p.Name,
			"POD_NAMESPACE=shop", "SIDECAR_SERVICE_ACCOUNT=default")
	}
	p.sidecar = &sidecar{admin: harness.Admin{Address: podAdminAddress, Timeout: adminTimeout, Dial: p.dial}}
	err = p.enter(func() (err error) {
		p.sidecar.Process, err = harness.Start(p.Name+"'s sidecar", command)
		return err
	})
	if err != nil {
		return err
	}
	p.processes = append(p.processes, p.sidecar.Process)
	return p.sidecar.awaitReady(context.Background())
}

func (p *Pod) HasSidecar() bool { return p.sidecar != nil }

func (p *Pod) KillSidecar() { p.sidecar.Kill() }

func (p *Pod) dial(_ context.Context, network, address string) (connection net.Conn, err error) {
	err = p.enter(func() (err error) {
		connection, err = net.DialTimeout(network, address, adminTimeout)
		return err
	})
	return connection, err
}

func (p *Pod) isBusy() bool { return slices.ContainsFunc(p.processes, (*harness.Process).IsBusy) }

func (p *Pod) stop() {
	for _, process := range p.processes {
		process.Stop()
	}
	p.close()
}
