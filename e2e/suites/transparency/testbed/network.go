package testbed

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

// Addresses within a Network.
const (
	routerIP  = "10.0.0.1"
	clientIP  = "10.0.0.2"
	serverIP  = "10.0.0.3"
	serviceIP = "10.96.0.9"
	port      = 8080
)

const (
	settleInterval = 40 * time.Millisecond
	// settleChecks intervals outlast protocol detection and a delayed acknowledgement.
	settleChecks  = 3
	settleTimeout = 10 * time.Second
)

// Network is a client pod and a server pod with a router between them. It has no link to the machine's
// network, and serves one run of one failure case.
type Network struct {
	Client    *Pod
	Server    *Pod
	router    *namespace
	operator  *http.Server
	directory string
}

// StartNetwork starts the pods, with their applications and the sidecars that the path needs.
func StartNetwork(setup Setup) (*Network, error) {
	router, err := newNamespace()
	if err != nil {
		return nil, err
	}
	n := &Network{router: router}
	if err := n.start(setup); err != nil {
		defer n.Stop()
		return nil, fmt.Errorf("%w\n%s", err, n.Inspect().Logs)
	}
	return n, nil
}

func (n *Network) start(setup Setup) (err error) {
	if n.directory, err = os.MkdirTemp("", "transparency-"); err != nil {
		return err
	}
	if n.Client, err = newPod(setup, "client", clientIP, setup.target(), n.directory); err != nil {
		return err
	}
	if n.Server, err = newPod(setup, "server", serverIP, fmt.Sprint(":", port), n.directory); err != nil {
		return err
	}
	if err := errors.Join(n.link(n.Client), n.link(n.Server), n.SetForwarding(true)); err != nil {
		return err
	}
	switch {
	case setup.Path.IsMesh():
		err = n.startMesh(setup)
	case setup.Path != Direct:
		err = n.Client.StartSidecar()
	}
	return errors.Join(err, n.Client.StartApplication(), n.Server.StartApplication())
}

func (n *Network) link(pod *Pod) error {
	const routerSide = `link add name %[1]s type veth peer name eth0 netns %[2]d
		address add %[3]s peer %[4]s dev %[1]s
		link set dev %[1]s up`
	const podSide = `link set dev lo up
		address add %[1]s peer %[2]s dev eth0
		link set dev eth0 up
		route add default via %[2]s`
	return errors.Join(
		n.router.run(fmt.Sprintf(routerSide, pod.Name, pod.threadID, routerIP, pod.ip), "ip", "-batch", "-"),
		pod.run(fmt.Sprintf(podSide, pod.ip, routerIP), "ip", "-batch", "-"))
}

func (n *Network) startMesh(setup Setup) error {
	identity := filepath.Join(n.directory, "identity")
	if err := writeIdentity(identity); err != nil {
		return err
	}
	err := n.router.enter(func() (err error) {
		n.operator, err = startOperator(setup, identity)
		return err
	})
	if err != nil {
		return err
	}
	return errors.Join(n.Server.joinMesh(identity), n.Client.joinMesh(identity))
}

// SetForwarding ends or begins an outage, in which the router silently drops all packets between the pods.
func (n *Network) SetForwarding(isOn bool) error {
	value := map[bool]string{false: "0", true: "1"}[isOn]
	return n.router.enter(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte(value), 0) })
}

// ForgetConnections makes the router drop the packets of existing connections, like a restarted firewall.
func (n *Network) ForgetConnections() error {
	const rules = `table ip firewall {
		chain forward {
			type filter hook forward priority 0
			tcp flags & (syn | ack) == syn ct mark set 1
			ct mark 1 accept
			drop
		}
	}
	`
	return n.router.run(rules, "nft", "-f", "-")
}

// Settle waits until no process has work left. Unlike a fixed pause, this also holds on a busy machine.
func (n *Network) Settle() {
	deadline := time.Now().Add(settleTimeout)
	for quiet := 0; quiet < settleChecks && time.Now().Before(deadline); {
		time.Sleep(settleInterval)
		quiet++
		if n.Client.isBusy() || n.Server.isBusy() {
			quiet = 0
		}
	}
}

// Inspect collects the logs, and checks for panics and for exits that no script has caused.
func (n *Network) Inspect() (inspection Inspection) {
	for _, pod := range n.pods() {
		for _, p := range pod.processes {
			inspection.addProcess(p)
		}
	}
	return inspection
}

// Stop ends all processes, and removes the namespaces and files.
func (n *Network) Stop() {
	for _, pod := range n.pods() {
		pod.stop()
	}
	if n.operator != nil {
		n.operator.Close()
	}
	n.router.close()
	if err := os.RemoveAll(n.directory); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}

func (n *Network) pods() (pods []*Pod) {
	for _, pod := range []*Pod{n.Client, n.Server} {
		if pod != nil {
			pods = append(pods, pod)
		}
	}
	return pods
}
