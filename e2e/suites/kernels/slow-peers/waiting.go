package main

import (
	"context"
	"time"
)

const pollInterval = 200 * time.Millisecond

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}

// retry repeats attempt until it succeeds, or else returns its last error.
func retry(ctx context.Context, timeout time.Duration, attempt func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		if err := attempt(); err == nil || time.Now().After(deadline) || !sleep(ctx, pollInterval) {
			return err
		}
	}
}
