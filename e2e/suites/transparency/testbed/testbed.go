// Package testbed starts and watches the processes that scenarios run on: a client and a server of every
// implementation, and chains of sidecars in front of the servers.
package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/testkit/harness"
)

const startTimeout = 2 * time.Minute

// Programs locates the peers.
type Programs struct {
	// Runner is this program, which also contains the Go peers.
	Runner string
	// Python is an interpreter that has grpcio.
	Python string
	// Peers is the directory with the Python and Node sources.
	Peers string
}

// Endpoint identifies one of the servers' ports.
type Endpoint struct {
	Server Implementation
	TLS    bool
}

// Testbed holds the peers, which all scenarios share.
type Testbed struct {
	Programs  Programs
	Directory string
	Clients   map[Implementation]*Peer
	Servers   map[Implementation]*Peer
	Addresses map[Endpoint]string
	processes []*harness.Process
}

// Start starts all peers and opens the servers' ports.
func Start(ctx context.Context, programs Programs) (*Testbed, error) {
	directory, err := os.MkdirTemp("", "transparency-")
	if err != nil {
		return nil, err
	}
	t := &Testbed{
		Programs:  programs,
		Directory: directory,
		Clients:   map[Implementation]*Peer{},
		Servers:   map[Implementation]*Peer{},
		Addresses: map[Endpoint]string{},
	}
	if err := t.start(ctx); err != nil {
		t.Stop()
		return nil, fmt.Errorf("%w\n%s", err, t.Inspect().Logs)
	}
	return t, nil
}

func (t *Testbed) start(ctx context.Context) error {
	if err := errors.Join(writePayload(t.Directory), writeCertificates(t.Directory)); err != nil {
		return err
	}
	for _, implementation := range implementations {
		for role, peers := range map[string]map[Implementation]*Peer{"client": t.Clients, "server": t.Servers} {
			peer, err := startPeer(fmt.Sprint(implementation, " ", role), t.peerCommand(implementation))
			if err != nil {
				return err
			}
			peers[implementation] = peer
			t.processes = append(t.processes, peer.Process)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for implementation, server := range t.Servers {
		for _, secure := range []bool{false, true} {
			reply := server.Execute(ctx, control.Command{Op: control.Listen, TLS: secure})
			if reply.Error != "" {
				return fmt.Errorf("%s failed to listen: %s", server.Name, reply.Error)
			}
			t.Addresses[Endpoint{implementation, secure}] = reply.Address
		}
	}
	return nil
}

func (t *Testbed) peerCommand(implementation Implementation) *exec.Cmd {
	switch {
	case implementation == GRPCIO:
		return exec.Command(t.Programs.Python, "-B", filepath.Join(t.Programs.Peers, "python", "peer.py"), t.Directory)
	case implementation.IsNode():
		return exec.Command("node", filepath.Join(t.Programs.Peers, "node", "peer.mjs"), string(implementation), t.Directory)
	default:
		return exec.Command(t.Programs.Runner, "peer", string(implementation), t.Directory)
	}
}

// Inspect checks that the peers are running, and collects their logs since the previous call.
func (t *Testbed) Inspect() Inspection {
	var inspection Inspection
	for _, p := range t.processes {
		inspection.addProcess(p)
	}
	return inspection
}

// Stop ends the peers and removes the temporary files.
func (t *Testbed) Stop() {
	for _, p := range t.processes {
		p.Stop()
	}
	if err := os.RemoveAll(t.Directory); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}
