package origin

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/md5"
	"fmt"
	"net/http"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/content"
)

// Object is one version of an object. It does not change once it is stored.
type Object struct {
	Content content.Content
	// ETag has no quotes.
	ETag      string
	VersionID string
	Modified  time.Time

	// header has Content-Type and the other metadata that the writer chose.
	header http.Header
	// parts is empty unless the object came from a multipart upload.
	parts    []content.Slice
	checksum checksumKind
	labels   labels
}

// Recipe describes an object whose bytes are computed from a seed.
type Recipe struct {
	Seed uint64 `json:"seed"`
	Size int64  `json:"size"`
	// PartSize makes the object the result of a multipart upload.
	PartSize    int64  `json:"partSize"`
	ContentType string `json:"contentType"`
	// Gzip stores the bytes compressed, with Content-Encoding: gzip.
	Gzip bool `json:"gzip"`
}

// Build returns the object. It is old enough for any cache to store it.
func (r Recipe) Build() *Object {
	object := &Object{
		Content:  content.Seeded{Seed: r.Seed, Length: r.Size},
		Modified: time.Date(2020, time.January, 1, 0, 0, int(r.Seed%1e6), 0, time.UTC),
		header: http.Header{
			"Content-Type":    {cmp.Or(r.ContentType, defaultContentType)},
			"X-Amz-Meta-Seed": {fmt.Sprint(r.Seed)},
		},
		checksum: checksumKind{algorithm: "crc32", composite: r.PartSize > 0 && r.Size > 0},
	}
	if r.Gzip {
		object.Content = compress(object.Content)
		object.header.Set("Content-Encoding", "gzip")
	}
	for offset, size := int64(0), object.Content.Size(); r.PartSize > 0 && offset < size; offset += r.PartSize {
		object.parts = append(object.parts, content.Slice{Of: object.Content, Offset: offset, Length: min(r.PartSize, size-offset)})
	}
	object.computeETag()
	return object
}

// NewObject returns an object with the given bytes. It is old enough for any cache to store it.
func NewObject(c content.Content) *Object {
	object := &Object{
		Content:  c,
		Modified: time.Date(2020, time.January, 1, 0, 0, 0, 0, time.UTC),
		header:   http.Header{"Content-Type": {defaultContentType}},
		checksum: checksumKind{algorithm: "crc32"},
	}
	object.computeETag()
	return object
}

// Relabeled returns a later version with the same bytes and ETag, but other metadata.
func (o *Object) Relabeled() *Object {
	next := *o
	next.Modified = o.Modified.Add(time.Second)
	next.header = http.Header{"Content-Type": {"application/x-relabeled"}}
	return &next
}

const defaultContentType = "binary/octet-stream"

func (o *Object) computeETag() {
	if len(o.parts) == 0 {
		o.ETag = etagOf(o.Content)
	} else {
		o.ETag = fmt.Sprintf("%x-%d", digestOfParts(md5.New, o.parts), len(o.parts))
	}
}

func (o *Object) isGzip() bool { return o.header.Get("Content-Encoding") == "gzip" }
func (o *Object) isText() bool { return strings.HasPrefix(o.header.Get("Content-Type"), "text/") }

func etagOf(c content.Content) string { return fmt.Sprintf("%x", digest(md5.New, c)) }

// compress only adds gzip's framing, because the tests' bytes are random. Writes to memory cannot fail.
func compress(c content.Content) content.Bytes {
	var buffer bytes.Buffer
	writer, _ := gzip.NewWriterLevel(&buffer, gzip.NoCompression)
	content.Copy(writer, c)
	writer.Close()
	return buffer.Bytes()
}

func decompress(c content.Content) (content.Bytes, error) {
	var compressed, plain bytes.Buffer
	content.Copy(&compressed, c)
	reader, err := gzip.NewReader(&compressed)
	if err == nil {
		_, err = plain.ReadFrom(reader)
	}
	return plain.Bytes(), err
}
