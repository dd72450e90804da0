package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	replySize = 512 << 10
	// endlessSize is declared as a length, so that the sidecar treats the body like a large object.
	endlessSize = 1 << 40
	// besideConnections is enough that a call does not have to wait for a free connection.
	besideConnections = 32
	// linkFillTime is how long downloads run before the calls beside them start.
	linkFillTime = 500 * time.Millisecond
)

func handleTransfers() {
	http.HandleFunc("/reply", sendBody(replySize))
	http.HandleFunc("/endless", sendBody(endlessSize))
	// An upload's result has its own request, because a proxy need not deliver a response to an unfinished one.
	results := make(chan func(http.ResponseWriter), 1)
	http.HandleFunc("/push/{duration}", func(_ http.ResponseWriter, r *http.Request) {
		duration, _ := time.ParseDuration(r.PathValue("duration"))
		rates, err := measureRates(r.Body, duration)
		results <- func(w http.ResponseWriter) {
			if err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
			fmt.Fprintln(w, rates)
		}
		io.Copy(io.Discard, r.Body)
	})
	http.HandleFunc("/pushed", func(w http.ResponseWriter, _ *http.Request) { (<-results)(w) })
}

func sendBody(size int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(size))
		for range size / len(bulkBuffer) {
			if _, err := w.Write(bulkBuffer); err != nil {
				return
			}
		}
	}
}

func runReplies(o options) error {
	return measureOnWarmConnections(o, func(connection net.Conn, reader *bufio.Reader) error {
		body, err := get(connection, reader, "/reply")
		if err != nil {
			return err
		}
		if size, err := discard(body); err != io.EOF || size != replySize {
			return fmt.Errorf("received %d of %d bytes: %w", size, replySize, err)
		}
		return nil
	})
}

// measureOnWarmConnections times exchanges in turn, each on a new connection from openWarm.
func measureOnWarmConnections(o options, send exchange) error {
	var connection net.Conn
	var reader *bufio.Reader
	call := func() error {
		defer connection.Close()
		return send(connection, reader)
	}
	measure([]caller{call}, func() (time.Time, bool) {
		if o.count--; o.count < 0 {
			return time.Time{}, false
		}
		connection, reader = openWarm(o.address)
		return time.Now(), true
	})
	return nil
}

func holdPaused(o options) error {
	bodies := make([]io.Reader, o.count)
	var group sync.WaitGroup
	for i := range bodies {
		group.Go(func() { bodies[i] = openBody(o.address, "/endless") })
	}
	group.Wait()
	return hold(bodies)
}

func runBesideDownloads(o options) error {
	callers := onOpenConnections(options{address: o.address, count: besideConnections}, getSmall("/small"))
	var received atomic.Int64
	for range o.count {
		body := openBody(o.address, "/endless")
		go func() { exit(countBytes(body, &received)) }()
	}
	time.Sleep(linkFillTime)
	received.Store(0)
	start := time.Now()
	if err := callSteadily(callers, o); err != nil {
		return err
	}
	fmt.Println(megabytesPerSecond(received.Load(), start))
	return nil
}

func runPull(o options) error {
	rates, err := measureRates(openBody(o.address, "/endless"), o.duration)
	if err == nil {
		fmt.Println(rates)
	}
	return err
}

func runPush(o options) error {
	connection, _ := openWarm(o.address)
	go func() {
		_, err := fmt.Fprintf(connection, "PUT /push/%s HTTP/1.1\r\nHost: app\r\nContent-Length: %d\r\n\r\n", o.duration, endlessSize)
		for err == nil {
			_, err = connection.Write(bulkBuffer)
		}
		exit(err)
	}()
	// A second request during the upload could change the upload's share of a window.
	time.Sleep(o.duration)
	_, err := io.Copy(os.Stdout, openBody(o.address, "/pushed"))
	return err
}

// openWarm returns a connection that has completed one request, so that every hop behind it is connected.
func openWarm(address string) (net.Conn, *bufio.Reader) {
	connection, err := net.Dial("tcp", address)
	if err != nil {
		exit(err)
	}
	reader := bufio.NewReader(connection)
	if err := getSmall("/small")(connection, reader); err != nil {
		exit(err)
	}
	return connection, reader
}

// openBody sends a GET on a new connection.
func openBody(address, path string) io.Reader {
	connection, err := net.Dial("tcp", address)
	if err != nil {
		exit(err)
	}
	body, err := get(connection, bufio.NewReader(connection), path)
	if err != nil {
		exit(err)
	}
	return body
}

// measureRates reads for the duration, and formats the MB/s of all of it and of its second half.
func measureRates(body io.Reader, duration time.Duration) (string, error) {
	buffer := make([]byte, len(bulkBuffer))
	var sizes [2]int64
	var starts [2]time.Time
	for half := range sizes {
		for starts[half] = time.Now(); time.Since(starts[half]) < duration/2; {
			length, err := body.Read(buffer)
			if err != nil {
				return "", err
			}
			sizes[half] += int64(length)
		}
	}
	return fmt.Sprint(megabytesPerSecond(sizes[0]+sizes[1], starts[0]), megabytesPerSecond(sizes[1], starts[1])), nil
}

// countBytes reads until the first error.
func countBytes(body io.Reader, total *atomic.Int64) error {
	buffer := make([]byte, len(bulkBuffer))
	for {
		length, err := body.Read(buffer)
		if err != nil {
			return err
		}
		total.Add(int64(length))
	}
}

func megabytesPerSecond(size int64, start time.Time) float64 {
	return float64(size) / float64(time.Since(start).Microseconds())
}
