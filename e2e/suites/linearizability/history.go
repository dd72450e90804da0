package main

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"sidecar.io/e2e/testkit/harness/stores"
)

type outcome int

const (
	answered outcome = iota
	// refused operations have not run.
	refused
	// unknown operations have run at most once, at any time after their call.
	unknown
)

// operation is a request with its result. Its times count from the start of the history.
type operation struct {
	request
	client int
	pod    int
	// watch is the WATCH of a watchedTransaction.
	watch    *operation
	called   time.Duration
	returned time.Duration
	outcome  outcome
	reply    any
}

// disturbance is the time in which a fault allows errors, and stale reads in one pod.
type disturbance struct {
	pod        int
	start, end time.Duration
	// transit is the further time for which a key's TTL can be on its way to that pod.
	transit time.Duration
}

type history struct {
	name    string
	started time.Time
	// transit is the time by which a pod may be early or late for a deadline.
	transit      time.Duration
	disturbances []disturbance
	events       []string
	logs         string

	mutex      sync.Mutex
	operations []*operation
}

func (h *history) now() time.Duration { return time.Since(h.started) }

func (h *history) add(operations ...*operation) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.operations = append(h.operations, operations...)
}

func (h *history) note(format string, arguments ...any) {
	h.events = append(h.events, fmt.Sprintf("  %8.1f ms: ", milliseconds(h.now()))+fmt.Sprintf(format, arguments...))
}

func (d disturbance) overlaps(start, end time.Duration) bool { return start <= d.end && end >= d.start }

func (h *history) isDisturbed(start, end time.Duration) bool {
	for _, d := range h.disturbances {
		if d.overlaps(start, end) {
			return true
		}
	}
	return false
}

func (h *history) summary() string {
	counts := map[outcome]int{}
	var longest time.Duration
	for _, o := range h.operations {
		counts[o.outcome]++
		if !slices.ContainsFunc(h.disturbances, func(d disturbance) bool { return d.pod == o.pod }) {
			longest = max(longest, o.returned-o.called)
		}
	}
	return fmt.Sprintf("%s: %d answered, %d refused, %d unknown, slowest in a healthy pod %.0f ms",
		h.name, counts[answered], counts[refused], counts[unknown], milliseconds(longest))
}

func (o *operation) String() string {
	var commands []string
	for _, command := range o.commands {
		commands = append(commands, strings.Join(command, " "))
	}
	return fmt.Sprintf("%8.1f to %8.1f ms, pod %d, client %d: %s%s -> %s%s", milliseconds(o.called),
		milliseconds(o.returned), o.pod, o.client, o.form, strings.Join(commands, "; "),
		[]string{"", "refused: ", "unknown: "}[o.outcome], describe(o.reply))
}

func describe(reply any) string {
	switch reply := reply.(type) {
	case []any:
		var items []string
		for _, item := range reply {
			items = append(items, describe(item))
		}
		return "[" + strings.Join(items, ", ") + "]"
	case string:
		return fmt.Sprintf("%.40q", reply)
	case stores.ErrorReply:
		return "-" + strings.TrimSuffix(string(reply), " Operation against a key holding the wrong kind of value")
	}
	return fmt.Sprint(reply)
}

func milliseconds(duration time.Duration) float64 { return duration.Seconds() * 1000 }
