// Package sigv4 computes AWS Signature Version 4 as S3 does, following "Authenticating Requests (AWS Signature
// Version 4)" in the S3 API reference.
package sigv4

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	Algorithm       = "AWS4-HMAC-SHA256"
	TimeFormat      = "20060102T150405Z"
	UnsignedPayload = "UNSIGNED-PAYLOAD"
)

// Signer computes signatures for one secret, region and moment.
type Signer struct {
	Secret, Region string
	Time           time.Time
}

// Scope returns the part of a credential that follows the access key ID.
func (s Signer) Scope() string {
	return s.Time.UTC().Format("20060102") + "/" + s.Region + "/s3/aws4_request"
}

// Request returns the signature of a request. The names of the headers must be in lower case, and sorted.
func (s Signer) Request(r *http.Request, headers []string, payloadHash string) string {
	lines := []string{r.Method, strings.ReplaceAll(escape(r.URL.Path), "%2F", "/"), canonicalQuery(r)}
	for _, name := range headers {
		lines = append(lines, name+":"+canonicalValue(r, name))
	}
	lines = append(lines, "", strings.Join(headers, ";"), payloadHash)
	return s.sign(Algorithm, Hash([]byte(strings.Join(lines, "\n"))))
}

// Chunk returns the signature of a chunk of an aws-chunked body.
func (s Signer) Chunk(previous string, chunk []byte) string {
	return s.sign(Algorithm+"-PAYLOAD", previous, Hash(nil), Hash(chunk))
}

// Trailer returns the signature of the trailer of an aws-chunked body.
func (s Signer) Trailer(previous string, trailer []byte) string {
	return s.sign(Algorithm+"-TRAILER", previous, Hash(trailer))
}

// Hash returns the SHA-256 of the data in hexadecimal.
func Hash(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

func (s Signer) sign(algorithm string, lines ...string) string {
	key := []byte("AWS4" + s.Secret)
	for part := range strings.SplitSeq(s.Scope(), "/") {
		key = mac(key, part)
	}
	lines = append([]string{algorithm, s.Time.UTC().Format(TimeFormat), s.Scope()}, lines...)
	return hex.EncodeToString(mac(key, strings.Join(lines, "\n")))
}

func mac(key []byte, message string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(message))
	return h.Sum(nil)
}

func canonicalQuery(r *http.Request) string {
	var pairs [][]string
	for name, values := range r.URL.Query() {
		for _, value := range values {
			if name != "X-Amz-Signature" {
				pairs = append(pairs, []string{escape(name), escape(value)})
			}
		}
	}
	slices.SortFunc(pairs, slices.Compare)
	joined := make([]string, len(pairs))
	for i, pair := range pairs {
		joined[i] = strings.Join(pair, "=")
	}
	return strings.Join(joined, "&")
}

func canonicalValue(r *http.Request, name string) string {
	// net/http moves these two out of the header map.
	switch name {
	case "host":
		return r.Host
	case "transfer-encoding":
		return strings.Join(r.TransferEncoding, ",")
	}
	return strings.Join(strings.Fields(strings.Join(r.Header.Values(name), ",")), " ")
}

func escape(text string) string {
	var escaped strings.Builder
	for _, c := range []byte(text) {
		if 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.IndexByte("-._~", c) >= 0 {
			escaped.WriteByte(c)
		} else {
			fmt.Fprintf(&escaped, "%%%02X", c)
		}
	}
	return escaped.String()
}
