package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sidecar.io/e2e/testkit/harness/stores"
)

var value = strings.Repeat("v", 100)

type benchmark struct {
	name    string
	measure func(program) ([]float64, error)
	figures []figure
}

type figure struct {
	name     string
	decimals int
	target   target
}

var cases = []benchmark{
	{"scripts", measureScripts, []figure{
		{"Scripts per second on one key, 5 pods with 32 clients each", 0, target{limit: 10_000, isMinimum: true}},
	}},
	{"write", measureWrite, []figure{
		{"p99 of a write among 12 pods, in ms", 2, target{limit: 1, relativeTo: "Baseline"}},
	}},
	{"limited", measureLimitedWrites, []figure{
		{"Writes per second among 50 pods with a CPU limit of 200m", 0, target{limit: 1, isMinimum: true, relativeTo: "Baseline"}},
	}},
	{"read", measureRead, []figure{
		{"Replication bytes per read", 0, target{limit: 1}},
		// Equally fast programs differ by this much from run to run.
		{"CPU per read, in µs", 1, target{limit: 1.15, relativeTo: "Valkey"}},
		{"Median read, with a round trip of 0.5 ms to Valkey, in ms", 3, target{limit: 0.5, relativeTo: "Valkey"}},
	}},
	{"hash", measureLargeHash, []figure{
		{"Bytes per peer for an HSET in a hash of 100,000 fields", 0, target{limit: 1000}},
	}},
	{"message", measureMessages, []figure{
		{"p99 of a message to subscribers in 12 pods, in ms", 2, target{limit: 5}},
	}},
	{"restart", measureRestarts, []figure{
		{"Longest write while each of 5 pods is replaced, in ms", 0, target{limit: 100}},
	}},
}

func measureScripts(p program) ([]float64, error) {
	s, err := p.start(5, false)
	if err != nil {
		return nil, err
	}
	defer s.close()
	var digest any
	for pod := range s.addresses {
		if digest, err = s.do(pod, []string{"SCRIPT", "LOAD", "return redis.call('incr', KEYS[1])"}); err != nil {
			return nil, err
		}
	}
	request := s.confirmed("EVALSHA", fmt.Sprint(digest), "1", "counter")
	l, err := runLoad(slices.Repeat(s.addresses, 32), func(_, _ int) [][]string { return request })
	if err != nil {
		return nil, err
	}
	total, err := s.do(0, []string{"GETDEL", "counter"})
	if err == nil && total != fmt.Sprint(len(l.latencies)) {
		err = fmt.Errorf("%d scripts have counted to %v", len(l.latencies), total)
	}
	return []float64{l.perSecond()}, err
}

// measureWrite uses a pod other than the primary, as most clients do.
func measureWrite(p program) ([]float64, error) {
	s, err := p.start(12, false)
	if err != nil {
		return nil, err
	}
	defer s.close()
	l, err := runLoad(s.addresses[1:2], s.setRequest)
	return []float64{l.percentile(99)}, err
}

func measureLimitedWrites(p program) ([]float64, error) {
	s, err := p.start(50, false)
	if err != nil {
		return nil, err
	}
	defer s.close()
	if err := s.limitCPU(200); err != nil {
		return nil, err
	}
	l, err := runLoad(s.addresses, s.setRequest)
	return []float64{l.perSecond()}, err
}

// setRequest cycles through 1,000 keys for each client.
func (s *servers) setRequest(client, number int) [][]string {
	return s.confirmed("SET", fmt.Sprint("key:", client, ":", number%1000), fmt.Sprint(number, value))
}

func measureRead(p program) ([]float64, error) {
	s, err := p.start(3, true)
	if err != nil {
		return nil, err
	}
	defer s.close()
	get := func(_, _ int) [][]string { return [][]string{{"GET", "greeting"}} }
	bytes, cpu := s.replicatedBytes(), s.cpuTime()
	busy, err := runLoad(slices.Repeat(s.addresses[1:2], 32), get)
	if err != nil {
		return nil, err
	}
	bytes, cpu = s.replicatedBytes()-bytes, s.cpuTime()-cpu
	address := s.addresses[1]
	if p.isValkey {
		link, err := s.openLink(address, 250*time.Microsecond)
		if err != nil {
			return nil, err
		}
		address = link.Address
	}
	single, err := runLoad([]string{address}, get)
	return []float64{bytes / busy.count(), cpu.Seconds() * 1e6 / busy.count(), single.percentile(50)}, err
}

