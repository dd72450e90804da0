package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A cgroup is a memory cgroup without swap.
type cgroup struct {
	directory string
	version1  bool
}

// A usage is the memory that a cgroup is charged, without the page cache, which the kernel can reclaim.
type usage struct{ anon, sock, kernel int64 }

func newCgroup(name string, limit int64) (*cgroup, error) {
	memberships, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, err
	}
	name = fmt.Sprintf("slow-peers-%d-%s", os.Getpid(), name)
	c := &cgroup{}
	if own := regexp.MustCompile(`:memory:(.*)`).FindSubmatch(memberships); own != nil {
		c = &cgroup{directory: filepath.Join("/sys/fs/cgroup/memory", string(own[1]), name), version1: true}
	} else if own := regexp.MustCompile(`0::(.*)`).FindSubmatch(memberships); own != nil {
		// In version 2, a cgroup with processes cannot give controllers to its children.
		c.directory = filepath.Join("/sys/fs/cgroup", filepath.Dir(string(own[1])), name)
	}
	if err := os.Mkdir(c.directory, 0o755); err != nil {
		return nil, fmt.Errorf("creating a memory cgroup: %w", err)
	}
	if err := c.setLimit(limit); err != nil {
		return nil, errors.Join(err, os.Remove(c.directory))
	}
	return c, nil
}

func (c *cgroup) setLimit(limit int64) error {
	if c.version1 {
		// Version 1 counts sockets separately, and only once they have a limit.
		return errors.Join(c.write("limit_in_bytes", limit), c.write("swappiness", 0), c.write("kmem.tcp.limit_in_bytes", 1<<40))
	}
	if c.read("swap.max") == "" {
		return c.write("max", limit)
	}
	return errors.Join(c.write("max", limit), c.write("swap.max", 0))
}

func (c *cgroup) usage() usage {
	stat := c.read("stat")
	if c.version1 {
		return usage{field(stat, "rss"), number(c.read("kmem.tcp.usage_in_bytes")), number(c.read("kmem.usage_in_bytes"))}
	}
	return usage{field(stat, "anon"), field(stat, "sock"), field(stat, "kernel")}
}

func (c *cgroup) hadOOMKill() bool {
	if c.version1 {
		return field(c.read("oom_control"), "oom_kill") > 0
	}
	return field(c.read("events"), "oom_kill") > 0
}

// read returns an empty string if the kernel lacks the file.
func (c *cgroup) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(c.directory, "memory."+name))
	return string(text)
}

func (c *cgroup) write(name string, value int64) error {
	return os.WriteFile(filepath.Join(c.directory, "memory."+name), fmt.Append(nil, value), 0)
}

func field(text, name string) int64 {
	words := strings.Fields(text)
	if index := slices.Index(words, name); index >= 0 {
		return number(words[index+1])
	}
	return 0
}

func number(text string) int64 {
	value, _ := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	return value
}

func (u usage) total() int64 { return u.anon + u.sock + u.kernel }

func (u usage) String() string {
	return fmt.Sprintf("%3d MiB (anon %d, sock %d, kernel %d)", u.total()/mib, u.anon/mib, u.sock/mib, u.kernel/mib)
}
