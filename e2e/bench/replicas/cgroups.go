package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// limitCPU gives each server a cgroup with a CPU limit, as a container runtime does.
func (s *servers) limitCPU(millicores int) error {
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return err
	}
	// Both versions have a period of 100 ms by default.
	parent, quotaFile := "", "cpu.cfs_quota_us"
	if match := regexp.MustCompile(`(?m)^\d+:cpu(?:,cpuacct)?:(.*)$`).FindSubmatch(own); match != nil {
		parent = "/sys/fs/cgroup/cpu" + string(match[1])
	} else if match := regexp.MustCompile(`(?m)^0::(.*)$`).FindSubmatch(own); match != nil {
		// In v2, a cgroup with processes cannot give controllers to its children, so the new ones are siblings.
		parent, quotaFile = "/sys/fs/cgroup"+filepath.Dir(string(match[1])), "cpu.max"
	} else {
		return fmt.Errorf("%w: this machine has no CPU cgroups", errSkipped)
	}
	for _, process := range s.processes {
		pid := fmt.Sprint(process.Command.Process.Pid)
		cgroup := filepath.Join(parent, "bench-replicas-"+pid)
		err := os.Mkdir(cgroup, 0o755)
		if err == nil {
			// This runs after the servers have stopped. An empty cgroup that remains does no harm.
			s.closers = append(s.closers, func() { _ = os.Remove(cgroup) })
			err = errors.Join(
				os.WriteFile(filepath.Join(cgroup, quotaFile), fmt.Append(nil, millicores*100), 0),
				os.WriteFile(filepath.Join(cgroup, "cgroup.procs"), []byte(pid), 0))
		}
		if err != nil {
			return fmt.Errorf("%w: cannot limit the CPU; run as root: %w", errSkipped, err)
		}
	}
	return nil
}
