package compare

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"sidecar.io/e2e/suites/s3-reads/scenario"
)

// maxRetries is that of the AWS SDK for Java. Go's SDK makes 2, and boto3 4.
const maxRetries = 3

var errNoProgress = errors.New("no byte has arrived for too long")

// reading is a read in progress.
type reading struct {
	Outcome
	trial   *trial
	request *http.Request
	fault   *injection
	// watchdog cancels the request unless it is reset in time.
	watchdog *time.Timer
	// firstState is the index of the object's state when the read began, and earlierExchanges the number of requests
	// that the origin had answered by then.
	firstState, earlierExchanges int
}

func (t *trial) read(read scenario.Read) {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	watchdog := time.AfterFunc(t.timeout, func() { cancel(errNoProgress) })
	defer watchdog.Stop()
	sidecar, address := t.Testbed.Entry(t.Case, read)
	t.log("client: %v", read)
	r := &reading{
		Outcome:          Outcome{Read: read, Sidecar: sidecar},
		trial:            t,
		watchdog:         watchdog,
		request:          t.newRequest(ctx, read, address),
		firstState:       len(t.states()) - 1,
		earlierExchanges: t.exchangeCount(),
	}
	r.fault = t.arm(read.Fault)
	r.Verdict, r.Detail = r.perform()
	r.fault.disarm()
	t.log("  result: %s after %d bytes %s", r.Verdict, r.Bytes, r.Detail)
	t.outcomes = append(t.outcomes, r.Outcome)
}

func (r *reading) perform() (Verdict, string) {
	response, err := r.send()
	if errors.Is(err, errNoProgress) {
		return Hang, "no headers"
	} else if err != nil {
		return NoResponse, err.Error()
	}
	defer response.Body.Close()
	if r.Read.Caller != scenario.Allowed && response.StatusCode < http.StatusBadRequest {
		return Leaked, response.Status
	}
	got := decodeResponse(response, r.Read.Shape.AppendMD5)
	want, verdict, detail := r.match(got)
	if !verdict.Passes() || response.StatusCode >= http.StatusMultipleChoices || r.Read.Shape.Head {
		return verdict, detail
	}
	switch err := r.receive(response.Body, want.body, got.hasMD5); {
	case err == nil:
		return verdict, ""
	case errors.Is(err, errHungUp):
		return HungUp, ""
	case errors.Is(err, errWrongBytes):
		return WrongBytes, err.Error()
	case errors.Is(err, errShortBody):
		return ShortBody, fmt.Sprint("of ", want.body.Size())
	case errors.Is(err, errNoProgress):
		return Hang, "in the body"
	default:
		r.Aborted = true
		return r.judgeCut(want), fmt.Sprintf("of %d: %v", want.body.Size(), err)
	}
}

// send repeats the request as an SDK would. A connection may fail before the headers only if it could do so directly.
func (r *reading) send() (*http.Response, error) {
	for ; ; r.Retries++ {
		response, err := r.trial.transport.RoundTrip(r.request)
		if err != nil {
			r.trial.log("  response: %v", err)
		} else {
			r.trial.log("  response: %d %q", response.StatusCode, response.Header.Values("Cache-Status"))
		}
		if r.Retries == maxRetries || err != nil && !r.fault.CutsDirectRead() || err == nil && !isRetried(response.StatusCode) {
			return response, err
		}
		if err == nil {
			response.Body.Close()
		}
		time.Sleep(50 * time.Millisecond << r.Retries)
	}
}

func isRetried(status int) bool {
	switch status {
	case http.StatusInternalServerError, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}

// judgeCut decides whether a body was allowed to break off.
func (r *reading) judgeCut(want view) Verdict {
	switch {
	case r.fault.CutsDirectRead():
		return CutDirectlyToo
	case r.Sidecar == nil:
		return CutBody
	case r.fault.EndsAccess() && r.mayDeferGap(want):
		return CutOpenRange
	case r.trial.Immutable && r.firstState > 0:
		return CutImmutable
	}
	return CutBody
}

// mayDeferGap reports whether the read may start with cached bytes, and has the shape of a client that seeks and then
// hangs up: a range without an end, or S3A's range up to the last byte with If-Match.
func (r *reading) mayDeferGap(want view) bool {
	var first, last, size int64
	if _, err := fmt.Sscanf(want.header.Get("Content-Range"), "bytes %d-%d/%d", &first, &last, &size); err != nil {
		return false
	}
	shape := r.Read.Shape
	seeks := shape.Extent == scenario.Open || shape.Extent == scenario.Closed && last == size-1 && shape.Condition == "If-Match"
	return seeks && r.trial.hasSent(first, r.earlierExchanges)
}
