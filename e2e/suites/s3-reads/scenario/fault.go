package scenario

import (
	"fmt"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
)

// FaultKind is something that happens during a read.
type FaultKind string

const (
	NoFault FaultKind = "none"

	// These leave a direct read that has begun intact.

	SlowDown      FaultKind = "slow-down"
	InternalError FaultKind = "internal-error"
	TokenExpires  FaultKind = "token-expires"
	SignatureAges FaultKind = "signature-ages"
	Overwrite     FaultKind = "overwrite"
	Delete        FaultKind = "delete"
	IdleClose     FaultKind = "idle-close"
	// SecondReader is another client, whose whole read happens while the first client waits.
	SecondReader FaultKind = "second-reader"

	// These cut a direct read too.

	Reset FaultKind = "reset"
	Close FaultKind = "close"
	// UnreadClose resets the origin's open responses while the client waits.
	UnreadClose FaultKind = "unread-close"
)

// Moment says when a fault happens.
type Moment string

const (
	BeforeRequest Moment = "before-request"
	// OriginAnswers is just after the origin has accepted Fault.At + 1 requests. It precedes the sidecar's next request,
	// however much the sockets buffer.
	OriginAnswers Moment = "origin-answers"
	// ClientReads is when the client has the headers and Fault.At bytes of the body.
	ClientReads Moment = "client-reads"
)

// Fault is an event during a read.
type Fault struct {
	Kind   FaultKind
	Moment Moment
	// At depends on the moment. For Reset and Close, it is a position in the object.
	At int64
	// Either Count or For limits SlowDown and InternalError.
	Count int
	For   time.Duration
	// Object is the new version for Overwrite, and Second the read for SecondReader.
	Object origin.Recipe
	Second *Read
}

// CutsDirectRead reports whether the fault may break a body off without a cache too.
func (f Fault) CutsDirectRead() bool {
	return f.Kind == Reset || f.Kind == Close || f.Kind == UnreadClose
}

// EndsAccess reports whether the same request can no longer get the same bytes after the fault.
func (f Fault) EndsAccess() bool {
	if f.Kind == SecondReader {
		// The two clients share a session.
		return f.Second.Caller == Expired
	}
	return f.Kind == TokenExpires || f.Kind == SignatureAges || f.Kind == Overwrite || f.Kind == Delete
}

func (f Fault) String() string {
	if f.Kind == NoFault {
		return ""
	}
	if f.Kind == SecondReader {
		return fmt.Sprintf("fault=%s at=%d (%v)", f.Kind, f.At, f.Second)
	}
	return words("fault="+string(f.Kind), string(f.Moment), when(f.At > 0, fmt.Sprint("at=", f.At)),
		when(f.Count > 0, fmt.Sprint("count=", f.Count)), when(f.For > 0, fmt.Sprint("for=", f.For)))
}
