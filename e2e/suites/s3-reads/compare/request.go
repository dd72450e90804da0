package compare

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

const presignedLifetime = 15 * time.Minute

// newRequest returns the signed request for a read.
func (t *trial) newRequest(ctx context.Context, read scenario.Read, address string) *http.Request {
	s := read.Shape
	// The host is part of a cache key, so it must not depend on which member is called.
	r := (&http.Request{Method: http.MethodGet, Host: "localhost", Header: http.Header{}}).WithContext(ctx)
	r.URL = &url.URL{Scheme: "http", Host: address, Path: t.path, RawQuery: t.query(s).Encode()}
	if s.Head {
		r.Method = http.MethodHead
	}
	unsigned := http.Header{}
	add := func(isSigned bool, name, value string) {
		if isSigned {
			r.Header.Set(name, value)
		} else {
			unsigned.Set(name, value)
		}
	}
	if s.Range != "" {
		add(s.SignsRange, "Range", s.Range)
	}
	if s.Condition != "" {
		add(s.SignsCondition, s.Condition, t.validator(s))
	}
	if s.AppendMD5 {
		add(true, "X-Amz-Te", "append-md5")
	}
	if s.ChecksumMode {
		add(true, "X-Amz-Checksum-Mode", "ENABLED")
	}
	if s.AcceptsGzip {
		add(s.LikeGo, "Accept-Encoding", "gzip")
	} else {
		add(s.LikeGo, "Accept-Encoding", "identity")
	}
	switch key := t.credentials(read.Caller); {
	case read.Caller == scenario.Anonymous:
	case s.Presigned:
		key.Presign(r, testbed.Region, time.Now(), presignedLifetime)
	default:
		key.Sign(r, testbed.Region, time.Now())
	}
	for name, values := range unsigned {
		r.Header[name] = values
	}
	return r
}

func (t *trial) query(s scenario.Shape) url.Values {
	query := url.Values{}
	if s.Extent == scenario.Part {
		query.Set("partNumber", strconv.Itoa(s.PartNumber))
	}
	if s.ByVersion {
		query.Set("versionId", t.version(s.OldVersion).VersionID)
	}
	if s.OverridesType {
		query.Set("response-content-type", "application/x-override")
	}
	if s.LikeGo && !s.Head {
		query.Set("x-id", "GetObject")
	}
	return query
}

func (t *trial) validator(s scenario.Shape) string {
	switch object := t.version(s.OldCondition); {
	case s.Condition == "If-Modified-Since" || s.Condition == "If-Unmodified-Since":
		return object.Modified.Format(http.TimeFormat)
	case s.Unquoted:
		return object.ETag
	default:
		return `"` + object.ETag + `"`
	}
}

// version returns the first or the latest version of the object, even if it has been deleted.
func (t *trial) version(first bool) *origin.Object {
	states := t.states()
	for i := len(states) - 1; !first && i > 0; i-- {
		if states[i] != nil {
			return states[i]
		}
	}
	return states[0]
}

func (t *trial) credentials(caller scenario.Caller) sigv4.Credentials {
	key := t.key
	switch caller {
	case scenario.Denied:
		return t.addKey(origin.Key{Denied: true})
	case scenario.WrongSecret:
		key.Secret = "wrong"
	case scenario.Expired:
		// This is the key that the earlier reads were allowed with.
		t.Testbed.Origin.ExpireKey(key.ID)
		t.key = t.addKey(origin.Key{})
	}
	return key
}
