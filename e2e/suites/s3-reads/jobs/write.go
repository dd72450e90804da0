package jobs

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"encoding/binary"
	"encoding/xml"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing/iotest"
	"time"

	"sidecar.io/e2e/suites/s3-reads/compare"
	"sidecar.io/e2e/suites/s3-reads/content"
	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

const (
	partSize  = 5 * mib
	chunkSize = 64 << 10
)

var errAbandoned = errors.New("the client gave up")

// write sends a write through the listener, and checks its status and its effect at the origin.
func (t *trial) write(step Step, o *object) (compare.Verdict, string) {
	before := t.origin.Find(o.path)
	var got reply
	var err error
	// want is nil for a deletion.
	var want content.Content
	status := http.StatusOK
	switch step.Action {
	case Put:
		want, status = content.Seeded{Seed: step.Object.Seed, Length: step.Object.Size}, step.status(before)
		got, err = t.upload(step, o, bytesOf(want))
	case Copy:
		source := t.objects[0]
		t.name(source)
		if version := t.origin.Find(source.path); version != nil {
			want = version.Content
		} else {
			status = http.StatusNotFound
		}
		got, err = t.copy(source, o)
	case Delete:
		request := t.newRequest(http.MethodDelete, o.path, "")
		t.sign(request, Owner)
		status = http.StatusNoContent
		got, err = t.call(request)
	case DeleteMany:
		got, err = t.deleteMany(o)
	}
	succeeds := status < http.StatusMultipleChoices && step.Failure == ""
	if t.isForbidden(o.key, Owner) {
		succeeds = false
		if step.Action != DeleteMany {
			status = http.StatusForbidden
		}
	}
	after := t.origin.Find(o.path)
	if succeeds || after != before {
		t.locked(func() {
			o.history, o.written, o.asked, o.exchanges = append(o.history, after), len(o.history), nil, nil
		})
	}
	switch {
	case !succeeds && after != before, succeeds && !holds(after, want):
		return WrongEffect, fmt.Sprintf("after %d %v", got.status, err)
	case step.Failure == Abandoned, err != nil && (status == http.StatusForbidden || step.Failure == Throttled):
		// An origin that refuses an upload may close the connection before it has read the body.
	case err != nil:
		return compare.NoResponse, err.Error()
	case got.status != status:
		return compare.WrongStatus, fmt.Sprintf("%d instead of %d: %.300s", got.status, status, got.body)
	}
	return compare.Same, ""
}

// status returns the status of an upload's last response.
func (s Step) status(current *origin.Object) int {
	switch {
	case s.Failure == BadDigest:
		return http.StatusBadRequest
	case s.Failure == Throttled:
		return http.StatusServiceUnavailable
	case s.Failure == Conflict && current == nil:
		return http.StatusNotFound
	case s.Failure == Conflict:
		return http.StatusPreconditionFailed
	}
	return http.StatusOK
}

func bytesOf(c content.Content) []byte {
	buffer := bytes.NewBuffer(make([]byte, 0, c.Size()))
	content.Copy(buffer, c)
	return buffer.Bytes()
}

func holds(version *origin.Object, want content.Content) bool {
	if version == nil || want == nil {
		return version == nil && want == nil
	}
	return version.Content.Size() == want.Size() && content.HasPrefix(want, bytesOf(version.Content))
}

func (t *trial) copy(source, target *object) (reply, error) {
	request := t.newRequest(http.MethodPut, target.path, "")
	request.Header.Set("X-Amz-Copy-Source", t.newRequest("", source.path, "").URL.RawPath)
	request.Header.Set("X-Amz-Metadata-Directive", "REPLACE")
	t.sign(request, Owner)
	return t.call(request)
}

func (t *trial) deleteMany(o *object) (reply, error) {
	var key strings.Builder
	xml.EscapeText(&key, []byte(o.key))
	request := t.newRequest(http.MethodPost, t.bucketPath(), "delete=")
	body := fmt.Appendf(nil, "<Delete><Object><Key>%s</Key></Object></Delete>", key.String())
	request.Header.Set("Content-Md5", contentMD5(body))
	t.signBody(request, Hashed, body)
	return t.call(request)
}

func (t *trial) upload(step Step, o *object, data []byte) (reply, error) {
	if step.Form == Multipart {
		return t.uploadParts(step, o, data)
	}
	request := t.newRequest(http.MethodPut, o.path, "")
	label(request, step)
	return t.commit(request, step, step.Form, data)
}

