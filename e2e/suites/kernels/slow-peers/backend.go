package main

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	smallBody = "small"
	// Objects are slices of one random text, which begin at this many different offsets.
	distinctObjects = 1 << 16
)

var longAgo = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)

// A backend is the application or S3 origin behind the sidecars.
type backend struct {
	objectSize int
	text       []byte
	// Maps the target of an upload to its *transfer.
	uploads sync.Map
	// The bytes that the senders have written, less those that the receivers have read.
	inFlight atomic.Int64
	// Closed when the idle senders continue.
	wake chan struct{}
}

func newBackend(objectSize int) *backend {
	text := make([]byte, max(objectSize, storeValueSize)+distinctObjects)
	random := rand.NewPCG(1, 1)
	for i := range text {
		text[i] = 'a' + byte(random.Uint64()%16)
	}
	return &backend{objectSize: objectSize, text: text, wake: make(chan struct{})}
}

func (b *backend) content(id, size int) []byte { return b.text[id%distinctObjects:][:size] }

func objectTarget(id int) string { return "/objects/" + strconv.Itoa(id) }

func (b *backend) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /small", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, smallBody) })
	mux.HandleFunc("GET /objects/{id}", b.serveObject)
	mux.HandleFunc("PUT /objects/{id}", b.receiveUpload)
	return mux
}

func (b *backend) serveObject(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("id")
	body := b.newBody(b.content(int(number(id)), b.objectSize))
	w.Header().Set("Content-Type", "application/octet-stream")
	if r.URL.Query().Has("idle-after") {
		w.Header().Set("Content-Length", strconv.Itoa(b.objectSize))
		io.CopyN(w, body, number(r.URL.Query().Get("idle-after")))
		http.NewResponseController(w).Flush()
		select {
		case <-b.wake:
			io.Copy(w, body)
		case <-r.Context().Done():
		}
		return
	}
	if r.URL.Query().Has("chunked") {
		io.Copy(w, body)
		return
	}
	w.Header().Set("ETag", strconv.Quote(id))
	http.ServeContent(w, r, "", longAgo, body)
}

func (b *backend) receiveUpload(w http.ResponseWriter, r *http.Request) {
	if t, ok := b.uploads.Load(r.URL.Path); !ok {
		http.NotFound(w, r)
	} else if err := t.(*transfer).receive(r.Body); err != nil {
		http.Error(w, "at the backend: "+err.Error(), http.StatusBadRequest)
	}
}

func (b *backend) newBody(content []byte) io.ReadSeeker {
	return countingReader{bytes.NewReader(content), &b.inFlight}
}

type countingReader struct {
	io.ReadSeeker
	count *atomic.Int64
}

func (r countingReader) Read(buffer []byte) (int, error) {
	n, err := r.ReadSeeker.Read(buffer)
	r.count.Add(int64(n))
	return n, err
}
