package main

import (
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const unevenBackends = 5

// serveUneven runs backends that take 10 ms, on one port of 127.0.0.1 to 127.0.0.5. The path selects their fault.
func serveUneven(o options) error {
	failed := make(chan error)
	for index := range unevenBackends {
		listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.%d:%s", index+1, o.address))
		if err != nil {
			return err
		}
		go func() { failed <- http.Serve(listener, unevenHandler(index)) }()
	}
	fmt.Println("ready")
	return <-failed
}

func unevenHandler(index int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Backend", strconv.Itoa(index))
		delay := 10 * time.Millisecond
		switch r.URL.Path {
		case "/slow":
			if index == 0 {
				delay = 100 * time.Millisecond
			}
		case "/stalls":
			if rand.Float64() < 0.02 {
				delay += 500 * time.Millisecond
			}
		case "/pauses":
			phase := (time.Duration(time.Now().UnixNano()) + time.Duration(index)*time.Second) % (5 * time.Second)
			delay += max(0, 300*time.Millisecond-phase)
		case "/throttling":
			if index == 0 {
				w.WriteHeader(http.StatusTooManyRequests)
				return
			}
		}
		time.Sleep(delay)
	}
}

// runPoisson sends GETs at random times, whether or not earlier ones have finished. Each goes to a random one of the
// comma-separated URLs. Only a 429 is a failure that does not end the program.
func runPoisson(o options) error {
	urls := strings.Split(o.address, ",")
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 256}}
	var (
		lock      sync.Mutex
		group     sync.WaitGroup
		latencies []time.Duration
		answers   [unevenBackends]float64
		rejected  float64
	)
	end := time.Now().Add(o.duration)
	for due := time.Now(); due.Before(end); due = due.Add(time.Duration(rand.ExpFloat64() * 1e9 / float64(o.rate))) {
		time.Sleep(time.Until(due))
		start := due
		group.Go(func() {
			status, backend, err := askBackend(client, urls[rand.IntN(len(urls))])
			if err != nil {
				exit(err)
			}
			lock.Lock()
			defer lock.Unlock()
			latencies = append(latencies, time.Since(start))
			answers[backend]++
			if status == http.StatusTooManyRequests {
				rejected++
			}
		})
	}
	group.Wait()
	slices.Sort(latencies)
	count := float64(len(latencies))
	equal := count / unevenBackends
	skew := math.Max(slices.Max(answers[:])-equal, equal-slices.Min(answers[:])) / equal
	fmt.Println(latencies[len(latencies)*99/100].Seconds()*1000, 100*rejected/count, 100*skew)
	return nil
}

func askBackend(client *http.Client, url string) (status, backend int, err error) {
	response, err := client.Get(url)
	if err != nil {
		return 0, 0, err
	}
	defer response.Body.Close()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return 0, 0, err
	}
	if response.StatusCode != http.StatusOK && response.StatusCode != http.StatusTooManyRequests {
		return 0, 0, fmt.Errorf("%s answered %s", url, response.Status)
	}
	backend, err = strconv.Atoi(response.Header.Get("Backend"))
	return response.StatusCode, backend, err
}
