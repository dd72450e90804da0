package origin

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"io"
	"net/http"
	"strconv"
	"strings"

	"sidecar.io/e2e/suites/s3-reads/content"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
)

// payload is the decoded and verified body of a request.
type payload struct {
	data content.Bytes
	// algorithm and checksum are empty unless the client sent a checksum.
	algorithm, checksum string
}

func readPayload(c *call) (payload, *Answer) {
	var p payload
	var err error
	if p.data, err = io.ReadAll(c.Body); err != nil {
		return p, failure(http.StatusBadRequest, "IncompleteBody")
	}
	fields := c.Header.Clone()
	switch claimed := c.signature.payloadHash; {
	case strings.HasPrefix(claimed, "STREAMING-"):
		var rejection *Answer
		if p.data, rejection = decodeChunks(p.data, c.signature, fields); rejection != nil {
			return p, rejection
		}
		trailer := c.Header.Get("X-Amz-Trailer")
		if strconv.Itoa(len(p.data)) != c.Header.Get("X-Amz-Decoded-Content-Length") || trailer != "" && fields.Get(trailer) == "" {
			return p, failure(http.StatusBadRequest, "IncompleteBody")
		}
	case c.ContentLength < 0:
		return p, failure(http.StatusLengthRequired, "MissingContentLength")
	case claimed != sigv4.UnsignedPayload && claimed != sigv4.Hash(p.data):
		return p, failure(http.StatusBadRequest, "XAmzContentSHA256Mismatch")
	}
	if claimed := fields.Get("Content-Md5"); claimed != "" && claimed != base64.StdEncoding.EncodeToString(digest(md5.New, p.data)) {
		return p, failure(http.StatusBadRequest, "BadDigest")
	}
	for algorithm := range checksumAlgorithms {
		if claimed := fields.Get(checksumPrefix + algorithm); claimed != "" {
			p.algorithm, p.checksum = algorithm, claimed
		}
	}
	// In CompleteMultipartUpload, the checksum is that of the object.
	completesUpload := c.Method == http.MethodPost && c.URL.Query().Has("uploadId")
	if p.algorithm != "" && !completesUpload && p.checksum != checksumOf(p.algorithm, p.data) {
		return p, failure(http.StatusBadRequest, "BadDigest")
	}
	return p, nil
}

// decodeChunks decodes an aws-chunked body, verifies any signatures in it, and adds its trailer to the fields.
func decodeChunks(encoded []byte, s signature, fields http.Header) ([]byte, *Answer) {
	isSigned := strings.HasPrefix(s.payloadHash, "STREAMING-"+sigv4.Algorithm)
	previous := s.value
	var data []byte
	for {
		line, rest, _ := bytes.Cut(encoded, []byte("\r\n"))
		hexSize, claimed, _ := strings.Cut(string(line), ";chunk-signature=")
		size, err := strconv.ParseUint(hexSize, 16, 31)
		if err != nil || int(size) > len(rest) {
			return nil, failure(http.StatusBadRequest, "IncompleteBody")
		}
		if isSigned && claimed != s.Chunk(previous, rest[:size]) {
			return nil, failure(http.StatusForbidden, "SignatureDoesNotMatch")
		}
		previous, data = claimed, append(data, rest[:size]...)
		encoded = bytes.TrimPrefix(rest[size:], []byte("\r\n"))
		if size == 0 {
			break
		}
	}
	var trailer []byte
	for line := range strings.Lines(string(encoded)) {
		if name, value, found := strings.Cut(strings.TrimSpace(line), ":"); found {
			fields.Set(name, strings.TrimSpace(value))
			if name != "x-amz-trailer-signature" {
				trailer = append(trailer, name+":"+fields.Get(name)+"\n"...)
			}
		}
	}
	if isSigned && trailer != nil && fields.Get("X-Amz-Trailer-Signature") != s.Trailer(previous, trailer) {
		return nil, failure(http.StatusForbidden, "SignatureDoesNotMatch")
	}
	return data, nil
}
