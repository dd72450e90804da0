package jobs

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"sidecar.io/e2e/suites/s3-reads/compare"
)

// list reads all pages of the folder's listing, through the listener and directly.
func (t *trial) list(options string) (compare.Verdict, string) {
	query, _ := url.ParseQuery(options)
	query.Set("prefix", t.prefix)
	for {
		request := t.newRequest(http.MethodGet, t.bucketPath(), query.Encode())
		t.sign(request, Owner)
		got, err := t.call(request)
		request.URL.Host = t.originAddress
		want, directErr := t.call(request)
		var page struct {
			IsTruncated                         bool
			NextContinuationToken, EncodingType string
			Contents                            []struct{ Key string }
		}
		if err := errors.Join(err, directErr, xml.Unmarshal(want.body, &page)); err != nil {
			return compare.NoResponse, err.Error()
		}
		switch {
		case got.status != http.StatusOK || !bytes.Equal(got.body, want.body):
			return compare.WrongBytes, fmt.Sprintf("%d %.300s", got.status, got.body)
		case !page.IsTruncated:
			return compare.Same, ""
		case query.Has("list-type"):
			query.Set("continuation-token", page.NextContinuationToken)
		default:
			last := page.Contents[len(page.Contents)-1].Key
			decoded, _ := url.QueryUnescape(last)
			query.Set("marker", cmp.Or(when(page.EncodingType != "", decoded), last))
		}
	}
}
