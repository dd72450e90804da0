package main

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"sync"
)

// A bucket implements as much of S3 as the cache needs to store and read objects. Its listings are empty.
type bucket struct{ objects sync.Map }

type bucketObject struct {
	content []byte
	etag    string
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	stored, exists := b.objects.Load(r.URL.Path)
	switch {
	case r.Method == http.MethodPut:
		content, err := io.ReadAll(r.Body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		etag := fmt.Sprintf(`"%x"`, crc32.ChecksumIEEE(content))
		b.objects.Store(r.URL.Path, bucketObject{content, etag})
		w.Header().Set("ETag", etag)
	case r.Method == http.MethodDelete:
		b.objects.Delete(r.URL.Path)
		w.WriteHeader(http.StatusNoContent)
	case r.URL.Query().Has("list-type"):
		io.WriteString(w, "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>")
	case exists:
		object := stored.(bucketObject)
		w.Header().Set("ETag", object.etag)
		http.ServeContent(w, r, "", longAgo, bytes.NewReader(object.content))
	default:
		http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
	}
}
