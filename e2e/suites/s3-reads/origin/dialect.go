package origin

import (
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// Dialect names the service whose answers to reads a bucket imitates. Only AWS implements append-md5.
type Dialect string

const (
	// AWS follows GetObject and HeadObject in the S3 API reference.
	AWS Dialect = "aws"
	// Ceph answers partNumber with the ETag of the part, as RGW did before ceph/ceph#65194.
	Ceph Dialect = "ceph"
	// CephUnquoted sends ETags without quotes, which xtream1101/s3-concat#14 reports of RGW.
	CephUnquoted Dialect = "ceph-unquoted"
	// GCS adds x-goog-* headers. It decompresses a gzip object for a client that does not accept gzip, and then ignores
	// Range (https://cloud.google.com/storage/docs/transcoding). Google's Rust client recognizes such a response by
	// Warning or X-Guploader-Response-Body-Transformations.
	GCS Dialect = "gcs"
	// R2 compresses text for a client that accepts gzip, and then sends no length (rclone/rclone#8137) and a weak ETag
	// (cloudflare/cloudflare-docs#5469).
	R2 Dialect = "r2"
	// Versity answers partNumber with 200 and no range. versity/versitygw#2074 reports that for objects of one part.
	// Here it applies to every part, because that is what a cache could mistake for the whole object.
	Versity Dialect = "versitygw"
)

// Dialects lists all dialects.
var Dialects = []Dialect{AWS, Ceph, CephUnquoted, GCS, R2, Versity}

// UnmarshalText rejects an unknown name.
func (d *Dialect) UnmarshalText(name []byte) error {
	if *d = Dialect(name); !slices.Contains(Dialects, *d) {
		return fmt.Errorf("unknown dialect %q; choose from %v", name, Dialects)
	}
	return nil
}

func (d Dialect) quote(etag string) string {
	if d == CephUnquoted {
		return etag
	}
	return `"` + etag + `"`
}

// transcode returns the response with another content coding than the stored one, or nil if there is none.
func (d Dialect) transcode(object *Object, r *http.Request) *Answer {
	acceptsGzip := strings.Contains(r.Header.Get("Accept-Encoding"), "gzip")
	answer := d.describe(object, object.ETag)
	switch {
	case d == GCS && object.isGzip() && !acceptsGzip:
		plain, err := decompress(object.Content)
		if err != nil {
			return failure(http.StatusBadRequest, "InvalidArgument")
		}
		answer.Body = plain
		answer.Header.Del("Content-Encoding")
		answer.with("Warning", "214 UploadServer gunzipped").with("X-Guploader-Response-Body-Transformations", "gunzipped")
	case d == R2 && object.isText() && !object.isGzip() && acceptsGzip && r.Header.Get("Range") == "" && !r.URL.Query().Has("partNumber"):
		answer.Body = compress(object.Content)
		answer.with("Content-Encoding", "gzip")
	default:
		return nil
	}
	answer.Header.Del("Accept-Ranges")
	return answer.with("ETag", "W/"+d.quote(object.ETag))
}

// addServiceHeaders adds the headers that the service sends with every object.
func (d Dialect) addServiceHeaders(answer *Answer, object *Object) {
	switch d {
	case AWS:
		answer.with("X-Amz-Server-Side-Encryption", "AES256")
	case R2:
		answer.with("Vary", "Accept-Encoding")
	case GCS:
		answer.with("X-Goog-Generation", fmt.Sprint(object.Modified.UnixMicro())).with("X-Goog-Metageneration", "1")
		answer.with("X-Goog-Stored-Content-Length", fmt.Sprint(object.Content.Size()))
		answer.with("X-Goog-Stored-Content-Encoding", "identity")
		answer.with("X-Goog-Hash", "crc32c="+checksumOf("crc32c", object.Content))
		if object.isGzip() {
			answer.Header.Add("X-Goog-Hash", "md5="+base64.StdEncoding.EncodeToString(digest(md5.New, object.Content)))
			answer.with("X-Goog-Stored-Content-Encoding", "gzip").with("Vary", "Accept-Encoding")
		}
	}
}
