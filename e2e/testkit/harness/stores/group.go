package stores

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"sidecar.io/e2e/testkit/harness"
)

// Group is a set of stores that replicate to each other. Their configuration files stand in for discovery.
type Group struct {
	// Pods are the members that discovery lists.
	Pods []*Pod

	sidecar   string
	directory string
	delay     func(from, to *Pod) time.Duration
	everyPod  []*Pod
}

type Pod struct {
	Number  int
	Redis   netip.AddrPort
	HTTP    netip.AddrPort
	Process *harness.Process
	// Links has the link on which each pod connects to this one.
	Links map[*Pod]*Link

	peer      netip.AddrPort
	admin     netip.AddrPort
	isRunning bool
	log       strings.Builder
}

// StartGroup returns once all stores are ready. `delay` gives the current one-way latency between two of them.
// If it is nil, they connect directly.
func StartGroup(sidecar string, size int, delay func(from, to *Pod) time.Duration) (*Group, error) {
	directory, err := os.MkdirTemp("", "stores-")
	if err != nil {
		return nil, err
	}
	g := &Group{sidecar: sidecar, directory: directory, delay: delay}
	for range size {
		g.addPod()
	}
	err = errors.Join(os.WriteFile(g.keyFile(), []byte(rand.Text()+rand.Text()), 0o600), g.Publish(g.Pods...))
	if err == nil {
		err = g.Start(g.Pods...)
	}
	if err != nil {
		g.Close()
		return nil, err
	}
	return g, nil
}

// Add starts a further store, and waits until it is ready. Unless `isListed` is true, the others do not discover it
// before the next call of Publish.
func (g *Group) Add(isListed bool) (*Pod, error) {
	pod := g.addPod()
	informed := []*Pod{pod}
	if isListed {
		informed = g.Pods
	}
	if err := g.Publish(informed...); err != nil {
		return nil, err
	}
	return pod, g.Start(pod)
}

// Remove stops a store gracefully. Discovery lists it until it has exited.
func (g *Group) Remove(pod *Pod) error {
	if err := pod.Process.Command.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-pod.Process.Exited:
	case <-time.After(Timeout):
		return fmt.Errorf("%s has not exited %v after SIGTERM", pod.Process.Name, Timeout)
	}
	if !pod.Process.Command.ProcessState.Success() {
		return pod.Process.CheckRunning()
	}
	pod.Kill()
	g.Pods = slices.DeleteFunc(slices.Clone(g.Pods), func(member *Pod) bool { return member == pod })
	return g.Publish(g.Pods...)
}

// Start starts or restarts stores without data, and waits until they are ready.
func (g *Group) Start(pods ...*Pod) (err error) {
	for _, pod := range pods {
		command := exec.Command(g.sidecar, harness.RunArguments(g.configFile(pod), pod.admin.String())...)
		command.Env = []string{"AWS_EC2_METADATA_DISABLED=true"}
		if pod.Process, err = harness.Start(fmt.Sprint("pod ", pod.Number), command); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*Timeout)
	defer cancel()
	for _, pod := range pods {
		if err := pod.openLinks(ctx); err != nil {
			return fmt.Errorf("%w\n%s", err, pod.Log())
		}
	}
	for _, pod := range pods {
		admin := harness.Admin{Address: pod.admin.String(), Timeout: Timeout}
		if err := admin.AwaitReady(ctx, pod.Process.CheckRunning); err != nil {
			return fmt.Errorf("%s is not ready: %w\n%s", pod.Process.Name, err, pod.Log())
		}
	}
	return nil
}

func (g *Group) Close() {
	for _, pod := range g.everyPod {
		pod.Kill()
	}
	// The directory is temporary, so a failure costs only space.
	_ = os.RemoveAll(g.directory)
}

// Logs returns the logs of all stores, including those that were removed.
func (g *Group) Logs() (logs string) {
	for _, pod := range g.everyPod {
		logs += fmt.Sprintf("pod %d:\n%s", pod.Number, pod.Log())
	}
	return logs
}

