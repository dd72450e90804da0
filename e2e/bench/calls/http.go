package main

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const largeSize = 64 << 20

var smallBody = bytes.Repeat([]byte("x"), 1024)

func serveHTTP(listener net.Listener) error {
	burst := barrier{released: make(chan struct{})}
	http.HandleFunc("/small", func(w http.ResponseWriter, _ *http.Request) { w.Write(smallBody) })
	http.HandleFunc("/burst/{size}", func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.PathValue("size"))
		select {
		case <-burst.arrive(size):
			w.Write(smallBody)
		case <-r.Context().Done():
		}
	})
	http.HandleFunc("/large", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(largeSize))
		for range largeSize / len(bulkBuffer) {
			w.Write(bulkBuffer)
		}
	})
	handleTransfers()
	handleObjects()
	return http.Serve(listener, nil)
}

// serveHTTP2 serves the handlers of serveHTTP, with windows that are larger than TCP's.
func serveHTTP2(listener net.Listener) error {
	server := http.Server{
		Protocols: new(http.Protocols),
		HTTP2:     &http.HTTP2Config{MaxReceiveBufferPerConnection: 16 << 20, MaxReceiveBufferPerStream: 16 << 20},
	}
	server.Protocols.SetUnencryptedHTTP2(true)
	return server.Serve(listener)
}

// A barrier makes all requests of a burst concurrent, however slow the machine is.
type barrier struct {
	mutex    sync.Mutex
	waiting  int
	released chan struct{}
}

func (b *barrier) arrive(size int) <-chan struct{} {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	released := b.released
	if b.waiting++; b.waiting >= size {
		close(released)
		b.waiting, b.released = 0, make(chan struct{})
	}
	return released
}

func runHTTP(o options) error {
	return callSteadily(onOpenConnections(o, getSmall("/small")), o)
}

func runWithHeaders(o options) error {
	token := "Authorization: Bearer " + base64.RawURLEncoding.EncodeToString(randomBytes(600))
	send := func(connection net.Conn, reader *bufio.Reader) error {
		trace := fmt.Sprintf("Traceparent: 00-%x-%x-01", randomBytes(16), randomBytes(8))
		id := fmt.Sprintf("X-Request-Id: %x", randomBytes(16))
		return getSmall("/small", "User-Agent: calls/1.0", "Accept: application/json", token, trace, id)(connection, reader)
	}
	return callSteadily(onOpenConnections(o, send), o)
}

func randomBytes(size int) []byte {
	random := make([]byte, size)
	rand.Read(random)
	return random
}

func runSaturated(o options) error {
	callContinuously(onOpenConnections(o, getSmall("/small")), o.duration)
	return nil
}

func runBurst(o options) error {
	var started atomic.Int64
	start := time.Now()
	measure(onNewConnections(o, getSmall(fmt.Sprint("/burst/", o.count))), func() (time.Time, bool) {
		return start, started.Add(1) <= int64(o.count)
	})
	return nil
}

func runLargeGets(o options) error {
	connection, err := net.Dial("tcp", o.address)
	if err != nil {
		return err
	}
	reader := bufio.NewReader(connection)
	if err := getSmall("/small")(connection, reader); err != nil {
		return err
	}
	start := time.Now()
	var first time.Duration
	for range o.count {
		body, err := get(connection, reader, "/large")
		if err != nil {
			return err
		}
		if size, err := discard(body); err != io.EOF || size != largeSize {
			return fmt.Errorf("received %d of %d bytes: %w", size, largeSize, err)
		}
		if first == 0 {
			first = time.Since(start)
		}
	}
	fmt.Println(o.count*largeSize, time.Since(start).Microseconds(), first.Microseconds())
	return nil
}

func getSmall(path string, headers ...string) exchange {
	return func(connection net.Conn, reader *bufio.Reader) error {
		body, err := get(connection, reader, path, headers...)
		if err != nil {
			return err
		}
		content, err := io.ReadAll(body)
		if err == nil && !slices.Equal(content, smallBody) {
			return fmt.Errorf("unexpected body of %d bytes", len(content))
		}
		return err
	}
}

func get(connection net.Conn, reader *bufio.Reader, path string, headers ...string) (io.Reader, error) {
	lines := append([]string{"GET " + path + " HTTP/1.1", "Host: app"}, headers...)
	if _, err := io.WriteString(connection, strings.Join(lines, "\r\n")+"\r\n\r\n"); err != nil {
		return nil, err
	}
	response, err := http.ReadResponse(reader, nil)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(io.LimitReader(response.Body, 200))
		return nil, fmt.Errorf("unexpected response: %s: %s", response.Status, reason)
	}
	return response.Body, nil
}
