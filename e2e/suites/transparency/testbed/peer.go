package testbed

import (
	"context"
	"encoding/json"
	"io"
	"os/exec"
	"sync"
	"sync/atomic"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/testkit/harness"
)

// Peer is the runner's handle on a client or server process.
type Peer struct {
	*harness.Process
	lastID atomic.Uint64
	// pending maps the ID of a command to the channel for its reply.
	pending  sync.Map
	commands chan control.Command
}

func startPeer(name string, command *exec.Cmd) (*Peer, error) {
	input, err := command.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	process, err := harness.Start(name, command)
	if err != nil {
		return nil, err
	}
	p := &Peer{Process: process, commands: make(chan control.Command)}
	go p.writeCommands(input)
	go p.readReplies(output)
	return p, nil
}

// Execute sends a command and waits for its reply. Any failure is reported in the reply's Error.
func (p *Peer) Execute(ctx context.Context, command control.Command) control.Reply {
	command.ID = p.lastID.Add(1)
	replies := make(chan control.Reply, 1)
	p.pending.Store(command.ID, replies)
	defer p.pending.Delete(command.ID)
	for commands := p.commands; ctx.Err() == nil; {
		select {
		case commands <- command:
			commands = nil
		case reply := <-replies:
			reply.ID = 0
			return reply
		case <-p.Exited:
			return control.Reply{Error: p.CheckRunning().Error()}
		case <-ctx.Done():
		}
	}
	return control.Reply{Error: "no reply: " + ctx.Err().Error()}
}

func (p *Peer) writeCommands(input io.Writer) {
	encoder := json.NewEncoder(input)
	for {
		select {
		case command := <-p.commands:
			if encoder.Encode(command) != nil {
				return
			}
		case <-p.Exited:
			return
		}
	}
}

func (p *Peer) readReplies(output io.Reader) {
	// A peer whose output cannot be parsed is of no further use.
	defer p.Stop()
	decoder := json.NewDecoder(output)
	for {
		var reply control.Reply
		if decoder.Decode(&reply) != nil {
			return
		}
		if replies, ok := p.pending.LoadAndDelete(reply.ID); ok {
			replies.(chan control.Reply) <- reply
		}
	}
}
