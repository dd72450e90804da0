// Package jobs generates the reads and writes of whole jobs, which make a cache split ranges, predict reads and keep
// uploads. Each response is compared with what the origin would have answered.
package jobs

import (
	"fmt"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/parquet"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

// Plot is a kind of job.
type Plot string

const (
	// Ranges reads closed ranges of 4 to 32 MiB.
	Ranges Plot = "ranges"
	// Loader lists a folder, and reads its files.
	Loader Plot = "loader"
	// Scan reads one range of a file after another.
	Scan Plot = "scan"
	// Query reads the footers and some columns of Parquet files.
	Query Plot = "query"
	// Uploads writes objects, and reads them back.
	Uploads Plot = "uploads"
)

// Listener says how the sidecar signs.
type Listener string

const (
	// AsPod is what a policy's `s3` expands to: the sidecar signs for callers who prove that they have the pod's key.
	AsPod Listener = "s3"
	// ForAll signs for every caller.
	ForAll Listener = "awsSigv4"
	// FillKey forwards the callers' signatures, and has a key that may read more than they may.
	FillKey Listener = "fill"
)

// Job is a sequence of steps in a folder that no other job uses.
type Job struct {
	Number   int
	Plot     Plot
	Layout   scenario.Layout
	Entry    int
	Listener Listener
	Dialect  origin.Dialect
	// Immutable gives the folder a path for which the listeners do not revalidate.
	Immutable bool
	// HasFillKey makes the fill key the client's own.
	HasFillKey bool
	// SDK has the options of all reads.
	SDK   scenario.Shape
	Files []File
	Steps []Step
}

// File is an object. It has neither a recipe nor a table if it does not exist at first.
type File struct {
	Name   string
	Recipe *origin.Recipe
	Table  *parquet.File
}

// Action is what a step does.
type Action string

const (
	List Action = "list"
	Get  Action = "get"
	Head Action = "head"

	// These writes go through the listener.

	Put        Action = "put"
	Copy       Action = "copy"
	Delete     Action = "delete"
	DeleteMany Action = "delete-many"

	// The remaining actions happen at the origin.

	Overwrite Action = "overwrite"
	Remove    Action = "remove"
	// Relabel writes the same bytes with other metadata, which keeps the ETag.
	Relabel Action = "relabel"
	// Stall delays the body of the file's next response, so that a prediction stays in flight.
	Stall Action = "stall"
	// Refuse throttles all requests for the file until the client asks for it, so it strikes only predictions.
	Refuse Action = "refuse"
	// Cut resets the folder's responses in progress, for which no client is waiting.
	Cut Action = "cut"
	// Throttle answers the folder's requests with 503 for a time.
	Throttle Action = "throttle"
)

// Caller says who signs a read.
type Caller string

const (
	Owner Caller = ""
	// Colleague has another key with the same rights.
	Colleague   Caller = "colleague"
	Denied      Caller = "denied"
	Unknown     Caller = "unknown-key"
	Anonymous   Caller = "anonymous"
	WrongSecret Caller = "wrong-secret"
	// Impostor has the ID of the key that the sidecar signs with, but not its secret.
	Impostor Caller = "impostor"
)

// Form is the way in which an object is uploaded.
type Form string

const (
	Hashed    Form = "hashed"
	Unsigned  Form = "unsigned"
	Chunked   Form = "signed-chunks"
	Trailer   Form = "trailer"
	Multipart Form = "multipart"
)

// Failure is the reason for which an upload has no effect. The zero value is none.
type Failure string

const (
	BadDigest Failure = "bad-digest"
	// Conflict is an If-Match with another ETag.
	Conflict Failure = "conflict"
	// Abandoned is a body that ends halfway, or a multipart upload that is aborted.
	Abandoned Failure = "abandoned"
	Throttled Failure = "throttled"
)

// Step is a request, or an event at the origin.
type Step struct {
	Action Action
	File   int
	Delay  time.Duration
	// Along starts a read without waiting for the previous one.
	Along bool

	Caller Caller
	Range  string
	// Pinned adds If-Match with the current ETag.
	Pinned  bool
	HangsUp bool
	// During is Overwrite or Throttle. It happens once the origin has accepted After requests of this read.
	During Action
	After  int

	// Query selects the version and the pages of a listing.
	Query string
	// Object has the bytes of a write, except for Copy, which reads the first file.
	Object  origin.Recipe
	Form    Form
	Failure Failure
	For     time.Duration
}

func (s Step) isRead() bool { return s.Action == Get || s.Action == Head }

// Reads returns the number of the job's GETs and HEADs.
func (j Job) Reads() (count int) {
	for _, step := range j.Steps {
		if step.isRead() {
			count++
		}
	}
	return count
}

func (j Job) String() string {
	var damages []string
	for _, file := range j.Files {
		if file.Table != nil {
			damages = append(damages, string(file.Table.Damage))
		}
	}
	return words(fmt.Sprintf("%s %s/%s %s files=%d", j.Plot, j.Layout, j.Listener, j.Dialect, len(j.Files)), when(j.Immutable, "immutable"),
		when(j.HasFillKey, "has-fill-key"), when(j.SDK.SignsRange, "signs-range"), strings.TrimPrefix(j.SDK.String(), "GET"), words(damages...))
}

func (s Step) String() string {
	return words(string(s.Caller), string(s.Action), when(s.Action != List && s.Action != Cut && s.Action != Throttle, fmt.Sprint("#", s.File)),
		s.Query, s.Range, when(s.Pinned, "if-match"), when(s.HangsUp, "hang-up"), when(s.Along, "along"),
		when(s.During != "", fmt.Sprintf("during=%s@%d", s.During, s.After)), string(s.Form), string(s.Failure),
		when(s.Object.Size > 0, fmt.Sprint("size=", s.Object.Size)), when(s.For > 0, s.For.String()))
}

func when(condition bool, word string) string {
	if condition {
		return word
	}
	return ""
}

func words(list ...string) string { return strings.Join(strings.Fields(strings.Join(list, " ")), " ") }