func label(r *http.Request, step Step) {
	r.Header.Set("Content-Type", "application/x-"+string(step.Form))
	r.Header.Set("X-Amz-Meta-Seed", fmt.Sprint(step.Object.Seed))
}

// commit sends the request that creates the object, with the step's failure.
func (t *trial) commit(r *http.Request, step Step, form Form, body []byte) (reply, error) {
	switch step.Failure {
	case BadDigest:
		r.Header.Set("Content-Md5", contentMD5([]byte("other bytes")))
	case Conflict:
		r.Header.Set("If-Match", `"other"`)
	case Throttled:
		fault := slowDown(r.URL.Path)
		fault.Method = r.Method
		defer t.addFault(fault)()
	case Abandoned:
		// An empty body cannot end early.
		body = append(body, 0, 0)
	}
	t.signBody(r, form, body)
	if whole := r.GetBody; step.Failure == Abandoned {
		r.GetBody = func() (io.ReadCloser, error) {
			body, err := whole()
			return io.NopCloser(io.MultiReader(io.LimitReader(body, r.ContentLength/2), iotest.ErrReader(errAbandoned))), err
		}
	}
	return t.call(r)
}

// uploadParts sends the parts from the last to the first. It may first send other bytes for part 1, and a part that the
// object does not use.
func (t *trial) uploadParts(step Step, o *object, data []byte) (reply, error) {
	request := t.newRequest(http.MethodPost, o.path, "uploads=")
	label(request, step)
	t.sign(request, Owner)
	created, err := t.call(request)
	var upload struct{ UploadId string }
	if err != nil || created.status != http.StatusOK || xml.Unmarshal(created.body, &upload) != nil {
		return created, err
	}
	type part struct {
		number int
		data   []byte
		isUsed bool
	}
	parts := []part{{1, data[:min(int64(len(data)), partSize)], true}}
	if int64(len(data)) > partSize {
		parts = slices.Insert(parts, 0, part{3, data[partSize:], true})
	}
	if step.Object.Seed%3 == 0 {
		parts = slices.Insert(parts, 0, part{1, []byte("replaced"), false}, part{2, []byte("unused"), false})
	}
	query, listed := "uploadId="+url.QueryEscape(upload.UploadId), ""
	for _, p := range parts {
		request := t.newRequest(http.MethodPut, o.path, fmt.Sprintf("partNumber=%d&%s", p.number, query))
		t.signBody(request, []Form{Hashed, Unsigned, Chunked, Trailer}[step.Object.Seed%4], p.data)
		sent, err := t.call(request)
		if err != nil || sent.status != http.StatusOK {
			return sent, err
		}
		listed = when(p.isUsed, fmt.Sprintf("<Part><PartNumber>%d</PartNumber><ETag>%s</ETag></Part>", p.number, sent.etag)) + listed
	}
	if step.Failure != "" {
		abort := t.newRequest(http.MethodDelete, o.path, query)
		t.sign(abort, Owner)
		defer t.call(abort)
	}
	if step.Failure == Abandoned {
		return reply{}, errAbandoned
	}
	document := "<CompleteMultipartUpload>" + listed + "</CompleteMultipartUpload>"
	return t.commit(t.newRequest(http.MethodPost, o.path, query), step, Hashed, []byte(document))
}

// signBody signs a request, and gives it the data in the form's encoding.
func (t *trial) signBody(r *http.Request, form Form, data []byte) {
	switch form {
	case Chunked:
		setBody(r, t.key(Owner).SignChunked(r, testbed.Region, time.Now(), data, chunkSize))
		return
	case Hashed:
		r.Header.Set("X-Amz-Content-Sha256", sigv4.Hash(data))
	case Trailer:
		r.Header.Set("Content-Encoding", "aws-chunked")
		r.Header.Set("X-Amz-Content-Sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER")
		r.Header.Set("X-Amz-Decoded-Content-Length", strconv.Itoa(len(data)))
		r.Header.Set("X-Amz-Trailer", "x-amz-checksum-crc32")
		var encoded []byte
		for chunk := range slices.Chunk(data, chunkSize) {
			encoded = fmt.Appendf(encoded, "%x\r\n%s\r\n", len(chunk), chunk)
		}
		sum := base64.StdEncoding.EncodeToString(binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(data)))
		data = fmt.Appendf(encoded, "0\r\nx-amz-checksum-crc32:%s\r\n\r\n", sum)
	}
	t.sign(r, Owner)
	setBody(r, data)
}

func contentMD5(data []byte) string {
	sum := md5.Sum(data)
	return base64.StdEncoding.EncodeToString(sum[:])
}
