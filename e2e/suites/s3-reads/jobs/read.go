package jobs

import (
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/suites/s3-reads/compare"
	"sidecar.io/e2e/suites/s3-reads/content"
	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

// hangUpAt is the number of bytes after which an impatient client leaves.
const hangUpAt = 3 * mib / 2

// reading is a read in progress.
type reading struct {
	*trial
	Step
	shape   scenario.Shape
	request *http.Request
	began   time.Time
	// before and after are the file when the read began, and when it ended.
	before, after object
}

func (t *trial) read(step Step, o *object) Outcome {
	r := &reading{trial: t, Step: step, shape: t.SDK, began: time.Now()}
	r.shape.Head, r.shape.Range = step.Action == Head, step.Range
	t.locked(func() { r.before = *o })
	r.request = r.signedRequest()
	defer r.arm(o)()
	response, err := t.send(r.request)
	if err != nil {
		return Outcome{Step: step, Verdict: compare.NoResponse, Detail: err.Error()}
	}
	limit := int64(math.MaxInt64)
	if step.HangsUp {
		limit = hangUpAt
	}
	got := compare.Receive(response, r.shape, limit)
	t.locked(func() { r.after = *o })
	outcome := Outcome{Step: step}
	var answer *origin.Answer
	answer, outcome.Verdict, outcome.Detail = r.match(got, response.StatusCode)
	if answer == nil || answer.Status >= http.StatusMultipleChoices {
		return outcome
	}
	if verdict, detail := r.judgeSuccess(got, answer); verdict != compare.Same {
		outcome.Verdict, outcome.Detail = verdict, detail
	}
	if step.Action == Get && outcome.Verdict == compare.Same {
		outcome.Mechanism = r.mechanism(spanOf(answer))
	}
	t.locked(func() {
		o.readBy = append(o.readBy, t.key(step.Caller).ID)
		if step.Action == Get {
			o.asked = append(o.asked, spanOf(answer))
		}
	})
	return outcome
}

func (r *reading) signedRequest() *http.Request {
	request := r.newRequest(strings.ToUpper(string(r.Action)), r.before.path, when(r.SDK.LikeGo && r.Action == Get, "x-id=GetObject"))
	set := func(name, value string) {
		if value != "" {
			request.Header.Set(name, value)
		}
	}
	if current := r.before.history[len(r.before.history)-1]; r.Pinned && current != nil {
		set("If-Match", `"`+current.ETag+`"`)
	}
	if !r.SDK.LikeGo {
		request.Header.Del("Accept-Encoding")
	}
	set("X-Amz-Checksum-Mode", when(r.SDK.ChecksumMode, "ENABLED"))
	set("X-Amz-Te", when(r.SDK.AppendMD5 && r.Action == Get, "append-md5"))
	set("Range", when(r.SDK.SignsRange, r.Range))
	r.sign(request, r.Caller)
	set("Range", r.Range)
	set("Accept-Encoding", "identity")
	return request
}

// arm prepares what happens during the read, and returns a function that ends it.
func (r *reading) arm(o *object) (disarm func()) {
	switch r.During {
	case Throttle:
		fault := slowDown(o.path)
		fault.Skip, fault.Count = r.After-1, r.After
		return r.throttle(fault)
	case Overwrite:
		var accepted atomic.Int64
		next := r.Object.Build()
		r.locked(func() {
			o.onAnswer = func() {
				if accepted.Add(1) == int64(r.After) {
					r.change(o, next)
				}
			}
		})
		return func() { r.locked(func() { o.onAnswer = nil }) }
	}
	return func() {}
}

// match returns the permitted answer that the response equals. If there is none, it describes the closest direct one.
func (r *reading) match(got compare.Response, status int) (answer *origin.Answer, verdict compare.Verdict, detail string) {
	find := func(answers ...*origin.Answer) bool {
		for _, candidate := range answers {
			difference, text := got.DiffersFrom(candidate, r.shape)
			if difference == compare.Same {
				answer = candidate
				return true
			}
			if verdict == "" || verdict == compare.WrongStatus && difference == compare.WrongBytes {
				verdict, detail = difference, text
			}
		}
		return false
	}
	history, first := r.after.history, len(r.before.history)-1
	if code := r.rejection(); code != "" {
		switch {
		case find(refusal(http.StatusForbidden, code)):
			return answer, compare.Same, ""
		case r.passesForReader():
		case status < http.StatusBadRequest:
			return nil, compare.Leaked, fmt.Sprint(status)
		default:
			return nil, verdict, detail
		}
	}
	switch {
	case find(r.answers(history[first:])...):
		return answer, compare.Same, ""
	case r.mayBeStale() && find(r.answers(history[r.after.written:])...), r.mayRefuseMixing() && find(
		refusal(http.StatusPreconditionFailed, "PreconditionFailed"), refusal(http.StatusRequestedRangeNotSatisfiable, "InvalidRange")):
		return answer, compare.Stale, ""
	case find(r.answers(history[:r.after.written])...):
		return nil, MissedWrite, detail
	}
	return nil, verdict, detail
}

func refusal(status int, code string) *origin.Answer {
	return &origin.Answer{Status: status, Header: http.Header{}, Body: content.Bytes(nil), Error: origin.Error{Code: code}}
}

func (r *reading) answers(versions []*origin.Object) (answers []*origin.Answer) {
	for _, version := range versions {
		answers = append(answers, r.Dialect.Read(version, r.request))
	}
	return answers
}

// rejection returns the code with which the origin refuses the caller, if it does.
func (r *reading) rejection() string {
	switch r.Caller {
	case WrongSecret, Impostor:
		return "SignatureDoesNotMatch"
	case Unknown:
		return "InvalidAccessKeyId"
	case Denied, Anonymous:
		return "AccessDenied"
	}
	return when(r.isForbidden(r.before.key, r.Caller), "AccessDenied")
}

func (t *trial) isForbidden(key string, caller Caller) bool {
	return strings.Contains(key, forbiddenMark) && t.key(caller) != fillKey
}

// passesForReader reports whether the caller has the key ID of one who has read the file. A listener that does not verify
// signatures cannot tell them apart. A prediction alone must not have that effect.
func (r *reading) passesForReader() bool {
	return r.Immutable && r.Listener == FillKey && !r.isDirect() && slices.Contains(r.before.readBy, r.key(r.Caller).ID)
}

// mayBeStale reports whether an immutable file has changed behind the listener's back.
func (r *reading) mayBeStale() bool {
	return r.Immutable && !r.isDirect() && r.after.written < len(r.after.history)-1
}

// mayRefuseMixing reports whether the listener may refuse a range, because the client has a part of an earlier version.
func (r *reading) mayRefuseMixing() bool {
	return r.Range != "" && r.mayBeStale()
}

func (r *reading) judgeSuccess(got compare.Response, answer *origin.Answer) (compare.Verdict, string) {
	missing := answer.Body.Size() - int64(len(got.Body))
	switch {
	case got.Err != nil && r.mayBeStale():
		return compare.CutImmutable, ""
	case got.Err != nil && r.During == Overwrite && r.mayDeferGap(spanOf(answer)):
		return compare.CutOpenRange, ""
	case got.Err != nil:
		return compare.CutBody, fmt.Sprintf("%d bytes before the end: %v", missing, got.Err)
	case !r.Immutable && !slices.ContainsFunc(r.after.exchanges, r.isRecent):
		return Unconfirmed, ""
	case r.Action == Head || missing == 0:
		return compare.Same, ""
	case r.HangsUp && int64(len(got.Body)) == hangUpAt:
		return compare.HungUp, ""
	}
	return compare.ShortBody, fmt.Sprint("by ", missing)
}

// mayDeferGap reports whether the range counts as open, and may start with cached bytes.
func (r *reading) mayDeferGap(read span) bool {
	current := r.before.history[len(r.before.history)-1]
	return r.Pinned && read.end == current.Content.Size() && slices.ContainsFunc(r.before.asked, span{read.start, read.start + 1}.overlaps)
}

func (r *reading) isRecent(e *origin.Exchange) bool { return e.Began.After(r.began) }
