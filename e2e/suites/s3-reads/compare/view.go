package compare

import (
	"bytes"
	"crypto/md5"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"sidecar.io/e2e/suites/s3-reads/content"
	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

// view is a response as an SDK presents it to its caller.
type view struct {
	status int
	// code and objectSize come from an S3 error. They are empty for HEAD, which has no body.
	code, objectSize string
	header           http.Header
	// hasMD5 says that the body is followed by a checksum, which the SDK verifies and removes.
	hasMD5 bool

	// The remaining fields are set only for an expected response.

	body content.Content
	// checksumIsOptional is true for a range, where no SDK counts on a checksum even if it covers the whole object.
	checksumIsOptional bool
}

// ignoredHeaders describe the connection or the moment, and not the object.
var ignoredHeaders = []string{"Age", "Cache-Status", "Connection", "Date", "Server", "X-Amz-Request-Id"}

func decodeResponse(response *http.Response, asksForMD5 bool) view {
	v := newView(response.StatusCode, response.Header, asksForMD5)
	if response.StatusCode >= http.StatusBadRequest {
		var document origin.Error
		// A body that is not an S3 error leaves the code empty.
		if text, err := io.ReadAll(response.Body); err == nil && xml.Unmarshal(text, &document) == nil {
			v.code, v.objectSize = document.Code, document.ActualObjectSize
		}
	}
	return v
}

func decodeAnswer(answer *origin.Answer, shape scenario.Shape) view {
	v := newView(answer.Status, answer.Header, shape.AppendMD5)
	v.code, v.objectSize = answer.Error.Code, answer.Error.ActualObjectSize
	v.body, v.checksumIsOptional = answer.Body, shape.Range != ""
	return v
}

// newView undoes append-md5 as the Java SDK does, which accepts a plain response too.
func newView(status int, header http.Header, asksForMD5 bool) view {
	v := view{status: status, header: header.Clone()}
	for _, name := range ignoredHeaders {
		v.header.Del(name)
	}
	if asksForMD5 && header.Get("X-Amz-Transfer-Encoding") == "append-md5" {
		v.hasMD5 = true
		v.header.Del("X-Amz-Transfer-Encoding")
		if length, err := strconv.ParseInt(header.Get("Content-Length"), 10, 64); err == nil {
			v.header.Set("Content-Length", strconv.FormatInt(length-md5.Size, 10))
		}
	}
	if span := header.Get("X-Amz-Content-Range"); asksForMD5 && span != "" && status == http.StatusOK {
		v.status = http.StatusPartialContent
		v.header.Del("X-Amz-Content-Range")
		v.header.Set("Content-Range", span)
	}
	return v
}

// differsFrom returns how the response differs from the expected one, or Same.
func (v view) differsFrom(want view, isHead bool) (Verdict, string) {
	if v.status != want.status || !isHead && v.code != want.code {
		return WrongStatus, fmt.Sprintf("%s instead of %s", v.summary(), want.summary())
	}
	if !isHead && want.objectSize != "" && v.objectSize != want.objectSize {
		return WrongStatus, fmt.Sprintf("ActualObjectSize: %q instead of %q", v.objectSize, want.objectSize)
	}
	var names, values []string
	for _, name := range v.meaningfulHeaders(want) {
		if got, wanted := strings.Join(v.header[name], ", "), strings.Join(want.header[name], ", "); got != wanted {
			names, values = append(names, name), append(values, fmt.Sprintf("%q instead of %q", got, wanted))
		}
	}
	if names != nil {
		return WrongHeader, strings.Join(names, ", ") + ": " + strings.Join(values, ", ")
	}
	return Same, ""
}

// meaningfulHeaders returns the names of the headers that must be the same in both responses.
func (v view) meaningfulHeaders(want view) []string {
	switch {
	case v.status >= http.StatusBadRequest:
		return nil
	case v.status == http.StatusNotModified:
		return []string{"Etag"}
	}
	names := slices.Collect(maps.Keys(v.header))
	for name := range want.header {
		if !want.checksumIsOptional || !strings.HasPrefix(name, "X-Amz-Checksum-") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (v view) summary() string { return strings.TrimSpace(fmt.Sprint(v.status, " ", v.code)) }

// Response is a response that has been read to its end, or to an error.
type Response struct {
	view
	// Body lacks the checksum that append-md5 adds.
	Body []byte
	Err  error
}

// Receive reads a response's body, but at most limit bytes of it.
func Receive(response *http.Response, shape scenario.Shape, limit int64) Response {
	defer response.Body.Close()
	r := Response{view: decodeResponse(response, shape.AppendMD5)}
	body := bytes.NewBuffer(make([]byte, 0, max(0, min(response.ContentLength, limit))+bytes.MinRead))
	_, r.Err = body.ReadFrom(io.LimitReader(response.Body, limit))
	r.Body = body.Bytes()
	if length, err := strconv.Atoi(r.header.Get("Content-Length")); r.hasMD5 && err == nil {
		r.Body = r.Body[:min(len(r.Body), length)]
	}
	return r
}

// DiffersFrom returns how the status, the headers or the received bytes differ from an answer, or Same.
func (r Response) DiffersFrom(answer *origin.Answer, shape scenario.Shape) (Verdict, string) {
	verdict, detail := r.differsFrom(decodeAnswer(answer, shape), shape.Head)
	if verdict == Same && !content.HasPrefix(answer.Body, r.Body) {
		return WrongBytes, fmt.Sprint("among the first ", len(r.Body))
	}
	return verdict, detail
}
