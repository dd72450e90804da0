package origin

import (
	"cmp"
	"encoding/hex"
	"encoding/xml"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

const maxListedKeys = 1000

type listing struct {
	XMLName               xml.Name `xml:"http://s3.amazonaws.com/doc/2006-03-01/ ListBucketResult"`
	Name, Prefix          string
	Delimiter             string `xml:",omitempty"`
	KeyCount, MaxKeys     int
	IsTruncated           bool
	NextContinuationToken string `xml:",omitempty"`
	Contents              []listedObject
	CommonPrefixes        []listedPrefix
}

type listedObject struct {
	Key, LastModified, ETag string
	Size                    int64
	StorageClass            string
}

type listedPrefix struct{ Prefix string }

// list answers ListObjectsV2. A continuation token is the last key that a page covered.
func (b *bucket) list(query url.Values) *Answer {
	result := listing{Name: b.name, Prefix: query.Get("prefix"), Delimiter: query.Get("delimiter"), MaxKeys: maxListedKeys}
	if limit, err := strconv.Atoi(query.Get("max-keys")); err == nil {
		result.MaxKeys = min(limit, maxListedKeys)
	}
	token, err := hex.DecodeString(query.Get("continuation-token"))
	if err != nil {
		return failure(http.StatusBadRequest, "InvalidArgument")
	}
	last := cmp.Or(string(token), query.Get("start-after"))
	b.mutex.Lock()
	defer b.mutex.Unlock()
	for _, key := range slices.Sorted(maps.Keys(b.current)) {
		rest, matches := strings.CutPrefix(key, result.Prefix)
		if !matches || key <= last {
			continue
		}
		directory, _, isNested := strings.Cut(rest, result.Delimiter)
		isNested = isNested && result.Delimiter != ""
		prefix := listedPrefix{result.Prefix + directory + result.Delimiter}
		switch object := b.current[key]; {
		case isNested && slices.Contains(result.CommonPrefixes, prefix):
		case result.KeyCount >= result.MaxKeys:
			result.IsTruncated, result.NextContinuationToken = true, hex.EncodeToString([]byte(last))
			return document(http.StatusOK, result)
		case isNested:
			result.CommonPrefixes = append(result.CommonPrefixes, prefix)
		default:
			modified := object.Modified.Format("2006-01-02T15:04:05.000Z")
			result.Contents = append(result.Contents, listedObject{key, modified, b.Dialect.quote(object.ETag), object.Content.Size(), "STANDARD"})
		}
		last, result.KeyCount = key, len(result.Contents)+len(result.CommonPrefixes)
	}
	return document(http.StatusOK, result)
}
