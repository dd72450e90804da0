// Link is a slow network in front of MinIO. It delays every response, and all connections share one bandwidth limit.
//
// Port 9001 serves the benchmark's jar, and /counters returns and resets the body bytes, GETs and HEADs of objects.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// An idle link may catch up by this much, so that late timers do not lower its bandwidth.
const burst = 5 * time.Millisecond

var (
	origin    = flag.String("origin", "127.0.0.1:9002", "MinIO's address")
	latency   = flag.Duration("latency", 0, "delay of each response")
	bandwidth = flag.Float64("bandwidth", 1, "MB per second")
)

type link struct {
	transport          http.Transport
	bytes, gets, heads atomic.Int64
	mutex              sync.Mutex
	busyUntil          time.Time
}

func main() {
	flag.Parse()
	l := &link{transport: http.Transport{
		MaxIdleConnsPerHost: 64, DisableCompression: true, ResponseHeaderTimeout: time.Minute,
	}}
	http.HandleFunc("/counters", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, l.bytes.Swap(0), l.gets.Swap(0), l.heads.Swap(0))
	})
	http.Handle("/", http.FileServer(http.Dir("/jars")))
	go func() { log.Fatal(http.ListenAndServe(":9001", nil)) }()
	log.Fatal(http.ListenAndServe(":9000", l))
}

func (l *link) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	time.Sleep(*latency)
	request = request.Clone(request.Context())
	request.URL.Scheme, request.URL.Host = "http", *origin
	response, err := l.transport.RoundTrip(request)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer response.Body.Close()
	maps.Copy(w.Header(), response.Header)
	w.WriteHeader(response.StatusCode)
	switch {
	case !strings.HasSuffix(request.URL.Path, ".parquet"):
		io.Copy(w, response.Body)
	case request.Method == http.MethodHead:
		l.heads.Add(1)
	default:
		l.gets.Add(1)
		l.copyBody(w, response)
	}
}

func (l *link) copyBody(w io.Writer, response *http.Response) {
	buffer := make([]byte, 64<<10)
	for remaining := response.ContentLength; remaining > 0; {
		count, err := io.ReadFull(response.Body, buffer[:min(remaining, int64(len(buffer)))])
		remaining -= int64(count)
		time.Sleep(l.reserve(int64(count)))
		if err == nil {
			_, err = w.Write(buffer[:count])
		}
		if err != nil {
			// A distant origin keeps sending until it learns that the connection is closed.
			l.reserve(min(remaining, int64(latency.Seconds()**bandwidth*1e6)))
			return
		}
	}
}

// reserve counts the bytes, and returns the time until they have crossed the link.
func (l *link) reserve(count int64) time.Duration {
	l.bytes.Add(count)
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if earliest := time.Now().Add(-burst); l.busyUntil.Before(earliest) {
		l.busyUntil = earliest
	}
	l.busyUntil = l.busyUntil.Add(time.Duration(float64(count) / *bandwidth * float64(time.Microsecond)))
	return time.Until(l.busyUntil)
}
