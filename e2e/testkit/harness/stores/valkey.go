package stores

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"sidecar.io/e2e/testkit/harness"
)

// Valkey is a server that persists nothing.
type Valkey struct {
	Address string
	Process *harness.Process

	directory string
}

// StartValkey returns once the server listens. If `primary` is an address, it is a replica and has synced by then.
func StartValkey(program, primary string) (*Valkey, error) {
	directory, err := os.MkdirTemp("", "valkey-")
	if err != nil {
		return nil, err
	}
	address := freeAddress()
	command := exec.Command(program, "--bind", address.Addr().String(), "--port", fmt.Sprint(address.Port()),
		"--save", "", "--dir", directory, "--repl-diskless-sync-delay", "0")
	if host, port, err := net.SplitHostPort(primary); err == nil {
		command.Args = append(command.Args, "--replicaof", host, port)
	}
	process, err := harness.Start("Valkey", command)
	if err != nil {
		return nil, errors.Join(err, os.Remove(directory))
	}
	v := &Valkey{Address: address.String(), Process: process, directory: directory}
	if err := v.awaitReady(); err != nil {
		v.Close()
		return nil, err
	}
	return v, nil
}

func (v *Valkey) Close() {
	v.Process.Stop()
	// The directory is temporary, so a failure costs only space.
	_ = os.RemoveAll(v.directory)
}

func (v *Valkey) awaitReady() error {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	if err := awaitListener(ctx, v.Process, v.Address); err != nil {
		return err
	}
	client, err := Dial(v.Address)
	if err != nil {
		return err
	}
	defer client.Close()
	for ctx.Err() == nil {
		info, err := client.Do([]string{"INFO", "replication"})
		if err != nil || !strings.Contains(fmt.Sprint(info), "master_link_status:down") {
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
	return fmt.Errorf("a replica of Valkey has not synced within %v", Timeout)
}
