package sigv4

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Credentials are an access key, with a token if it belongs to a session.
type Credentials struct {
	ID     string `json:"id"`
	Secret string `json:"secret"`
	Token  string `json:"token"`
}

// Sign adds an Authorization header that covers the request's present headers. It covers the body only if
// X-Amz-Content-Sha256 is among them.
func (c Credentials) Sign(r *http.Request, region string, now time.Time) {
	r.Header.Set("X-Amz-Date", now.UTC().Format(TimeFormat))
	payloadHash := cmp.Or(r.Header.Get("X-Amz-Content-Sha256"), UnsignedPayload)
	r.Header.Set("X-Amz-Content-Sha256", payloadHash)
	if c.Token != "" {
		r.Header.Set("X-Amz-Security-Token", c.Token)
	}
	signer, names := Signer{c.Secret, region, now}, headerNames(r)
	r.Header.Set("Authorization", fmt.Sprintf("%s Credential=%s/%s, SignedHeaders=%s, Signature=%s",
		Algorithm, c.ID, signer.Scope(), strings.Join(names, ";"), signer.Request(r, names, payloadHash)))
}

// Presign adds a signature to the query. It covers the request's present headers.
func (c Credentials) Presign(r *http.Request, region string, now time.Time, lifetime time.Duration) {
	signer, names := Signer{c.Secret, region, now}, headerNames(r)
	query := r.URL.Query()
	query.Set("X-Amz-Algorithm", Algorithm)
	query.Set("X-Amz-Credential", c.ID+"/"+signer.Scope())
	query.Set("X-Amz-Date", now.UTC().Format(TimeFormat))
	query.Set("X-Amz-Expires", strconv.Itoa(int(lifetime.Seconds())))
	query.Set("X-Amz-SignedHeaders", strings.Join(names, ";"))
	if c.Token != "" {
		query.Set("X-Amz-Security-Token", c.Token)
	}
	r.URL.RawQuery = query.Encode()
	r.URL.RawQuery += "&X-Amz-Signature=" + signer.Request(r, names, UnsignedPayload)
}

// SignChunked signs a request whose body is the data in signed chunks of a size, and returns that body.
func (c Credentials) SignChunked(r *http.Request, region string, now time.Time, data []byte, size int) []byte {
	r.Header.Set("Content-Encoding", "aws-chunked")
	r.Header.Set("X-Amz-Content-Sha256", "STREAMING-"+Algorithm+"-PAYLOAD")
	r.Header.Set("X-Amz-Decoded-Content-Length", strconv.Itoa(len(data)))
	c.Sign(r, region, now)
	_, signature, _ := strings.Cut(r.Header.Get("Authorization"), "Signature=")
	var body []byte
	for _, chunk := range append(slices.Collect(slices.Chunk(data, size)), nil) {
		signature = Signer{c.Secret, region, now}.Chunk(signature, chunk)
		body = fmt.Appendf(body, "%x;chunk-signature=%s\r\n%s\r\n", len(chunk), signature, chunk)
	}
	return body
}

// PresignV2 adds a signature of version 2 to a URL without a query, for a request without a type or x-amz-* headers.
func (c Credentials) PresignV2(r *http.Request, expires time.Time) {
	query := url.Values{"AWSAccessKeyId": {c.ID}, "Expires": {fmt.Sprint(expires.Unix())}}
	lines := []string{r.Method, "", "", query.Get("Expires")}
	if c.Token != "" {
		query.Set("x-amz-security-token", c.Token)
		lines = append(lines, "x-amz-security-token:"+c.Token)
	}
	h := hmac.New(sha1.New, []byte(c.Secret))
	h.Write([]byte(strings.Join(append(lines, r.URL.EscapedPath()), "\n")))
	query.Set("Signature", base64.StdEncoding.EncodeToString(h.Sum(nil)))
	r.URL.RawQuery = query.Encode()
}

func headerNames(r *http.Request) []string {
	names := []string{"host"}
	for name := range r.Header {
		names = append(names, strings.ToLower(name))
	}
	slices.Sort(names)
	return names
}
