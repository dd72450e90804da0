package jobs

import (
	"net/http"
	"slices"

	"sidecar.io/e2e/suites/s3-reads/origin"
)

// Mechanism is a way in which a cache speeds up a first read, or a step that puts one to the test.
type Mechanism string

const (
	SplitRange      Mechanism = "split range"
	PredictedFile   Mechanism = "predicted file"
	PredictedRange  Mechanism = "predicted range"
	PredictedColumn Mechanism = "predicted column"
	KeptUpload      Mechanism = "kept upload"

	// These show that the other steps have met predictions.

	PredictionWritten Mechanism = "write to a predicted file"
	PredictionSought  Mechanism = "read of a predicted file by another caller"
)

// Mechanisms lists all.
var Mechanisms = []Mechanism{SplitRange, PredictedFile, PredictedRange, PredictedColumn, KeptUpload, PredictionWritten, PredictionSought}

// largeRead is the size from which even a response that was not split is downloaded in blocks.
const largeRead = 16 * mib

type span struct{ start, end int64 }

func spanOf(answer *origin.Answer) span {
	return span{answer.Offset, answer.Offset + answer.Body.Size()}
}
func (s span) size() int64              { return s.end - s.start }
func (s span) overlaps(other span) bool { return s.start < other.end && other.start < s.end }

// isPredicted reports whether the origin has sent bytes of the file that no client has asked for.
func (t *trial) isPredicted(o *object) bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.Immutable && t.Plot != Ranges && slices.ContainsFunc(o.exchanges, func(e *origin.Exchange) bool {
		return sendsBytes(e) && !slices.ContainsFunc(o.asked, spanOf(e.Answer).overlaps)
	})
}

// sendsBytes leaves out the single byte with which a cache confirms a hit.
func sendsBytes(e *origin.Exchange) bool {
	return e.Method == http.MethodGet && e.Answer.Status < http.StatusMultipleChoices && e.Answer.Body.Size() > 1
}

func (r *reading) isForOtherStep(e *origin.Exchange) bool {
	requested := e.Header.Get("Range")
	return r.Plot == Ranges && requested != r.Range && slices.ContainsFunc(r.Steps, func(s Step) bool { return s.Range == requested })
}

// mechanism infers from the origin's answers how a read was served. Only bytes that no client has asked for before count.
func (r *reading) mechanism(read span) Mechanism {
	if read.size() < 2 || slices.ContainsFunc(r.after.asked, read.overlaps) {
		return ""
	}
	var earlier, recent int
	for _, e := range r.after.exchanges {
		switch {
		case !sendsBytes(e) || !spanOf(e.Answer).overlaps(read):
		case r.isRecent(e) && r.isForOtherStep(e):
		case r.isRecent(e):
			recent++
		default:
			earlier++
		}
	}
	// A group also divides a range into stripes, and a concurrent read leaves gaps.
	isDivisible := !r.Layout.HasGroup() && !r.Along && len(r.after.asked) == len(r.before.asked)
	switch {
	case r.Plot == Uploads && earlier+recent == 0:
		return KeptUpload
	case r.Plot == Ranges && isDivisible && earlier == 0 && recent > 1 && read.size() < largeRead:
		return SplitRange
	case earlier == 0 || r.Along:
	case r.Plot == Loader:
		return PredictedFile
	case r.Plot == Scan:
		return PredictedRange
	case r.Plot == Query && read.end <= r.Files[r.File].Table.FooterOffset():
		return PredictedColumn
	}
	return ""
}
