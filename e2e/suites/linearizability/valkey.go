package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"sidecar.io/e2e/testkit/harness/stores"
)

// recordValkey runs the clients on one Valkey, whose histories the model must accept.
func recordValkey(o options, seed uint64) (*history, error) { return recordServers(o, seed, false) }

// checkStaleReadsAreRejected fails if the check accepts reads from a replica that is 10 ms behind.
func checkStaleReadsAreRejected(o options) error {
	h, err := recordServers(o, o.seed, true)
	if err != nil {
		return err
	}
	if err := check(h); !errors.Is(err, errNoOrder) {
		return fmt.Errorf("the check should reject the stale reads of a replica, but its result is: %v", err)
	}
	return nil
}

func recordServers(o options, seed uint64, readsFromReplica bool) (*history, error) {
	// Valkey rounds its clock to milliseconds, and reads it once for several commands.
	h := &history{name: "Valkey", transit: 3 * time.Millisecond}
	server, err := stores.StartValkey(o.valkey, "")
	if err != nil {
		return h, err
	}
	defer server.Close()
	link := stores.NewLink(server.Address, func() time.Duration { return maxDistance })
	if err := link.Open(); err != nil {
		return h, err
	}
	defer link.Close()
	endpoints := []endpoint{{pod: 0, redis: server.Address}, {pod: 1, redis: server.Address}, {pod: 2, redis: link.Address}}
	if readsFromReplica {
		replica, err := stores.StartValkey(o.valkey, link.Address)
		if err != nil {
			return h, err
		}
		defer replica.Close()
		endpoints = append(endpoints, endpoint{pod: 3, redis: replica.Address, onlyReads: true})
	}
	w := newWorkload(seed, slices.Concat(o.omitted, []string{"HTTP"}))
	return h, runApplications(h, w, endpoints, 2*time.Second)
}
