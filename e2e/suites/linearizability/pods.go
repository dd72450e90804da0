package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"sidecar.io/e2e/testkit/harness/stores"
)

const (
	// podDatabase is emptied before each history. Other clients of the pods must not use it.
	podDatabase = 2
	podHistory  = 4 * time.Second
	// The pods share their CPUs with a whole cluster.
	podPause   = 60 * time.Millisecond
	podTransit = time.Second
	noPod      = -1
)

// watchPods checks histories of running pods until it is stopped. Someone else injects the faults, and so has to judge
// the lines that it prints: `history START END VERDICT DETAIL`, in Unix seconds.
func watchPods(ctx context.Context, o options) error {
	var endpoints []endpoint
	for index, namespace := range o.namespaces {
		endpoints = append(endpoints, endpoint{pod: index, redis: o.address, namespace: namespace})
	}
	for seed := o.seed; ctx.Err() == nil; seed++ {
		start := time.Now()
		h, err := recordPods(o, endpoints, seed)
		end := time.Now()
		verdict := "failed"
		if err == nil {
			verdict, err = judge(h)
		}
		fmt.Printf("history %d %d %s seed %d, %s\n", start.Unix(), end.Unix(), verdict, seed, h.summary())
		if err != nil {
			fmt.Println(err)
			time.Sleep(time.Second)
		}
	}
	return emptyDatabase(endpoints[0])
}

func recordPods(o options, endpoints []endpoint, seed uint64) (*history, error) {
	h := &history{name: "pods", transit: podTransit}
	err := emptyDatabase(endpoints[0])
	if err != nil {
		return h, err
	}
	w := newWorkload(seed, slices.Concat(o.omitted, []string{"HTTP", "FLUSHALL"}))
	w.database, w.maxPause = podDatabase, podPause
	return h, runApplications(h, w, endpoints, podHistory)
}

// judge returns `ok`, `undecided`, `disturbed` if the failure of another pod would explain the history, or `wrong`.
func judge(h *history) (string, error) {
	err := check(h)
	verdict := "ok"
	if err != nil && !errors.Is(err, errUndecided) {
		h.disturbances = []disturbance{{pod: noPod, end: h.now()}}
		verdict = "disturbed"
		if tolerant := check(h); tolerant != nil {
			verdict, err = "wrong", tolerant
		}
	}
	if errors.Is(err, errUndecided) {
		verdict = "undecided"
	}
	return verdict, err
}

func emptyDatabase(at endpoint) error {
	connection, err := at.dial()
	if err != nil {
		return err
	}
	defer connection.Close()
	_, err = connection.Do([]string{"SELECT", strconv.Itoa(podDatabase)}, []string{"FLUSHDB"})
	return err
}

func (at endpoint) dial() (connection *stores.Client, err error) {
	if at.namespace == "" {
		return stores.Dial(at.redis)
	}
	namespace, err := os.Open(at.namespace)
	if err != nil {
		return nil, err
	}
	defer namespace.Close()
	done := make(chan struct{})
	go func() {
		defer close(done)
		// The thread stays locked, so that it ends with this goroutine.
		runtime.LockOSThread()
		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err == nil {
			connection, err = stores.Dial(at.redis)
		}
	}()
	<-done
	return connection, err
}
