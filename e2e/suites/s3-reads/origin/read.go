package origin

import (
	"crypto/md5"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"

	"sidecar.io/e2e/suites/s3-reads/content"
)

// Read returns the answer to an authorized GET or HEAD. The object is nil if it does not exist.
func (d Dialect) Read(object *Object, r *http.Request) *Answer {
	query := r.URL.Query()
	isPart := query.Has("partNumber")
	switch {
	case isPart && r.Header.Get("Range") != "":
		return explainedFailure(http.StatusBadRequest, "InvalidRequest", "Range and partNumber exclude each other")
	case object == nil && query.Has("versionId"):
		return failure(http.StatusNotFound, "NoSuchVersion")
	case object == nil:
		return failure(http.StatusNotFound, "NoSuchKey")
	}
	span, isPartial, unsatisfiable := selectBytes(object, r)
	etag := object.ETag
	if d == Ceph && isPart && unsatisfiable == nil {
		etag = etagOf(span)
	}
	if answer := d.checkConditions(object, etag, r.Header); answer != nil {
		return answer
	}
	if answer := d.transcode(object, r); answer != nil {
		return answer
	}
	if unsatisfiable != nil {
		return unsatisfiable
	}
	answer := d.describe(object, etag)
	answer.setBody(span)
	answer.Offset = span.Offset
	if isPart && len(object.parts) > 0 {
		answer.with("X-Amz-Mp-Parts-Count", strconv.Itoa(len(object.parts)))
	}
	if isPartial && !(d == Versity && isPart) {
		answer.Status = http.StatusPartialContent
		answer.with("Content-Range", fmt.Sprintf("bytes %d-%d/%d", span.Offset, span.Offset+span.Length-1, object.Content.Size()))
	}
	if d != GCS && strings.EqualFold(r.Header.Get("X-Amz-Checksum-Mode"), "ENABLED") {
		answer.addChecksum(object, span, isPart)
	}
	if d == AWS && r.Method == http.MethodGet && r.Header.Get("X-Amz-Te") == "append-md5" {
		answer.announceMD5()
	}
	for _, name := range storedHeaders {
		answer.with(name, query.Get("response-"+strings.ToLower(name)))
	}
	return answer
}

// describe returns a 200 with the object's metadata.
func (d Dialect) describe(object *Object, etag string) *Answer {
	answer := newAnswer(http.StatusOK)
	answer.Header = object.header.Clone()
	d.addValidators(answer, object, etag)
	d.addServiceHeaders(answer, object)
	return answer.with("Accept-Ranges", "bytes")
}

func (d Dialect) addValidators(answer *Answer, object *Object, etag string) {
	answer.with("ETag", d.quote(etag)).with("Last-Modified", object.Modified.Format(http.TimeFormat))
	answer.with("X-Amz-Version-Id", object.VersionID)
}

// announceMD5 changes the headers for a body that is followed by its MD5. S3 then answers a range with 200, and renames
// Content-Range (aws/aws-sdk-java-v2#1209 and #1861).
func (a *Answer) announceMD5() {
	a.Status = http.StatusOK
	a.with("X-Amz-Transfer-Encoding", "append-md5").with("X-Amz-Content-Range", a.Header.Get("Content-Range"))
	a.with("Content-Length", strconv.FormatInt(a.Body.Size()+md5.Size, 10))
	a.Header.Del("Content-Range")
}

// checkConditions returns a 412, a 304 or nil. A condition on the ETag overrides the one on the date.
func (d Dialect) checkConditions(object *Object, etag string, header http.Header) *Answer {
	ifMatch, ifNoneMatch := header.Get("If-Match"), header.Get("If-None-Match")
	unmodifiedSince, err := http.ParseTime(header.Get("If-Unmodified-Since"))
	if ifMatch != "" && !listsETag(ifMatch, etag) || ifMatch == "" && err == nil && object.Modified.After(unmodifiedSince) {
		return failure(http.StatusPreconditionFailed, "PreconditionFailed")
	}
	modifiedSince, err := http.ParseTime(header.Get("If-Modified-Since"))
	if listsETag(strings.ReplaceAll(ifNoneMatch, "W/", ""), etag) || ifNoneMatch == "" && err == nil && !object.Modified.After(modifiedSince) {
		answer := newAnswer(http.StatusNotModified)
		d.addValidators(answer, object, etag)
		return answer.with("Cache-Control", object.header.Get("Cache-Control"))
	}
	return nil
}

// listsETag accepts ETags with and without quotes, because Hadoop sends them without.
func listsETag(list, etag string) bool {
	for item := range strings.SplitSeq(list, ",") {
		if item = strings.TrimSpace(item); item == "*" || strings.Trim(item, `"`) == etag {
			return true
		}
	}
	return false
}

var singleRange = regexp.MustCompile(`^bytes=(\d*)-(\d*)$`)

// selectBytes returns the bytes that Range or partNumber asks for, or a rejection. S3 sends the whole object for several
// ranges (basho/riak_cs#304), a backward range (noobaa/noobaa-core#9889) or an If-Range that does not match
// (aws/aws-sdk-kotlin#1645).
func selectBytes(object *Object, r *http.Request) (span content.Slice, isPartial bool, rejection *Answer) {
	size := object.Content.Size()
	whole := content.Slice{Of: object.Content, Length: size}
	if query := r.URL.Query(); query.Has("partNumber") {
		switch number, err := strconv.Atoi(query.Get("partNumber")); {
		case err != nil || number < 1 || number > maxParts:
			return whole, false, failure(http.StatusBadRequest, "InvalidArgument")
		case number <= len(object.parts):
			return object.parts[number-1], true, nil
		case number == 1:
			return whole, size > 0, nil
		}
		return whole, false, failure(http.StatusRequestedRangeNotSatisfiable, "InvalidPartNumber")
	}
	match := singleRange.FindStringSubmatch(r.Header.Get("Range"))
	ifRange := r.Header.Get("If-Range")
	if match == nil || ifRange != "" && !listsETag(ifRange, object.ETag) && ifRange != object.Modified.Format(http.TimeFormat) {
		return whole, false, nil
	}
	first, firstErr := strconv.ParseInt(match[1], 10, 64)
	last, lastErr := strconv.ParseInt(match[2], 10, 64)
	switch {
	case firstErr != nil && lastErr != nil, firstErr == nil && lastErr == nil && last < first:
		return whole, false, nil
	case firstErr != nil:
		first, last = max(0, size-last), size-1
	case lastErr != nil || last >= size:
		last = size - 1
	}
	if first >= size {
		invalid := Error{Code: "InvalidRange", Message: "The range is not in the object", ActualObjectSize: fmt.Sprint(size)}
		return whole, false, invalid.answer(http.StatusRequestedRangeNotSatisfiable)
	}
	return content.Slice{Of: object.Content, Offset: first, Length: last - first + 1}, true, nil
}
