package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"sidecar.io/e2e/testkit/harness"
	"sidecar.io/e2e/testkit/harness/stores"
)

// settling lets new stores connect to all their peers.
const settling = 3 * time.Second

type program struct {
	name     string
	path     string
	isValkey bool
}

// servers is a group of stores, or a Valkey with its replicas.
type servers struct {
	// addresses has the address to which the clients of each pod connect.
	addresses []string
	processes []*harness.Process
	// confirmation follows each write, so that the reply waits for the replicas.
	confirmation [][]string
	links        []*stores.Link
	group        *stores.Group
	closers      []func()
}

// start runs `size` servers. If `countsBytes` is true, they replicate through links.
func (p program) start(size int, countsBytes bool) (*servers, error) {
	s := &servers{}
	start := s.startStores
	if p.isValkey {
		start = s.startValkeys
	}
	err := start(p.path, size, countsBytes)
	if err == nil {
		// The first write makes the first store the primary, as the first Valkey is.
		_, err = s.do(0, s.confirmed("SET", "greeting", value)...)
	}
	if err != nil {
		s.close()
		return nil, err
	}
	time.Sleep(settling)
	return s, nil
}

func (s *servers) startStores(sidecar string, size int, countsBytes bool) (err error) {
	var delay func(from, to *stores.Pod) time.Duration
	if countsBytes {
		delay = func(_, _ *stores.Pod) time.Duration { return 0 }
	}
	if s.group, err = stores.StartGroup(sidecar, size, delay); err != nil {
		return err
	}
	s.closers = append(s.closers, s.group.Close)
	for _, pod := range s.group.Pods {
		s.addresses, s.processes = append(s.addresses, pod.Redis.String()), append(s.processes, pod.Process)
		for _, link := range pod.Links {
			s.links = append(s.links, link)
		}
	}
	return nil
}

func (s *servers) startValkeys(valkey string, size int, countsBytes bool) error {
	primary := ""
	for index := range size {
		server, err := stores.StartValkey(valkey, primary)
		if err != nil {
			return err
		}
		s.closers, s.processes = append(s.closers, server.Close), append(s.processes, server.Process)
		if index > 0 {
			continue
		}
		primary, s.addresses = server.Address, slices.Repeat([]string{server.Address}, size)
		if countsBytes {
			link, err := s.openLink(primary, 0)
			if err != nil {
				return err
			}
			primary, s.links = link.Address, append(s.links, link)
		}
	}
	s.confirmation = [][]string{{"WAIT", fmt.Sprint(size - 1), "0"}}
	return nil
}

func (s *servers) openLink(target string, delay time.Duration) (*stores.Link, error) {
	link := stores.NewLink(target, func() time.Duration { return delay })
	s.closers = append(s.closers, link.Close)
	return link, link.Open()
}

func (s *servers) close() {
	for _, closer := range s.closers {
		closer()
	}
}

func (s *servers) confirmed(command ...string) [][]string {
	return append([][]string{command}, s.confirmation...)
}

// do sends a pipeline on a new connection of one pod.
func (s *servers) do(pod int, commands ...[]string) (any, error) {
	client, err := stores.Dial(s.addresses[pod])
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.Do(commands...)
}

func (s *servers) replicatedBytes() (total float64) {
	for _, link := range s.links {
		total += float64(link.Bytes.Load())
	}
	return total
}

func (s *servers) cpuTime() (total time.Duration) {
	for _, process := range s.processes {
		// The pattern is valid, and a thread that has exited has no file.
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", process.Command.Process.Pid))
		for _, file := range files {
			content, _ := os.ReadFile(file)
			running, _, _ := strings.Cut(string(content), " ")
			nanoseconds, _ := strconv.ParseInt(running, 10, 64)
			total += time.Duration(nanoseconds)
		}
	}
	return total
}
