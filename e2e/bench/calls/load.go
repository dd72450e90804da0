package main

import (
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const steadyInterval = time.Millisecond

// A caller sends one request and checks its response.
type caller func() error

// callSteadily starts one call per interval, whether or not earlier calls have finished. Latency includes the
// wait for a free caller, so a stalled proxy cannot hide its delay by slowing the load.
func callSteadily(callers []caller, duration time.Duration) error {
	for _, call := range callers {
		if err := call(); err != nil {
			return err
		}
	}
	timer, err := startTimer(steadyInterval)
	if err != nil {
		return err
	}
	remaining := uint64(duration / steadyInterval)
	starts := make(chan time.Time, remaining)
	go func() {
		defer close(starts)
		var expirations [8]byte
		for remaining > 0 {
			if _, err := timer.Read(expirations[:]); err != nil {
				exit(err)
			}
			for range min(binary.NativeEndian.Uint64(expirations[:]), remaining) {
				starts <- time.Now()
				remaining--
			}
		}
	}()
	measure(callers, func() (time.Time, bool) {
		start, ok := <-starts
		return start, ok
	})
	return nil
}

// startTimer returns a periodic timerfd. Go's own timers have a resolution of a millisecond in an idle
// process, which would send requests in bursts.
func startTimer(interval time.Duration) (*os.File, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK)
	if err != nil {
		return nil, err
	}
	period := unix.NsecToTimespec(interval.Nanoseconds())
	err = unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Interval: period, Value: period}, nil)
	return os.NewFile(uintptr(fd), "timer"), err
}

func callContinuously(callers []caller, duration time.Duration) {
	end := time.Now().Add(duration)
	measure(callers, func() (time.Time, bool) {
		now := time.Now()
		return now, now.Before(end)
	})
}

// measure runs the callers concurrently for as long as next returns a start time, and prints the results.
func measure(callers []caller, next func() (time.Time, bool)) {
	byCaller := make([][]time.Duration, len(callers))
	var group sync.WaitGroup
	for i, call := range callers {
		group.Go(func() {
			for start, ok := next(); ok; start, ok = next() {
				if err := call(); err != nil {
					exit(err)
				}
				byCaller[i] = append(byCaller[i], time.Since(start))
			}
		})
	}
	group.Wait()
	latencies := slices.Concat(byCaller...)
	slices.Sort(latencies)
	percentile := func(rank int) int64 { return latencies[(len(latencies)*rank+99)/100-1].Microseconds() }
	fmt.Println(len(latencies), percentile(50), percentile(99))
}