func (g *Group) addPod() *Pod {
	pod := &Pod{Number: len(g.everyPod), Links: map[*Pod]*Link{}}
	for _, address := range []*netip.AddrPort{&pod.Redis, &pod.HTTP, &pod.peer, &pod.admin} {
		*address = freeAddress()
	}
	g.Pods = append(g.Pods, pod)
	g.everyPod = append(g.everyPod, pod)
	return pod
}

// Publish gives stores the current list of members.
func (g *Group) Publish(pods ...*Pod) error {
	for _, pod := range pods {
		var peers []string
		for _, member := range g.Pods {
			address, err := g.route(pod, member)
			if err != nil {
				return err
			}
			peers = append(peers, address)
		}
		if err := g.writeConfig(pod, peers); err != nil {
			return err
		}
	}
	return nil
}

// route returns the address at which one store reaches another.
func (g *Group) route(from, to *Pod) (address string, err error) {
	if g.delay == nil || from == to {
		return to.peer.String(), nil
	}
	if to.Links[from] == nil {
		to.Links[from] = NewLink(to.peer.String(), func() time.Duration { return g.delay(from, to) })
		if to.isRunning {
			err = to.Links[from].Open()
		}
	}
	return to.Links[from].Address, err
}

func (g *Group) writeConfig(pod *Pod, peers []string) error {
	type object = map[string]any
	const maxAddressesPerBackend = 16
	var backends []object
	for addresses := range slices.Chunk(peers, maxAddressesPerBackend) {
		backends = append(backends, object{"addresses": addresses})
	}
	config, err := json.Marshal(object{"kv": object{
		"port":  pod.HTTP.Port(),
		"redis": object{"port": pod.Redis.Port()},
		"peers": object{
			"address":       pod.peer.Addr(),
			"port":          pod.peer.Port(),
			"sharedKeyFile": g.keyFile(),
			"backends":      backends,
		},
	}})
	if err != nil {
		return err
	}
	file := g.configFile(pod)
	return errors.Join(os.WriteFile(file+".new", config, 0o600), os.Rename(file+".new", file))
}

func (g *Group) keyFile() string { return filepath.Join(g.directory, "key") }

func (g *Group) configFile(pod *Pod) string {
	return filepath.Join(g.directory, fmt.Sprint(pod.Number, ".yaml"))
}

// Kill ends the store at once. Its peers' connections are then refused.
func (p *Pod) Kill() {
	p.isRunning = false
	for _, link := range p.Links {
		link.Close()
	}
	if p.Process != nil {
		p.Process.Kill()
		p.Log()
	}
}

// IsPrimary is true if the store reports that it orders the group's writes.
func (p *Pod) IsPrimary() bool {
	var status struct{ Peers struct{ Primary string } }
	body, err := harness.Admin{Address: p.HTTP.String(), Timeout: Timeout}.Get(context.Background(), "/status")
	return err == nil && json.Unmarshal([]byte(body), &status) == nil && status.Peers.Primary == "this store"
}

// Log returns what all of the pod's processes have logged.
func (p *Pod) Log() string {
	if p.Process != nil {
		p.log.WriteString(p.Process.TakeLog())
	}
	return p.log.String()
}

// openLinks waits until the store listens, so that its peers' connections are refused until then.
func (p *Pod) openLinks(ctx context.Context) error {
	if err := awaitListener(ctx, p.Process, p.peer.String()); err != nil {
		return err
	}
	p.isRunning = true
	for _, link := range p.Links {
		if err := link.Open(); err != nil {
			return err
		}
	}
	return nil
}

func awaitListener(ctx context.Context, process *harness.Process, address string) error {
	for {
		connection, err := net.DialTimeout("tcp", address, Timeout)
		if err == nil {
			return connection.Close()
		}
		if stop := errors.Join(process.CheckRunning(), ctx.Err()); stop != nil {
			return fmt.Errorf("%s does not listen: %w", process.Name, stop)
		}
		time.Sleep(5 * time.Millisecond)
	}
}
