package origin

import (
	"encoding/xml"
	"net/http"
	"strconv"

	"sidecar.io/e2e/suites/s3-reads/content"
)

// Answer is a response that has not been sent yet.
type Answer struct {
	Status int
	// Header has no Content-Length if the body is chunked.
	Header http.Header
	// Body excludes the checksum that append-md5 adds. It is not sent in response to HEAD.
	Body content.Content
	// Offset is the position of the body in the object.
	Offset int64
	// Error is zero unless the request failed.
	Error Error
}

// Error is the body of a failure.
type Error struct {
	Code, Message string
	// Region is where botocore repeats a request that was signed for another.
	Region string `xml:",omitempty"`
	// ActualObjectSize accompanies InvalidRange. Without it, smart_open takes the object to be empty.
	ActualObjectSize string `xml:",omitempty"`
}

func newAnswer(status int) *Answer {
	return &Answer{Status: status, Header: http.Header{}, Body: content.Bytes(nil)}
}

func failure(status int, code string) *Answer {
	return explainedFailure(status, code, http.StatusText(status))
}

func explainedFailure(status int, code, message string) *Answer {
	return Error{Code: code, Message: message}.answer(status)
}

func (e Error) answer(status int) *Answer {
	answer := document(status, e)
	answer.Error = e
	return answer
}

func document(status int, value any) *Answer {
	text, err := xml.Marshal(value)
	if err != nil {
		panic(err)
	}
	answer := newAnswer(status).with("Content-Type", "application/xml")
	answer.setBody(content.Bytes(xml.Header + string(text)))
	return answer
}

// with sets a header, unless the value is empty.
func (a *Answer) with(name, value string) *Answer {
	if value != "" {
		a.Header.Set(name, value)
	}
	return a
}

func (a *Answer) setBody(body content.Content) {
	a.Body = body
	a.Header.Set("Content-Length", strconv.FormatInt(body.Size(), 10))
}

func (a *Answer) appendsMD5() bool { return a.Header.Get("X-Amz-Transfer-Encoding") == "append-md5" }
