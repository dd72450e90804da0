package main

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"sidecar.io/e2e/testkit/harness/stores"
)

// load is what clients have measured, each of which sends a request once its previous one is answered.
type load struct {
	// latencies is sorted.
	latencies []time.Duration
	elapsed   time.Duration
}

// runLoad runs one client for each address. It fails if any request does.
func runLoad(addresses []string, request func(client, number int) [][]string) (load, error) {
	ctx, cancel := context.WithTimeout(context.Background(), *duration)
	defer cancel()
	latencies := make([][]time.Duration, len(addresses))
	failures := make([]error, len(addresses))
	started := time.Now()
	var clients sync.WaitGroup
	for client, address := range addresses {
		clients.Go(func() {
			ownRequest := func(number int) [][]string { return request(client, number) }
			latencies[client], failures[client] = runClient(ctx, address, ownRequest)
		})
	}
	clients.Wait()
	l := load{slices.Concat(latencies...), time.Since(started)}
	slices.Sort(l.latencies)
	return l, errors.Join(failures...)
}

// runClient sends at least one request, and stops at the first error.
func runClient(ctx context.Context, address string, request func(number int) [][]string) ([]time.Duration, error) {
	client, err := stores.Dial(address)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	var latencies []time.Duration
	for err == nil && (ctx.Err() == nil || len(latencies) == 0) {
		commands := request(len(latencies))
		started := time.Now()
		_, err = client.Do(commands...)
		latencies = append(latencies, time.Since(started))
	}
	return latencies, err
}

func (l load) count() float64 { return float64(len(l.latencies)) }

func (l load) perSecond() float64 { return l.count() / l.elapsed.Seconds() }

// percentile is in milliseconds.
func (l load) percentile(percent int) float64 {
	if len(l.latencies) == 0 {
		return 0
	}
	return l.latencies[(len(l.latencies)-1)*percent/100].Seconds() * 1000
}
