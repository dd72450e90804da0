package origin

import (
	"crypto/md5"
	"crypto/rand"
	"net/http"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/content"
)

// maxWrite limits the bytes between two checks for faults.
const maxWrite = 64 << 10

// maxCatchUp is how much of a late wake-up a paced response makes up for, so that a busy machine keeps the rate.
const maxCatchUp = 20 * time.Millisecond

// Pace slows responses down.
type Pace struct {
	// Prefix selects requests by the start of /BUCKET/KEY.
	Prefix  string   `json:"prefix"`
	Latency Duration `json:"latency"`
	// Rate limits each connection, in bytes per second. Zero is unlimited.
	Rate int64 `json:"rate"`
}

// SetPace replaces the pace, for responses that have not begun.
func (o *Origin) SetPace(pace Pace) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.pace = pace
}

func (o *Origin) paceOf(c *call) Pace {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if strings.HasPrefix(c.path(), o.pace.Prefix) {
		return o.pace
	}
	return Pace{}
}

func (o *Origin) send(w http.ResponseWriter, c *call, answer *Answer) {
	exchange, end := o.begin(c, answer)
	defer end()
	pace := o.paceOf(c)
	c.sleep(time.Duration(pace.Latency))
	o.writeHeader(w, answer)
	switch {
	case c.Method == http.MethodHead:
	case c.Method != http.MethodGet || c.key == "" || answer.Status >= http.StatusMultipleChoices:
		content.Copy(w, answer.Body)
	case !o.sendObject(w, c, exchange, pace.Rate):
		// This closes the connection without completing the body.
		panic(http.ErrAbortHandler)
	}
}

func (o *Origin) writeHeader(w http.ResponseWriter, answer *Answer) {
	header := w.Header()
	for name, values := range answer.Header {
		// These are S3's spellings. boto3 keeps the case of metadata names.
		if name == "Etag" {
			name = "ETag"
		} else if strings.HasPrefix(name, "X-") {
			name = strings.ToLower(name)
		}
		header[name] = values
	}
	header["x-amz-request-id"] = []string{rand.Text()}
	header.Set("Date", o.Now().Format(http.TimeFormat))
	header.Set("Server", "AmazonS3")
	w.WriteHeader(answer.Status)
}

// sendObject writes the body of a successful GET, and reports whether all of it was written.
func (o *Origin) sendObject(w http.ResponseWriter, c *call, exchange *Exchange, rate int64) bool {
	answer, controller, sum := exchange.Answer, http.NewResponseController(w), md5.New()
	defer controller.SetWriteDeadline(time.Time{})
	// Without this, net/http would add a length to a short body.
	if answer.Header.Get("Content-Length") == "" {
		controller.Flush()
	}
	due := time.Now()
	for sent := int64(0); sent < answer.Body.Size(); sent = exchange.Sent.Load() {
		chunk := answer.Body.At(sent)
		faults, length := o.faultsAt(c, answer.Offset+sent, min(int64(len(chunk)), maxWrite))
		for _, fault := range faults {
			controller.Flush()
			exchange.Cut.Store(fault.Action == Reset || fault.Action == Close)
			if !o.inflict(fault, c) {
				return false
			}
		}
		if o.config.UnreadTimeout > 0 {
			controller.SetWriteDeadline(time.Now().Add(o.config.UnreadTimeout))
		}
		exchange.Sent.Add(length)
		o.count(c, func(counters *Counters) { counters.BodyBytes += length })
		if _, err := w.Write(chunk[:length]); err != nil {
			return false
		}
		if answer.appendsMD5() {
			sum.Write(chunk[:length])
		}
		if rate > 0 && sent+length < answer.Body.Size() {
			if earliest := time.Now().Add(-maxCatchUp); due.Before(earliest) {
				due = earliest
			}
			due = due.Add(time.Duration(length * int64(time.Second) / rate))
			c.sleep(time.Until(due))
		}
	}
	if answer.appendsMD5() {
		w.Write(sum.Sum(nil))
	}
	return controller.Flush() == nil
}

// sleep waits, and reports whether the client is still there.
func (c *call) sleep(duration time.Duration) bool {
	if duration > 0 {
		select {
		case <-time.After(duration):
		case <-c.Context().Done():
		}
	}
	return c.Context().Err() == nil
}
