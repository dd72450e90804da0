package origin

import (
	"net/http"
	"strconv"
)

// labels are the metadata that change without a new ETag.
type labels struct {
	tagCount  int
	legalHold string
}

// putLabel answers PutObjectTagging and PutObjectLegalHold for the current version of an object.
func putLabel(c *call) *Answer {
	var request struct {
		Tags   []struct{} `xml:"TagSet>Tag"`
		Status string
	}
	if rejection := readDocument(c, &request); rejection != nil {
		return rejection
	}
	b := c.bucket
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if b.current[c.key] == nil {
		return failure(http.StatusNotFound, "NoSuchKey")
	}
	object := *b.current[c.key]
	if c.URL.Query().Has("tagging") {
		object.labels.tagCount = len(request.Tags)
	} else {
		object.labels.legalHold = request.Status
	}
	b.current[c.key] = &object
	if b.Versioned {
		b.versions[c.key][object.VersionID] = &object
	}
	return newAnswer(http.StatusOK)
}

// withLabels adds the labels to a 200 or 206, but not to a 304. GetObject in the S3 API reference says that each needs its
// own permission.
func (a *Answer) withLabels(object *Object, rights Rights) *Answer {
	if a.Status >= http.StatusMultipleChoices || rights.HidesLabels {
		return a
	}
	if object.labels.tagCount > 0 {
		a.with("X-Amz-Tagging-Count", strconv.Itoa(object.labels.tagCount))
	}
	return a.with("X-Amz-Object-Lock-Legal-Hold", object.labels.legalHold)
}
