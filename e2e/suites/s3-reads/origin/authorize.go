package origin

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/sigv4"
)

// maxSkew is how far the time of a signature in the headers may be from the origin's.
const maxSkew = 15 * time.Minute

// signature is what a request claims about its sender.
type signature struct {
	sigv4.Signer
	keyID, token, value, payloadHash string
	headers                          []string
	// lifetime is zero unless the URL is presigned.
	lifetime time.Duration
}

// authorize returns the rejection of a request, or nil. As on AWS, this happens once, when the request starts. The
// statuses and codes are those of "Error responses" in the S3 API reference.
func (o *Origin) authorize(c *call) *Answer {
	if c.bucket == nil && c.bucketName == c.Host {
		return failure(http.StatusNotFound, "NoSuchBucket")
	}
	if c.Header.Get("Authorization") == "" && !c.URL.Query().Has("X-Amz-Signature") {
		c.rights = anonymousRights
		return checkRights(c)
	}
	s := &c.signature
	if !s.parse(c.Request) {
		return failure(http.StatusBadRequest, "AuthorizationHeaderMalformed")
	}
	if rejection := o.checkRegion(c); rejection != nil {
		return rejection
	}
	key, found := o.findKey(s.keyID)
	s.Secret = key.Secret
	now := o.Now().Add(key.clockOffset)
	switch unsigned := unsignedAmzHeader(c); {
	case !found:
		return failure(http.StatusForbidden, "InvalidAccessKeyId")
	case s.token != key.Token:
		return failure(http.StatusBadRequest, "InvalidToken")
	case !key.Expires.IsZero() && now.After(key.Expires):
		return explainedFailure(http.StatusBadRequest, "ExpiredToken", "The provided token has expired.")
	case s.lifetime == 0 && now.Sub(s.Time).Abs() > maxSkew:
		return failure(http.StatusForbidden, "RequestTimeTooSkewed")
	case s.lifetime != 0 && now.Sub(s.Time) > s.lifetime:
		return explainedFailure(http.StatusForbidden, "AccessDenied", "Request has expired")
	case s.lifetime != 0 && s.Time.Sub(now) > maxSkew:
		return explainedFailure(http.StatusForbidden, "AccessDenied", "Request is not yet valid")
	case s.payloadHash == "":
		return explainedFailure(http.StatusBadRequest, "InvalidRequest", "x-amz-content-sha256 is missing")
	case s.Request(c.Request, s.headers, s.payloadHash) != s.value:
		return failure(http.StatusForbidden, "SignatureDoesNotMatch")
	case unsigned != "":
		return explainedFailure(http.StatusForbidden, "AccessDenied", "This header is not signed: "+unsigned)
	case key.Denied:
		return failure(http.StatusForbidden, "AccessDenied")
	}
	c.rights = key.Rights
	return checkRights(c)
}

// checkRegion redirects a request that suits the endpoint but not the bucket, and rejects one that suits neither. SDKs
// read the bucket's region from either answer. With the bucket's region, this origin stands for its endpoint too.
func (o *Origin) checkRegion(c *call) *Answer {
	region := o.config.Region
	if c.bucket != nil {
		region = c.bucket.Region
	}
	switch c.signature.Region {
	case region:
		return nil
	case o.config.Region:
		return failure(http.StatusMovedPermanently, "PermanentRedirect").with("X-Amz-Bucket-Region", region)
	}
	rejection := Error{Code: "AuthorizationHeaderMalformed", Message: "The signature is for another region", Region: region}
	return rejection.answer(http.StatusBadRequest).with("X-Amz-Bucket-Region", region)
}

// unsignedAmzHeader returns an x-amz-* header that the signature should cover, but does not.
func unsignedAmzHeader(c *call) string {
	for name := range c.Header {
		name = strings.ToLower(name)
		if strings.HasPrefix(name, "x-amz-") && name != "x-amz-content-sha256" && !slices.Contains(c.signature.headers, name) {
			return name
		}
	}
	return ""
}

// parse reads the signature from the headers or the query, and reports whether it is well formed.
func (s *signature) parse(r *http.Request) bool {
	fields := r.URL.Query()
	if authorization := r.Header.Get("Authorization"); authorization != "" {
		algorithm, parameters, _ := strings.Cut(authorization, " ")
		fields.Set("X-Amz-Algorithm", algorithm)
		for parameter := range strings.SplitSeq(parameters, ",") {
			name, value, _ := strings.Cut(strings.TrimSpace(parameter), "=")
			fields.Set("X-Amz-"+name, value)
		}
		fields.Set("X-Amz-Date", r.Header.Get("X-Amz-Date"))
		fields.Set("X-Amz-Security-Token", r.Header.Get("X-Amz-Security-Token"))
		s.payloadHash = r.Header.Get("X-Amz-Content-Sha256")
	} else {
		seconds, err := strconv.Atoi(fields.Get("X-Amz-Expires"))
		if err != nil || seconds < 1 {
			return false
		}
		s.lifetime, s.payloadHash = time.Duration(seconds)*time.Second, sigv4.UnsignedPayload
	}
	var scope string
	var err error
	s.keyID, scope, _ = strings.Cut(fields.Get("X-Amz-Credential"), "/")
	if parts := strings.Split(scope, "/"); len(parts) > 1 {
		s.Region = parts[1]
	}
	s.Time, err = time.Parse(sigv4.TimeFormat, fields.Get("X-Amz-Date"))
	s.token, s.value = fields.Get("X-Amz-Security-Token"), fields.Get("X-Amz-Signature")
	s.headers = strings.Split(fields.Get("X-Amz-SignedHeaders"), ";")
	return err == nil && fields.Get("X-Amz-Algorithm") == sigv4.Algorithm && scope == s.Scope() &&
		slices.Contains(s.headers, "host")
}