func measureLargeHash(p program) ([]float64, error) {
	const pods, fields, fieldsPerCommand = 3, 100_000, 1000
	s, err := p.start(pods, true)
	if err != nil {
		return nil, err
	}
	defer s.close()
	for first := 0; first < fields; first += fieldsPerCommand {
		command := []string{"HSET", "hash"}
		for field := range fieldsPerCommand {
			command = append(command, fmt.Sprint("field:", first+field), value)
		}
		if _, err := s.do(1, s.confirmed(command...)...); err != nil {
			return nil, err
		}
	}
	time.Sleep(settling)
	before := s.replicatedBytes()
	l, err := runLoad(s.addresses[1:2], func(_, number int) [][]string {
		return s.confirmed("HSET", "hash", fmt.Sprint("field:", number%fields), fmt.Sprint(number, value))
	})
	// What is sent after a write's reply belongs to its cost too.
	time.Sleep(settling)
	return []float64{(s.replicatedBytes() - before) / l.count() / (pods - 1)}, err
}

// measureMessages times each message until the last of its subscribers has it.
func measureMessages(p program) ([]float64, error) {
	s, err := p.start(12, false)
	if err != nil {
		return nil, err
	}
	defer s.close()
	// The last client publishes, in a pod other than the primary.
	var clients []*stores.Client
	for _, address := range append(s.addresses, s.addresses[1]) {
		client, err := stores.Dial(address)
		if err != nil {
			return nil, err
		}
		defer client.Close()
		clients = append(clients, client)
	}
	subscribers, publisher := clients[:len(s.addresses)], clients[len(s.addresses)]
	for _, subscriber := range subscribers {
		_, failure := subscriber.Do([]string{"SUBSCRIBE", "news"})
		err = errors.Join(err, failure)
	}
	var l load
	for end := time.Now().Add(*duration); err == nil && time.Now().Before(end); {
		started := time.Now()
		err = publisher.Send([]string{"PUBLISH", "news", value})
		for _, subscriber := range subscribers {
			_, failure := subscriber.Receive()
			err = errors.Join(err, failure)
		}
		l.latencies = append(l.latencies, time.Since(started))
		_, failure := publisher.Receive()
		err = errors.Join(err, failure)
	}
	slices.Sort(l.latencies)
	return []float64{l.percentile(99)}, err
}

// measureRestarts replaces the oldest pod five times. Meanwhile, each of the others has a client that must not fail.
func measureRestarts(p program) ([]float64, error) {
	if p.isValkey {
		return nil, fmt.Errorf("%w: Valkey's clients would have to follow a failover", errSkipped)
	}
	s, err := p.start(5, false)
	if err != nil {
		return nil, err
	}
	defer s.close()
	var longest time.Duration
	for range s.addresses {
		pause, err := replaceOldestPod(s.group)
		if err != nil {
			return nil, err
		}
		longest = max(longest, pause)
	}
	return []float64{longest.Seconds() * 1000}, nil
}

func replaceOldestPod(group *stores.Group) (longest time.Duration, err error) {
	type result struct {
		latencies []time.Duration
		err       error
	}
	ctx, cancel := context.WithCancel(context.Background())
	oldest, others := group.Pods[0], group.Pods[1:]
	finished := make(chan result, len(others))
	for _, pod := range others {
		go func() {
			latencies, err := runClient(ctx, pod.Redis.String(), func(int) [][]string {
				// A moderate rate leaves CPU time for the pod that starts.
				time.Sleep(time.Millisecond)
				return [][]string{{"HINCRBY", "hash", "field", "1"}}
			})
			finished <- result{latencies, err}
		}()
	}
	time.Sleep(*duration / 10)
	if err = group.Remove(oldest); err == nil {
		_, err = group.Add(true)
	}
	time.Sleep(*duration / 5)
	cancel()
	for range others {
		client := <-finished
		longest, err = slices.Max(append(client.latencies, longest)), errors.Join(err, client.err)
	}
	return longest, err
}
