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
	EncodingType          string `xml:",omitempty"`
	KeyCount, MaxKeys     int
	IsTruncated           bool
	NextContinuationToken string `xml:",omitempty"`
	NextMarker            string `xml:",omitempty"`
	Contents              []listedObject
	CommonPrefixes        []listedPrefix
}

type listedObject struct {
	Key, LastModified, ETag string
	Size                    int64
	StorageClass            string
}

type listedPrefix struct{ Prefix string }

func (o *Origin) listBuckets() *Answer {
	type entry struct{ Name, CreationDate string }
	var result struct {
		XMLName xml.Name `xml:"http://s3.amazonaws.com/doc/2006-03-01/ ListAllMyBucketsResult"`
		Buckets []entry  `xml:"Buckets>Bucket"`
	}
	o.mutex.Lock()
	defer o.mutex.Unlock()
	for _, name := range slices.Sorted(maps.Keys(o.buckets)) {
		result.Buckets = append(result.Buckets, entry{name, "2020-01-01T00:00:00.000Z"})
	}
	return document(http.StatusOK, result)
}

// markerParameters are those of ListObjects, which has none that names the operation.
var markerParameters = []string{"prefix", "delimiter", "marker", "max-keys", "encoding-type", "x-id"}

func isListing(query url.Values) bool {
	for name := range query {
		if !slices.Contains(markerParameters, name) && !strings.HasPrefix(name, "X-Amz-") {
			return query.Get("list-type") == "2"
		}
	}
	return true
}

// list answers ListObjects and ListObjectsV2. A marker or continuation token is the last key that a page covered.
func (b *bucket) list(query url.Values) *Answer {
	result := listing{Name: b.name, Prefix: query.Get("prefix"), Delimiter: query.Get("delimiter"), MaxKeys: maxListedKeys}
	if limit, err := strconv.Atoi(query.Get("max-keys")); err == nil {
		result.MaxKeys = min(limit, maxListedKeys)
	}
	token, err := hex.DecodeString(query.Get("continuation-token"))
	if err != nil {
		return failure(http.StatusBadRequest, "InvalidArgument")
	}
	last := cmp.Or(string(token), query.Get("start-after"), query.Get("marker"))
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
			result.IsTruncated = true
			if query.Has("list-type") {
				result.NextContinuationToken = hex.EncodeToString([]byte(last))
			} else if result.Delimiter != "" {
				result.NextMarker = last
			}
			return result.answer(query)
		case isNested:
			result.CommonPrefixes = append(result.CommonPrefixes, prefix)
		default:
			modified := object.Modified.Format("2006-01-02T15:04:05.000Z")
			result.Contents = append(result.Contents, listedObject{key, modified, b.Dialect.quote(object.ETag), object.Content.Size(), "STANDARD"})
		}
		last, result.KeyCount = key, len(result.Contents)+len(result.CommonPrefixes)
	}
	return result.answer(query)
}

// answer applies encoding-type, with which S3 writes a space as a plus sign and keeps slashes.
func (l listing) answer(query url.Values) *Answer {
	if query.Get("encoding-type") == "url" {
		l.EncodingType = "url"
		names := []*string{&l.Prefix, &l.Delimiter, &l.NextMarker}
		for i := range l.Contents {
			names = append(names, &l.Contents[i].Key)
		}
		for i := range l.CommonPrefixes {
			names = append(names, &l.CommonPrefixes[i].Prefix)
		}
		for _, name := range names {
			*name = strings.ReplaceAll(url.QueryEscape(*name), "%2F", "/")
		}
	}
	return document(http.StatusOK, l)
}
