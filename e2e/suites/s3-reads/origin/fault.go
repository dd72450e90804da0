package origin

import (
	"net/http"
	"slices"
	"strings"
	"time"
)

// Action is what a fault does.
type Action string

const (
	// Fail answers an authorized request with an error.
	Fail Action = "status"

	// The remaining actions happen when a successful GET is about to send the fault's byte.

	Reset     Action = "reset"
	Close     Action = "close"
	Stall     Action = "stall"
	Overwrite Action = "overwrite"
	Remove    Action = "delete"
	Expire    Action = "expire"
)

var actions = []Action{Fail, Reset, Close, Stall, Overwrite, Remove, Expire}

// Fault is a failure that the origin injects.
type Fault struct {
	Action Action `json:"action"`
	// Prefix selects requests by the start of /BUCKET/KEY, and Method by their method.
	Prefix string `json:"prefix"`
	Method string `json:"method"`
	// Skip lets that many occasions pass. Count limits the number after those, and For the time from the first of them.
	Skip  int      `json:"skip"`
	Count int      `json:"count"`
	For   Duration `json:"for"`
	// Status is the status for Fail. Code defaults to SlowDown for 503, and otherwise to InternalError.
	Status int    `json:"status"`
	Code   string `json:"code"`
	// AtByte is an offset in the object.
	AtByte int64 `json:"atByte"`
	// Pause is the length of a Stall. Without it, the stall lasts until the client hangs up.
	Pause Duration `json:"pause"`
	// Object is the new version for Overwrite.
	Object Recipe `json:"object"`

	occasions int
	started   time.Time
}

// AddFault activates a fault, and returns a function that ends it.
func (o *Origin) AddFault(fault Fault) (remove func()) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.faults = append(o.faults, &fault)
	return func() {
		o.mutex.Lock()
		defer o.mutex.Unlock()
		o.faults = slices.DeleteFunc(o.faults, func(other *Fault) bool { return other == &fault })
	}
}

func (o *Origin) clearFaults() {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.faults = nil
}

// injectedAnswer returns the error of the first fault that fails the request, or nil.
func (o *Origin) injectedAnswer(c *call) *Answer {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	for _, fault := range o.faults {
		switch {
		case fault.Action != Fail || !fault.selects(c) || !fault.strikes():
		case fault.Code != "":
			return failure(fault.Status, fault.Code)
		case fault.Status == http.StatusServiceUnavailable:
			return explainedFailure(fault.Status, "SlowDown", "Please reduce your request rate.")
		default:
			return failure(fault.Status, "InternalError")
		}
	}
	return nil
}

// faultsAt returns the faults that strike at an offset, and how many bytes of the limit precede the next fault.
func (o *Origin) faultsAt(c *call, offset, limit int64) (striking []*Fault, distance int64) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	for _, fault := range o.faults {
		switch {
		case fault.Action == Fail || fault.AtByte < offset || !fault.selects(c):
		case fault.AtByte > offset:
			limit = min(limit, fault.AtByte-offset)
		case fault.strikes():
			striking = append(striking, fault)
		}
	}
	return striking, limit
}

// inflict carries out a fault in the middle of a body, and reports whether the response goes on.
func (o *Origin) inflict(fault *Fault, c *call) bool {
	switch fault.Action {
	case Reset:
		reset(c.connection())
		return false
	case Close:
		return false
	case Stall:
		if fault.Pause == 0 {
			<-c.Context().Done()
		}
		return c.sleep(time.Duration(fault.Pause))
	case Overwrite:
		o.Put(c.path(), fault.Object.Build())
	case Remove:
		c.bucket.delete(c.key)
	case Expire:
		o.ExpireKey(c.signature.keyID)
	}
	return true
}

func (f *Fault) selects(c *call) bool {
	return strings.HasPrefix(c.path(), f.Prefix) && (f.Method == "" || f.Method == c.Method)
}

// strikes counts an occasion, and reports whether the fault applies to it.
func (f *Fault) strikes() bool {
	f.occasions++
	if f.occasions == f.Skip+1 {
		f.started = time.Now()
	}
	return f.occasions > f.Skip && (f.Count == 0 || f.occasions <= f.Skip+f.Count) &&
		(f.For == 0 || time.Since(f.started) < time.Duration(f.For))
}
