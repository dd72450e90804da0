package callers

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/stores"
)

var (
	// ignoredHeaders describe the connection or the moment, and not the object.
	ignoredHeaders = []string{
		"Age", "Cache-Status", "Connection", "Date", "Server", "X-Amz-Id-2", "X-Amz-Request-Id", "X-Ratelimit-Limit", "X-Ratelimit-Remaining",
	}
	labelHeaders = []string{"X-Amz-Object-Lock-Legal-Hold", "X-Amz-Tagging-Count"}
	// remedies matches what a client can change to get past the sidecar's refusal.
	remedies = regexp.MustCompile(`anySessionActsAsPod|credentialsSecret|endpoint`)
)

// response is what a client gets.
type response struct {
	stores.Response
	// failure has no code unless the body is an S3 error.
	failure origin.Error
}

func decode(received stores.Response) response {
	r := response{Response: received}
	if !r.succeeded() && xml.Unmarshal(r.Body, &r.failure) != nil {
		r.failure = origin.Error{Message: string(r.Body)}
	}
	return r
}

func (r response) succeeded() bool { return r.Status < http.StatusMultipleChoices }

// is reports whether the response is an error. One to HEAD has no code.
func (r response) is(status int, code string, operation Operation) bool {
	return r.Status == status && (r.failure.Code == code || operation == Head)
}

func (r response) namesRemedy() bool { return remedies.MatchString(r.failure.Message) }

func (r response) hasLabels() bool {
	return slices.ContainsFunc(labelHeaders, func(name string) bool { return r.Header.Get(name) != "" })
}

func (r response) withoutLabels() response {
	r.Header = r.Header.Clone()
	for _, name := range labelHeaders {
		r.Header.Del(name)
	}
	return r
}

func (r response) cacheStatus() string { return strings.Join(r.Header.Values("Cache-Status"), ", ") }

// differsFrom returns how the response differs from the direct one, or Same. That of a write is for another object.
func (r response) differsFrom(direct response, operation Operation) (Verdict, string) {
	switch {
	case r.succeeded() && !direct.succeeded():
		return Leaked, fmt.Sprintf("%v instead of %v", r, direct)
	case !r.is(direct.Status, direct.failure.Code, operation):
		return WrongStatus, fmt.Sprintf("%v instead of %v: %s", r, direct, r.failure.Message)
	case !r.succeeded() || operation.writes():
		return Same, ""
	case !bytes.Equal(r.Body, direct.Body):
		return WrongBytes, fmt.Sprintf("%.200q instead of %.200q", r.Body, direct.Body)
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(r.Header)), maps.Keys(direct.Header))
	slices.Sort(names)
	for _, name := range names {
		got, want := strings.Join(r.Header[name], ", "), strings.Join(direct.Header[name], ", ")
		if got != want && !slices.Contains(ignoredHeaders, name) {
			return WrongHeader, fmt.Sprintf("%s: %q instead of %q", name, got, want)
		}
	}
	return Same, ""
}

func (r response) String() string { return words(fmt.Sprint(r.Status), r.failure.Code) }
