// Package stores runs the S3 servers on which callers are compared, and gives out their credentials.
package stores

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

// Bucket is a store's only bucket.
const Bucket = "lake"

const maxRetries = 2

// Area starts the keys of objects that have the same permissions.
type Area string

const (
	// Tenant is the part of the pod's objects to which its narrower sessions are limited.
	Tenant  Area = "tenant/"
	Payroll Area = "payroll/"
	// Theirs is closed to the pod, and anyone may read Public.
	Theirs Area = "theirs/"
	Public Area = "public/"
)

// Role names a policy.
type Role string

const (
	PodRole Role = "pod"
	// NarrowRole is for sessions only. It is PodRole with a session policy.
	NarrowRole   Role = "narrow"
	StrangerRole Role = "stranger"
)

var roles = map[Role]origin.Rights{
	PodRole:      {Prefixes: []string{string(Tenant), string(Payroll), string(Public)}},
	NarrowRole:   {Prefixes: []string{string(Tenant)}},
	StrangerRole: {Prefixes: []string{string(Tenant), string(Theirs)}, HidesLabels: true},
}

// Identity is a key, or a session with its end.
type Identity struct {
	sigv4.Credentials
	Expires time.Time
}

// Accounts manages a store's identities. It is safe for concurrent use.
type Accounts interface {
	NewKey(Role) (Identity, error)
	// NewSession returns a session that the store itself rejects after the lifetime.
	NewSession(role Role, lifetime time.Duration) (Identity, error)
	Revoke(Identity) error
}

// Store is a running server.
type Store struct {
	Accounts
	Name, Address string
	// AcceptsAnyHost is true if a request that was signed for the sidecar's address is valid.
	AcceptsAnyHost bool
	Stop           func()
}

// Response is a complete response.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

var (
	root   = sigv4.Credentials{ID: "administrator", Secret: "the-administrator's-secret"}
	client = http.Client{
		Transport:     &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 64},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Timeout:       time.Minute,
	}
)

// Send sends a request. Like an SDK, it repeats one whose connection breaks, which a sidecar reports as 502. MinIO resets
// about one in a thousand, also without a sidecar.
func Send(request *http.Request) (Response, error) {
	for retries := 0; ; retries++ {
		response, err := sendOnce(request)
		if retries == maxRetries || os.IsTimeout(err) || err == nil && response.Status != http.StatusBadGateway {
			return response, err
		}
		if request = request.Clone(request.Context()); request.GetBody != nil {
			if request.Body, err = request.GetBody(); err != nil {
				return response, err
			}
		}
	}
}

func sendOnce(request *http.Request) (Response, error) {
	response, err := client.Do(request)
	if err != nil {
		return Response{}, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return Response{response.StatusCode, response.Header, body}, err
}

// Administer sends a request with all rights. It fails for any error but a 404 to HEAD.
func (s *Store) Administer(method, target string, header http.Header, body []byte) (Response, error) {
	request, err := http.NewRequest(method, "http://"+s.Address+target, bytes.NewReader(body))
	if err != nil {
		return Response{}, err
	}
	if header != nil {
		request.Header = header
	}
	request.Header.Set("Content-Md5", ContentMD5(body))
	request.Header.Set("X-Amz-Content-Sha256", sigv4.Hash(body))
	root.Sign(request, testbed.Region, time.Now())
	response, err := Send(request)
	isMissing := method == http.MethodHead && response.Status == http.StatusNotFound
	if err == nil && response.Status >= http.StatusMultipleChoices && !isMissing {
		err = fmt.Errorf("%s answered %s %s with %d %s", s.Name, method, target, response.Status, response.Body)
	}
	return response, err
}

// ContentMD5 returns the value of the header that S3 requires for most XML bodies.
func ContentMD5(body []byte) string {
	sum := md5.Sum(body)
	return base64.StdEncoding.EncodeToString(sum[:])
}
