// Package scenario generates the cases of the comparison. It does no I/O.
package scenario

import (
	"fmt"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
)

// Layout is the kind of sidecar that the clients call.
type Layout string

const (
	Disk   Layout = "disk"
	Member Layout = "member"
	Reader Layout = "reader"
	Bucket Layout = "bucket"
	// Tiered has both a disk and a bucket.
	Tiered Layout = "tiered"
)

// HasGroup reports whether other sidecars take part in a read.
func (l Layout) HasGroup() bool { return l == Member || l == Reader }

// Signing says whose credentials reach the origin. Each kind has its own listener.
type Signing string

const (
	ClientSigns  Signing = "client"
	SidecarSigns Signing = "awsSigv4"
	FillKey      Signing = "fill"
)

// Signings lists all kinds of signing.
var Signings = []Signing{ClientSigns, SidecarSigns, FillKey}

// Case is a sequence of reads of an object that no other case uses. Earlier reads fill the cache for later ones.
type Case struct {
	Number int
	// Plot names the way in which the reads were chosen.
	Plot    string
	Layout  Layout
	Signing Signing
	Source  Source
	// Immutable gives the object a path for which the listeners do not revalidate.
	Immutable bool
	Object    origin.Recipe
	Reads     []Read
}

// Source is a kind of bucket in the origin.
type Source struct {
	Dialect         origin.Dialect
	Versioned, Slow bool
}

// SlowPrefix starts the names of the slow buckets.
const SlowPrefix = "slow-"

// Bucket returns the name of the bucket.
func (s Source) Bucket() string {
	name := string(s.Dialect)
	if s.Slow {
		name = SlowPrefix + name
	}
	if s.Versioned {
		name += "-versioned"
	}
	return name
}

// Read is one request, and what happens around it.
type Read struct {
	// Before changes the object at the origin, and Delay lets the cache store what it has received.
	Before Change
	Delay  time.Duration

	Caller Caller
	// Entry chooses among the layout's sidecars.
	Entry int
	Shape Shape
	// Pause is how long the client waits after the headers, and again after each quarter of the body.
	Pause time.Duration
	// HangUpAt is the number of bytes after which the client hangs up, or Never.
	HangUpAt int64
	Fault    Fault
}

// Never is a position that no body reaches.
const Never int64 = 1 << 62

// Change is a write that bypasses the sidecars. The zero value is none.
type Change struct {
	Delete    bool
	Overwrite *origin.Recipe
}

// Caller says which credentials a client has.
type Caller string

const (
	Allowed     Caller = "allowed"
	Denied      Caller = "denied"
	Anonymous   Caller = "anonymous"
	WrongSecret Caller = "wrong-secret"
	Expired     Caller = "expired"
)

func (c Case) String() string {
	return words(fmt.Sprintf("%s %s/%s %s size=%d", c.Plot, c.Layout, c.Signing, c.Source.Bucket(), c.Object.Size),
		when(c.Object.PartSize > 0, fmt.Sprint("part-size=", c.Object.PartSize)),
		c.Object.ContentType, when(c.Object.Gzip, "stored-gzip"), when(c.Immutable, "immutable"))
}

func (r Read) String() string {
	return words(when(r.Before.Delete, "after-delete"), when(r.Before.Overwrite != nil, "after-overwrite"),
		when(r.Caller != Allowed, string(r.Caller)), r.Shape.String(),
		when(r.Pause > 0, fmt.Sprint("pause=", r.Pause)), when(r.HangUpAt != Never, fmt.Sprint("hang-up=", r.HangUpAt)),
		r.Fault.String())
}

func when(condition bool, word string) string {
	if condition {
		return word
	}
	return ""
}

func words(list ...string) string { return strings.Join(strings.Fields(strings.Join(list, " ")), " ") }
