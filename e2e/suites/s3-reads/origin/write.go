package origin

import (
	"cmp"
	"encoding/xml"
	"net/http"
	"slices"
	"strings"
	"time"
)

// storedHeaders are kept with an object, as are x-amz-meta-*.
var storedHeaders = []string{"Cache-Control", "Content-Disposition", "Content-Encoding", "Content-Language", "Content-Type", "Expires"}

func (o *Origin) putObject(c *call) *Answer {
	p, rejection := readPayload(c)
	if rejection != nil {
		return rejection
	}
	object := &Object{
		Content:  p.data,
		header:   metadata(c.Header),
		checksum: checksumKind{algorithm: cmp.Or(p.algorithm, defaultChecksum)},
	}
	if rejection := o.commit(c, object); rejection != nil {
		return rejection
	}
	answer := newAnswer(http.StatusOK).with("ETag", c.bucket.Dialect.quote(object.ETag))
	return answer.with("X-Amz-Version-Id", object.VersionID).with(checksumPrefix+p.algorithm, p.checksum)
}

// commit stores an uploaded object, or returns why the request's conditions forbid that ("How to prevent object
// overwrites with conditional writes" in the S3 user guide).
func (o *Origin) commit(c *call, object *Object) *Answer {
	object.Modified = o.Now().Truncate(time.Second)
	object.computeETag()
	ifMatch := c.Header.Get("If-Match")
	return c.bucket.putIf(c.key, object, func(current *Object) *Answer {
		switch {
		case ifMatch != "" && current == nil:
			return failure(http.StatusNotFound, "NoSuchKey")
		case ifMatch != "" && !listsETag(ifMatch, current.ETag), c.Header.Get("If-None-Match") == "*" && current != nil:
			return failure(http.StatusPreconditionFailed, "PreconditionFailed")
		}
		return nil
	})
}

func metadata(request http.Header) http.Header {
	header := http.Header{"Content-Type": {defaultContentType}}
	for name, values := range request {
		if slices.Contains(storedHeaders, name) || strings.HasPrefix(name, "X-Amz-Meta-") {
			header[name] = values
		}
	}
	// aws-chunked describes only the upload.
	codings := strings.ReplaceAll(strings.Join(header.Values("Content-Encoding"), ","), "aws-chunked", "")
	header.Del("Content-Encoding")
	if codings = strings.Trim(codings, ", "); codings != "" {
		header.Set("Content-Encoding", codings)
	}
	return header
}

func deleteObjects(c *call) *Answer {
	type entry struct {
		Key  string
		Code string `xml:",omitempty"`
	}
	var request struct {
		Quiet  bool
		Object []entry
	}
	if rejection := readDocument(c, &request); rejection != nil {
		return rejection
	}
	var result struct {
		XMLName xml.Name `xml:"DeleteResult"`
		Deleted []entry
		Error   []entry
	}
	for _, object := range request.Object {
		if !c.rights.cover(object.Key) {
			result.Error = append(result.Error, entry{object.Key, "AccessDenied"})
			continue
		}
		c.bucket.delete(object.Key)
		if !request.Quiet {
			result.Deleted = append(result.Deleted, object)
		}
	}
	return document(http.StatusOK, result)
}

func readDocument(c *call, value any) *Answer {
	p, rejection := readPayload(c)
	if rejection == nil && xml.Unmarshal(p.data, value) != nil {
		return failure(http.StatusBadRequest, "MalformedXML")
	}
	return rejection
}
