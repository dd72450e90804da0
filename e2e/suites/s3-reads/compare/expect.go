package compare

import (
	"net/http"
	"slices"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

var rejections = map[scenario.Caller]view{
	scenario.Denied:      {status: http.StatusForbidden, code: "AccessDenied"},
	scenario.Anonymous:   {status: http.StatusForbidden, code: "AccessDenied"},
	scenario.WrongSecret: {status: http.StatusForbidden, code: "SignatureDoesNotMatch"},
	scenario.Expired:     {status: http.StatusBadRequest, code: "ExpiredToken"},
}

// match returns the permitted response that has the same status and headers. If there is none, it returns the
// difference from the closest direct one.
func (r *reading) match(got view) (want view, verdict Verdict, detail string) {
	for _, want := range r.direct() {
		difference, text := got.differsFrom(want, r.Read.Shape.Head)
		if difference == Same {
			return want, Same, ""
		}
		if verdict == "" || verdict == WrongStatus && difference == WrongHeader {
			verdict, detail = difference, text
		}
	}
	for _, want := range r.stale() {
		if difference, _ := got.differsFrom(want, r.Read.Shape.Head); difference == Same {
			return want, Stale, ""
		}
	}
	return view{}, verdict, detail
}

// direct returns what the origin would have answered at each moment between the request and its response's headers.
func (r *reading) direct() []view {
	if rejection, found := rejections[r.Read.Caller]; found {
		return []view{rejection}
	}
	views := r.answers(r.trial.states()[r.firstState:])
	switch {
	case r.fault.Moment != scenario.OriginAnswers:
	case r.fault.Kind == scenario.TokenExpires:
		views = append(views, rejections[scenario.Expired])
	case r.fault.Kind == scenario.SignatureAges && r.Read.Shape.Presigned:
		views = append(views, rejections[scenario.Denied])
	case r.fault.Kind == scenario.SignatureAges:
		views = append(views, view{status: http.StatusForbidden, code: "RequestTimeTooSkewed"})
	}
	return views
}

// stale returns what a listener may answer for an immutable path that has changed: an earlier version, or the refusals
// that keep a client from mixing versions.
func (r *reading) stale() []view {
	states := r.trial.states()
	if !r.trial.Immutable || r.Sidecar == nil || r.Read.Caller != scenario.Allowed || len(states) == 1 {
		return nil
	}
	views := r.answers(slices.DeleteFunc(states, func(object *origin.Object) bool { return object == nil }))
	if r.Read.Shape.Extent != scenario.Whole {
		views = append(views,
			view{status: http.StatusPreconditionFailed, code: "PreconditionFailed"},
			view{status: http.StatusRequestedRangeNotSatisfiable, code: "InvalidRange"})
	}
	return views
}

// answers returns the origin's answer in each state of the object. A version ID selects the same version in all.
func (r *reading) answers(states []*origin.Object) []view {
	if id := r.request.URL.Query().Get("versionId"); id != "" {
		states = slices.DeleteFunc(r.trial.states(), func(object *origin.Object) bool { return object == nil || object.VersionID != id })
	}
	var views []view
	for _, object := range states {
		for _, request := range r.equivalentRequests() {
			views = append(views, decodeAnswer(r.trial.Source.Dialect.Read(object, request), r.Read.Shape))
		}
	}
	return views
}

// equivalentRequests returns the requests whose answer will do. A client that accepts gzip also accepts the object as it
// is stored, so a cache need not repeat R2's compression.
func (r *reading) equivalentRequests() []*http.Request {
	if r.Sidecar == nil || r.trial.Source.Dialect != origin.R2 || !r.Read.Shape.AcceptsGzip {
		return []*http.Request{r.request}
	}
	identity := r.request.Clone(r.request.Context())
	identity.Header.Set("Accept-Encoding", "identity")
	return []*http.Request{r.request, identity}
}
