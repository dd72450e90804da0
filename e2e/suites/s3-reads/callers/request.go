package callers

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/stores"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

const (
	// podHost is the endpoint's name in every pod.
	podHost = "127.0.0.1:15469"
	// An outdated URL would be valid again with a 1 in front of this many seconds.
	presignedLifetime = 1200 * time.Second
)

// call is a step's request to one server.
type call struct {
	Step
	address, host string
	credentials   sigv4.Credentials
	// object is what is read or copied, and target what is written.
	object, target string
	// upload is the body of a Put.
	upload []byte
}

func (c call) send() (response, error) {
	request, err := c.unsigned()
	if err != nil {
		return response{}, err
	}
	if c.Caller != Anonymous {
		c.sign(request)
	}
	received, err := stores.Send(request)
	return decode(received), err
}

func (c call) unsigned() (*http.Request, error) {
	method, key, query, header := http.MethodPut, c.target, url.Values{}, http.Header{}
	var body []byte
	switch c.Operation {
	case Get:
		method, key = http.MethodGet, c.object
	case GetRange:
		method, key = http.MethodGet, c.object
		header.Set("Range", "bytes=100-280000")
	case Head:
		method, key = http.MethodHead, c.object
	case List:
		method, key, query = http.MethodGet, "", url.Values{"list-type": {"2"}, "prefix": {path.Dir(c.object) + "/"}}
	case Put:
		body = c.upload
	case Copy:
		header.Set("X-Amz-Copy-Source", pathOf(c.object))
	case Tag:
		query, body = url.Values{"tagging": {""}}, tagging(len(c.upload)%3)
	case Delete:
		method = http.MethodDelete
	case DeleteMany:
		method, key, query = http.MethodPost, "", url.Values{"delete": {""}}
		body = fmt.Appendf(nil, "<Delete><Object><Key>%s</Key></Object></Delete>", c.target)
	}
	if body != nil && c.Operation != Put {
		header.Set("Content-Md5", stores.ContentMD5(body))
	}
	if body != nil && c.Form == "" && c.Caller != Anonymous {
		header.Set("X-Amz-Content-Sha256", sigv4.Hash(c.signedBody(body)))
	}
	location := url.URL{Scheme: "http", Host: c.address, Path: "/" + stores.Bucket + when(key != "", "/"+key), RawQuery: query.Encode()}
	request, err := http.NewRequest(method, location.String(), bytes.NewReader(body))
	if err == nil {
		request.Host, request.Header = c.host, header
	}
	return request, err
}

// sign signs the request, with the step's defect.
func (c call) sign(r *http.Request) {
	key, now, realPath := c.credentials, time.Now(), r.URL.Path
	switch c.Defect {
	case WrongSecret:
		key.Secret += "x"
	case WrongToken:
		key.Token += "x"
	case OtherTarget:
		r.URL.Path += "x"
	case Outdated, Extended:
		now = now.Add(-time.Hour)
	case Postdated:
		now = now.Add(time.Hour)
	}
	switch c.Form {
	case Presigned:
		key.Presign(r, testbed.Region, now, presignedLifetime)
	case PresignedV2:
		key.PresignV2(r, now.Add(presignedLifetime))
	case Chunked:
		signed := c.signedBody(c.upload)
		body := bytes.Replace(key.SignChunked(r, testbed.Region, now, signed, max(1, len(signed))), signed, c.upload, 1)
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	default:
		key.Sign(r, testbed.Region, now)
	}
	r.URL.Path = realPath
	switch c.Defect {
	case Extended:
		r.URL.RawQuery = strings.Replace(r.URL.RawQuery, "Expires=", "Expires=1", 1)
	case UnsignedHeader:
		r.Header.Set("X-Amz-Meta-Added", "later")
	}
}

func (c call) needsSecretToSeeDefect() bool {
	switch c.Defect {
	case WrongSecret, WrongToken, OtherTarget, Extended:
		return true
	}
	return c.Defect == OtherBody && c.Form == Chunked
}

func (c call) signedBody(body []byte) []byte {
	if c.Defect == OtherBody {
		return bytes.Repeat([]byte("x"), len(body))
	}
	return body
}

func pathOf(key string) string {
	return (&url.URL{Path: "/" + stores.Bucket + "/" + key}).EscapedPath()
}

func tagging(count int) []byte {
	text := []byte("<Tagging><TagSet>")
	for number := range count {
		text = fmt.Appendf(text, "<Tag><Key>tag%d</Key><Value>value</Value></Tag>", number)
	}
	return append(text, "</TagSet></Tagging>"...)
}
