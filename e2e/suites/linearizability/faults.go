package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"sidecar.io/e2e/testkit/harness/stores"
)

const (
	maxDistance = 10 * time.Millisecond
	// baseTransit allows for the distance, and for pods that wait for a CPU.
	baseTransit = 100 * time.Millisecond
	// calm is the time without faults at the start and the end of a history.
	calm = 700 * time.Millisecond
	// recovery is the time that a pod gets to catch up after a fault.
	recovery = 3 * time.Second
)

type fault struct {
	name   string
	inject func(*cluster) error
}

var faults = []fault{
	{"none", func(*cluster) error { time.Sleep(2 * time.Second); return nil }},
	{"rolling-update", (*cluster).rollOut},
	{"kill", (*cluster).kill},
	{"freeze", (*cluster).freeze},
	{"slow-pod", (*cluster).slowDown},
}

func faultNames() (names []string) {
	for _, f := range faults {
		names = append(names, f.name)
	}
	return names
}

// cluster is the stores and clients of one history.
type cluster struct {
	history      *history
	workload     workload
	random       *rand.Rand
	group        *stores.Group
	applications map[*stores.Pod]*application
	// distances has the one-way latency between two pods, at their numbers in ascending order.
	distances [maxPods][maxPods]time.Duration
	// lateness is added to the distances of each pod.
	lateness [maxPods]atomic.Int64
}

// recordStores runs clients on a new group of stores, and injects the seed's fault.
func recordStores(o options, seed uint64) (*history, error) {
	f := faults[seed%uint64(len(faults))]
	if o.fault != "" {
		f = faults[slices.Index(faultNames(), o.fault)]
	}
	c := &cluster{workload: newWorkload(seed, o.omitted), random: rand.New(rand.NewPCG(seed, 2)),
		applications: map[*stores.Pod]*application{}}
	size := 3 + c.random.IntN(3)
	farthest := pick(c.random, []time.Duration{1, 2 * time.Millisecond, maxDistance})
	for from := range maxPods {
		for to := range maxPods {
			c.distances[from][to] = c.between(0, farthest)
		}
	}
	h := &history{name: fmt.Sprintf("%s, %d pods", f.name, size), transit: baseTransit}
	c.history = h
	var err error
	if c.group, err = stores.StartGroup(o.sidecar, size, c.delay); err != nil {
		return h, err
	}
	defer c.group.Close()
	h.started = time.Now()
	for _, pod := range c.group.Pods {
		c.startClients(pod)
	}
	time.Sleep(calm)
	err = f.inject(c)
	if err == nil && len(h.disturbances) > 0 && c.random.IntN(3) == 0 {
		// What the first fault has left behind may matter only in a second one.
		err = pick(c.random, faults[1:]).inject(c)
	}
	time.Sleep(calm)
	for _, a := range c.applications {
		a.cancel()
	}
	for _, a := range c.applications {
		a.running.Wait()
	}
	for pod, a := range c.applications {
		err = errors.Join(err, a.stop(), pod.Process.CheckRunning())
	}
	h.logs = c.group.Logs()
	return h, err
}

func (c *cluster) delay(from, to *stores.Pod) time.Duration {
	lateness := time.Duration(c.lateness[from.Number].Load() + c.lateness[to.Number].Load())
	return lateness + c.distances[min(from.Number, to.Number)][max(from.Number, to.Number)]
}

func (c *cluster) startClients(pod *stores.Pod) {
	at := endpoint{pod: pod.Number, redis: pod.Redis.String(), http: pod.HTTP.String()}
	c.applications[pod] = startApplication(c.history, c.workload, at)
}

// rollOut replaces every pod with one at a new address. That is no disturbance, so no request may fail.
func (c *cluster) rollOut() error {
	old := slices.Clone(c.group.Pods)
	c.random.Shuffle(len(old), func(i, j int) { old[i], old[j] = old[j], old[i] })
	steps := []func(*stores.Pod) error{c.addReplacement, c.remove}
	if hasSurge := c.random.IntN(3) > 0; !hasSurge {
		slices.Reverse(steps)
	}
	for _, pod := range old {
		for _, step := range steps {
			if err := step(pod); err != nil {
				return err
			}
			time.Sleep(c.between(0, 200*time.Millisecond))
		}
	}
	return nil
}

func (c *cluster) addReplacement(old *stores.Pod) error {
	c.history.note("the replacement of pod %d starts", old.Number)
	pod, err := c.group.Add(c.random.IntN(2) == 0)
	if err != nil {
		return err
	}
	c.history.note("pod %d is ready", pod.Number)
	c.startClients(pod)
	time.Sleep(c.between(0, 500*time.Millisecond))
	c.history.note("all pods list pod %d", pod.Number)
	return c.group.Publish(c.group.Pods...)
}

// remove stops the clients first, as Kubernetes stops an application before its sidecar.
func (c *cluster) remove(pod *stores.Pod) error {
	err := c.applications[pod].stop()
	delete(c.applications, pod)
	c.history.note("pod %d gets SIGTERM", pod.Number)
	defer c.history.note("pod %d has stopped", pod.Number)
	return errors.Join(err, c.group.Remove(pod))
}

func (c *cluster) kill() error {
	return c.disturb("is killed", 0, func(pod *stores.Pod) error {
		pod.Kill()
		time.Sleep(c.between(0, 2*time.Second))
		c.history.note("pod %d restarts", pod.Number)
		return c.group.Start(pod)
	})
}

func (c *cluster) freeze() error {
	duration := c.between(200*time.Millisecond, 4*time.Second)
	// What was sent to the pod is in transit until it thaws.
	return c.disturb("is frozen", duration, func(pod *stores.Pod) error {
		process := pod.Process.Command.Process
		err := process.Signal(syscall.SIGSTOP)
		time.Sleep(duration)
		return errors.Join(err, process.Signal(syscall.SIGCONT))
	})
}

func (c *cluster) slowDown() error {
	lateness := c.between(100*time.Millisecond, 800*time.Millisecond)
	return c.disturb(fmt.Sprintf("is %.0f ms away", milliseconds(lateness)), lateness, func(pod *stores.Pod) error {
		c.lateness[pod.Number].Store(int64(lateness))
		time.Sleep(c.between(3*time.Second, 5*time.Second))
		c.lateness[pod.Number].Store(0)
		return nil
	})
}

// disturb applies a fault to one pod, which is mostly the primary, and waits for that pod to recover.
func (c *cluster) disturb(description string, transit time.Duration, apply func(*stores.Pod) error) error {
	pod := pick(c.random, c.group.Pods)
	primary := slices.IndexFunc(c.group.Pods, (*stores.Pod).IsPrimary)
	if c.random.IntN(2) == 0 && primary >= 0 {
		pod = c.group.Pods[primary]
	}
	start := c.history.now()
	c.history.note("pod %d %s, and the primary is pod %d", pod.Number, description, primary)
	err := apply(pod)
	c.history.note("the fault has ended")
	time.Sleep(recovery)
	c.history.disturbances = append(c.history.disturbances, disturbance{pod.Number, start, c.history.now(), transit})
	return err
}

func (c *cluster) between(shortest, longest time.Duration) time.Duration {
	return shortest + time.Duration(c.random.Int64N(int64(longest-shortest)))
}
