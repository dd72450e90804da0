package origin

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

// Exchange is a request and the progress of its response.
type Exchange struct {
	Method, Path, KeyID string
	Query               url.Values
	Header              http.Header
	Answer              *Answer
	Began               time.Time
	// Sent counts the bytes of the body, from just before they are written.
	Sent atomic.Int64
	// Cut is set just before the origin breaks the response off.
	Cut atomic.Bool
}

func (e *Exchange) String() string {
	words := []string{e.Method, e.Path, "key=" + e.KeyID}
	for _, name := range []string{"partNumber", "versionId"} {
		if e.Query.Has(name) {
			words = append(words, name+"="+e.Query.Get(name))
		}
	}
	for _, name := range []string{"Range", "If-Match", "If-None-Match", "If-Range", "X-Amz-Te", "X-Amz-Checksum-Mode"} {
		if value := e.Header.Get(name); value != "" {
			words = append(words, strings.ToLower(name)+"="+value)
		}
	}
	return strings.TrimSpace(fmt.Sprintf("%s: %d %s", strings.Join(words, " "), e.Answer.Status, e.Answer.Error.Code))
}

// Counters describes the traffic of a bucket.
type Counters struct {
	Requests int64            `json:"requests"`
	Methods  map[string]int64 `json:"methods"`
	Statuses map[int]int64    `json:"statuses"`
	// BodyBytes counts the bytes of objects that were sent.
	BodyBytes int64 `json:"bodyBytes"`
}

// Counters returns the counters of each bucket that has had a request.
func (o *Origin) Counters() map[string]Counters {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	snapshot := map[string]Counters{}
	for name, c := range o.counters {
		snapshot[name] = Counters{c.Requests, maps.Clone(c.Methods), maps.Clone(c.Statuses), c.BodyBytes}
	}
	return snapshot
}

func (o *Origin) resetCounters() {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	clear(o.counters)
}

func (o *Origin) count(c *call, update func(*Counters)) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if o.counters[c.bucketName] == nil {
		o.counters[c.bucketName] = &Counters{Methods: map[string]int64{}, Statuses: map[int]int64{}}
	}
	update(o.counters[c.bucketName])
}

// begin records an exchange, and returns it with a function to call at its end.
func (o *Origin) begin(c *call, answer *Answer) (*Exchange, func()) {
	exchange := &Exchange{Method: c.Method, Path: c.path(), KeyID: c.signature.keyID, Query: c.URL.Query(), Header: c.Header, Answer: answer, Began: time.Now()}
	o.count(c, func(counters *Counters) {
		counters.Requests++
		counters.Methods[c.Method]++
		counters.Statuses[answer.Status]++
	})
	if o.config.Observe != nil {
		o.config.Observe(exchange)
	}
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.sending[exchange] = c.connection()
	return exchange, func() {
		if o.config.Finish != nil {
			o.config.Finish(exchange)
		}
		o.mutex.Lock()
		defer o.mutex.Unlock()
		delete(o.sending, exchange)
	}
}
