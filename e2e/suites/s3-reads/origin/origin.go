// Package origin is an S3 server for tests. It answers as AWS does, or in the dialect of another service, and fails on
// request.
package origin

import (
	"context"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// Config holds the settings that last as long as the origin.
type Config struct {
	// Region is the region of the endpoint, and of buckets that name none.
	Region string
	// Host is the endpoint's name. Any other that does not start with a bucket is itself taken for a bucket's name, as in
	// "Virtual hosting of buckets" in the S3 user guide. If it is empty, the endpoint has every name.
	Host string
	// IdleTimeout closes a connection without a request, and UnreadTimeout one whose response is not read. Zero
	// disables them.
	IdleTimeout, UnreadTimeout time.Duration
	// Observe is called before each response is sent.
	Observe func(*Exchange)
	// Finish is called when a response has ended.
	Finish func(*Exchange)
}

// Origin is the server and its state.
type Origin struct {
	config  Config
	server  *http.Server
	control http.Handler

	mutex       sync.Mutex
	clockOffset time.Duration
	pace        Pace
	keys        map[string]Key
	buckets     map[string]*bucket
	uploads     map[string]*upload
	faults      []*Fault
	counters    map[string]*Counters
	idle        map[net.Conn]bool
	sending     map[*Exchange]net.Conn
}

type connectionKey struct{}

// New returns an origin without keys or buckets.
func New(config Config) *Origin {
	o := &Origin{
		config:   config,
		keys:     map[string]Key{},
		buckets:  map[string]*bucket{},
		uploads:  map[string]*upload{},
		counters: map[string]*Counters{},
		idle:     map[net.Conn]bool{},
		sending:  map[*Exchange]net.Conn{},
	}
	o.control = o.controlAPI()
	o.server = &http.Server{
		Handler:     http.HandlerFunc(o.handle),
		IdleTimeout: config.IdleTimeout,
		ConnState:   o.trackConnection,
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return context.WithValue(ctx, connectionKey{}, conn)
		},
	}
	return o
}

// Serve answers requests until Close is called.
func (o *Origin) Serve(listener net.Listener) error { return o.server.Serve(listener) }

// Close closes the listener and all connections.
func (o *Origin) Close() error { return o.server.Close() }

// call is a request to the S3 API.
type call struct {
	*http.Request
	bucketName, key string
	bucket          *bucket
	signature       signature
	// rights are those of the key that signed the request.
	rights Rights
}

// path returns /BUCKET/KEY, whatever the addressing style.
func (c *call) path() string { return "/" + c.bucketName + "/" + c.key }

func (o *Origin) handle(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(r.URL.Path, controlPrefix) {
		o.control.ServeHTTP(w, r)
		return
	}
	c := o.newCall(r)
	answer := o.authorize(c)
	if answer == nil {
		answer = o.injectedAnswer(c)
	}
	if answer == nil {
		answer = o.operate(c)
	}
	o.send(w, c, answer)
}

func (o *Origin) newCall(r *http.Request) *call {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	c := &call{Request: r}
	path := strings.TrimPrefix(r.URL.Path, "/")
	if label, _, found := strings.Cut(r.Host, "."); found && o.buckets[label] != nil {
		c.bucketName, c.key = label, path
	} else if o.config.Host != "" && r.Host != o.config.Host {
		c.bucketName, c.key = r.Host, path
	} else {
		c.bucketName, c.key, _ = strings.Cut(path, "/")
	}
	c.bucket = o.buckets[c.bucketName]
	return c
}

func (o *Origin) operate(c *call) *Answer {
	query := c.URL.Query()
	isRead := c.Method == http.MethodGet || c.Method == http.MethodHead
	switch {
	case c.bucketName == "" && c.Method == http.MethodGet:
		return o.listBuckets()
	case c.bucket == nil && c.key == "" && c.Method == http.MethodPut:
		o.AddBucket(c.bucketName, BucketConfig{})
		return newAnswer(http.StatusOK)
	case c.bucket == nil:
		return failure(http.StatusNotFound, "NoSuchBucket")
	case c.key == "" && c.Method == http.MethodHead:
		return newAnswer(http.StatusOK).with("X-Amz-Bucket-Region", c.bucket.Region)
	case c.key == "" && c.Method == http.MethodGet && isListing(query):
		return c.bucket.list(query)
	case c.key == "" && c.Method == http.MethodPost && query.Has("delete"):
		return deleteObjects(c)
	case c.key != "" && c.Method == http.MethodPut && (query.Has("tagging") || query.Has("legal-hold")):
		return putLabel(c)
	case c.key == "" || query.Has("acl") || query.Has("tagging") || query.Has("legal-hold"):
		return failure(http.StatusNotImplemented, "NotImplemented")
	case c.Header.Get("X-Amz-Copy-Source") != "":
		return o.copyObject(c)
	case query.Has("uploads") || query.Has("uploadId"):
		return o.multipart(c)
	case isRead:
		object := c.bucket.find(c.key, query.Get("versionId"))
		return c.bucket.Dialect.Read(object, c.Request).withLabels(object, c.rights)
	case c.Method == http.MethodPut:
		return o.putObject(c)
	case c.Method == http.MethodDelete:
		c.bucket.delete(c.key)
		return newAnswer(http.StatusNoContent)
	}
	return failure(http.StatusMethodNotAllowed, "MethodNotAllowed")
}
