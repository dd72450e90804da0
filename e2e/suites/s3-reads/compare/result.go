package compare

import (
	"fmt"

	"sidecar.io/e2e/suites/s3-reads/scenario"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

// Result is what happened in a case.
type Result struct {
	Case     scenario.Case
	Outcomes []Outcome
	// Trace lists the events at the clients and the origin in order. It is formatted only if it is printed.
	Trace []fmt.Stringer
}

// Outcome is what happened in a read.
type Outcome struct {
	Read scenario.Read
	// Sidecar is nil for a direct read.
	Sidecar *testbed.Sidecar
	Verdict Verdict
	Detail  string
	// Aborted says that the body broke off, whether or not that was allowed.
	Aborted bool
	Retries int
	Bytes   int64
}

// Verdict classifies an outcome.
type Verdict string

const (
	Same   Verdict = "same as directly"
	HungUp Verdict = "same until the client hung up"
	Stale  Verdict = "earlier version of an immutable path"
	// CutDirectlyToo is a body that broke off because the origin's connection did.
	CutDirectlyToo Verdict = "cut, as directly"
	// CutOpenRange is the exception by design: the gap of a range that is open to the end and starts with cached bytes
	// is requested only when the client gets there.
	CutOpenRange Verdict = "cut at the gap of an open range"
	// CutImmutable is a read of an object that changed although the configuration promised otherwise.
	CutImmutable Verdict = "cut after an immutable path changed"

	Leaked      Verdict = "success without permission"
	WrongStatus Verdict = "wrong status"
	WrongHeader Verdict = "wrong header"
	WrongBytes  Verdict = "wrong bytes"
	ShortBody   Verdict = "short body without an error"
	CutBody     Verdict = "body broke off"
	NoResponse  Verdict = "no response"
	Hang        Verdict = "read hangs"
)

// Passes reports whether the verdict is within the rule.
func (v Verdict) Passes() bool {
	switch v {
	case Same, HungUp, Stale, CutDirectlyToo, CutOpenRange, CutImmutable:
		return true
	}
	return false
}
