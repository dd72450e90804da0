package origin

import (
	"encoding/xml"
	"net/http"
	"net/url"
	"strings"
)

// copyObject answers CopyObject for the current version of an object, with its metadata and tags.
func (o *Origin) copyObject(c *call) *Answer {
	path, err := url.PathUnescape(c.Header.Get("X-Amz-Copy-Source"))
	if err != nil || c.URL.Query().Has("uploadId") {
		return failure(http.StatusNotImplemented, "NotImplemented")
	}
	name, key, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	if name != c.bucketName {
		return failure(http.StatusNotImplemented, "NotImplemented")
	}
	if !c.mayRead(key) {
		return failure(http.StatusForbidden, "AccessDenied")
	}
	source := c.bucket.find(key, "")
	if source == nil {
		return failure(http.StatusNotFound, "NoSuchKey")
	}
	object := &Object{Content: source.Content, header: source.header, checksum: checksumKind{algorithm: defaultChecksum}}
	object.labels.tagCount = source.labels.tagCount
	if rejection := o.commit(c, object); rejection != nil {
		return rejection
	}
	return document(http.StatusOK, struct {
		XMLName xml.Name `xml:"CopyObjectResult"`
		ETag    string
	}{ETag: c.bucket.Dialect.quote(object.ETag)})
}
