package origin

import (
	"crypto/sha1"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"hash"
	"hash/crc32"
	"hash/crc64"

	"sidecar.io/e2e/suites/s3-reads/content"
)

const checksumPrefix = "X-Amz-Checksum-"

// defaultChecksum is what S3 adds to an upload that has none ("Checking object integrity" in the S3 user guide).
const defaultChecksum = "crc64nvme"

var checksumAlgorithms = map[string]func() hash.Hash{
	"crc32":     func() hash.Hash { return crc32.NewIEEE() },
	"crc32c":    func() hash.Hash { return crc32.New(crc32.MakeTable(crc32.Castagnoli)) },
	"crc64nvme": func() hash.Hash { return crc64.New(nvmeTable) },
	"sha1":      sha1.New,
	"sha256":    sha256.New,
}

var nvmeTable = crc64.MakeTable(0x9a6c9329ac4bc9b5)

// checksumKind says how an object's checksum is computed. A composite one is a checksum of the parts' checksums.
type checksumKind struct {
	algorithm string
	composite bool
}

// addChecksum adds the checksum of a whole object, or of a part that has its own. S3 has none for other ranges.
func (a *Answer) addChecksum(object *Object, span content.Slice, isPart bool) {
	kind := object.checksum
	name := checksumPrefix + kind.algorithm
	switch {
	case kind.composite && isPart:
		a.with(name, checksumOf(kind.algorithm, span)).with(checksumPrefix+"Type", "COMPOSITE")
	case span.Length != object.Content.Size():
	case kind.composite:
		sum := base64.StdEncoding.EncodeToString(digestOfParts(checksumAlgorithms[kind.algorithm], object.parts))
		a.with(name, fmt.Sprintf("%s-%d", sum, len(object.parts))).with(checksumPrefix+"Type", "COMPOSITE")
	default:
		a.with(name, checksumOf(kind.algorithm, span)).with(checksumPrefix+"Type", "FULL_OBJECT")
	}
}

func checksumOf(algorithm string, c content.Content) string {
	return base64.StdEncoding.EncodeToString(digest(checksumAlgorithms[algorithm], c))
}

func digest(newHash func() hash.Hash, c content.Content) []byte {
	h := newHash()
	content.Copy(h, c)
	return h.Sum(nil)
}

func digestOfParts(newHash func() hash.Hash, parts []content.Slice) []byte {
	h := newHash()
	for _, part := range parts {
		h.Write(digest(newHash, part))
	}
	return h.Sum(nil)
}
