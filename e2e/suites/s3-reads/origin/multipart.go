package origin

import (
	"crypto/rand"
	"encoding/xml"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"sidecar.io/e2e/suites/s3-reads/content"
)

const (
	maxParts    = 10000
	minPartSize = 5 << 20
)

// upload is a multipart upload in progress.
type upload struct {
	header   http.Header
	checksum checksumKind

	mutex sync.Mutex
	parts map[int]content.Bytes
}

func (o *Origin) multipart(c *call) *Answer {
	if c.Method == http.MethodPost && c.URL.Query().Has("uploads") {
		return o.createUpload(c)
	}
	o.mutex.Lock()
	u := o.uploads[c.URL.Query().Get("uploadId")]
	o.mutex.Unlock()
	switch {
	case u == nil:
		return failure(http.StatusNotFound, "NoSuchUpload")
	case c.Method == http.MethodPut:
		return u.addPart(c)
	case c.Method == http.MethodPost:
		return o.completeUpload(c, u)
	case c.Method == http.MethodDelete:
		o.removeUpload(c)
		return newAnswer(http.StatusNoContent)
	}
	return failure(http.StatusNotImplemented, "NotImplemented")
}

func (o *Origin) createUpload(c *call) *Answer {
	u := &upload{header: metadata(c.Header), checksum: checksumKind{algorithm: defaultChecksum}, parts: map[int]content.Bytes{}}
	if algorithm := strings.ToLower(c.Header.Get(checksumPrefix + "Algorithm")); checksumAlgorithms[algorithm] != nil {
		u.checksum = checksumKind{algorithm, algorithm != defaultChecksum && c.Header.Get(checksumPrefix+"Type") != "FULL_OBJECT"}
	}
	id := rand.Text()
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.uploads[id] = u
	return document(http.StatusOK, struct {
		XMLName               xml.Name `xml:"InitiateMultipartUploadResult"`
		Bucket, Key, UploadId string
	}{Bucket: c.bucketName, Key: c.key, UploadId: id})
}

func (o *Origin) completeUpload(c *call, u *upload) *Answer {
	var request struct{ Part []listedPart }
	if rejection := readDocument(c, &request); rejection != nil {
		return rejection
	}
	object, rejection := u.assemble(request.Part)
	if rejection == nil {
		rejection = o.commit(c, object)
	}
	if rejection != nil {
		return rejection
	}
	o.removeUpload(c)
	return document(http.StatusOK, struct {
		XMLName           xml.Name `xml:"CompleteMultipartUploadResult"`
		Bucket, Key, ETag string
	}{Bucket: c.bucketName, Key: c.key, ETag: c.bucket.Dialect.quote(object.ETag)}).with("X-Amz-Version-Id", object.VersionID)
}

func (o *Origin) removeUpload(c *call) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	delete(o.uploads, c.URL.Query().Get("uploadId"))
}

func (u *upload) addPart(c *call) *Answer {
	number, err := strconv.Atoi(c.URL.Query().Get("partNumber"))
	if err != nil || number < 1 || number > maxParts {
		return failure(http.StatusBadRequest, "InvalidArgument")
	}
	p, rejection := readPayload(c)
	if rejection != nil {
		return rejection
	}
	u.mutex.Lock()
	u.parts[number] = p.data
	u.mutex.Unlock()
	return newAnswer(http.StatusOK).with("ETag", c.bucket.Dialect.quote(etagOf(p.data))).with(checksumPrefix+p.algorithm, p.checksum)
}

type listedPart struct {
	PartNumber int
	ETag       string
}

func (u *upload) assemble(listed []listedPart) (*Object, *Answer) {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	if len(listed) == 0 {
		return nil, failure(http.StatusBadRequest, "MalformedXML")
	}
	object := &Object{header: u.header, checksum: u.checksum}
	var data content.Bytes
	for i, entry := range listed {
		switch part, found := u.parts[entry.PartNumber]; {
		case !found || !listsETag(entry.ETag, etagOf(part)):
			return nil, failure(http.StatusBadRequest, "InvalidPart")
		case i > 0 && entry.PartNumber <= listed[i-1].PartNumber:
			return nil, failure(http.StatusBadRequest, "InvalidPartOrder")
		case i < len(listed)-1 && len(part) < minPartSize:
			return nil, failure(http.StatusBadRequest, "EntityTooSmall")
		default:
			object.parts = append(object.parts, content.Slice{Offset: data.Size(), Length: part.Size()})
			data = append(data, part...)
		}
	}
	object.Content = data
	for i := range object.parts {
		object.parts[i].Of = data
	}
	return object, nil
}
