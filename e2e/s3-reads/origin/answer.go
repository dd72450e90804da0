package origin

import (
	"encoding/xml"
	"net/http"
	"strconv"

	"sidecar.io/s3-reads/content"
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
	// Code is the S3 error code of a failure.
	Code string
}

func newAnswer(status int) *Answer {
	return &Answer{Status: status, Header: http.Header{}, Body: content.Bytes(nil)}
}

func failure(status int, code string) *Answer {
	return explainedFailure(status, code, http.StatusText(status))
}

func explainedFailure(status int, code, message string) *Answer {
	answer := document(status, struct {
		XMLName       xml.Name `xml:"Error"`
		Code, Message string
	}{Code: code, Message: message})
	answer.Code = code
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
