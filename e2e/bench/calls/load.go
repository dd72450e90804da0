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

// A caller sends one request and checks its response.
type caller func() error

// callSteadily starts calls at a fixed rate, whether or not earlier ones have finished. Latency counts from when
// a call was due, so a proxy cannot hide a delay by stalling the callers or by keeping this process off the CPU.
func callSteadily(callers []caller, o options) error {
	interval := time.Second / time.Duration(o.rate)
	timer, due, err := startTimer(interval)
	if err != nil {
		return err
	}
	remaining := uint64(o.duration / interval)
	starts := make(chan time.Time, remaining)
	go func() {
		defer close(starts)
		var expirations [8]byte
		for remaining > 0 {
			if _, err := timer.Read(expirations[:]); err != nil {
				exit(err)
			}
			for range min(binary.NativeEndian.Uint64(expirations[:]), remaining) {
				due = due.Add(interval)
				starts <- due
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

// startTimer returns a periodic timerfd and its start. Go's own timers have a resolution of a millisecond in an
// idle process, which would send requests in bursts.
func startTimer(interval time.Duration) (*os.File, time.Time, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK)
	if err != nil {
		return nil, time.Time{}, err
	}
	period := unix.NsecToTimespec(interval.Nanoseconds())
	start := time.Now()
	err = unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Interval: period, Value: period}, nil)
	return os.NewFile(uintptr(fd), "timer"), start, err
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
