package jobs

import (
	"bytes"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

// host is part of a cache key, so it must not depend on which member is called.
const host = "127.0.0.1:15469"

func (t *trial) newRequest(method, path, query string) *http.Request {
	escaped := strings.NewReplacer("+", "%20", "%2F", "/").Replace(url.QueryEscape(path))
	location := &url.URL{Scheme: "http", Host: t.address, Path: path, RawPath: escaped, RawQuery: query}
	return &http.Request{Method: method, URL: location, Host: host, Header: http.Header{"Accept-Encoding": {"identity"}}}
}

func setBody(r *http.Request, body []byte) {
	r.ContentLength = int64(len(body))
	r.GetBody = func() (io.ReadCloser, error) {
		if len(body) == 0 {
			return http.NoBody, nil
		}
		return io.NopCloser(bytes.NewReader(body)), nil
	}
}

func (t *trial) key(caller Caller) sigv4.Credentials {
	own, signer := podKey, podKey
	if t.Listener == FillKey {
		signer = fillKey
	}
	if t.HasFillKey {
		own = fillKey
	}
	return map[Caller]sigv4.Credentials{
		Owner: own, Colleague: colleagueKey, Denied: deniedKey, Unknown: {ID: "unknown", Secret: "unknown"},
		WrongSecret: {ID: own.ID, Secret: "wrong"}, Impostor: {ID: signer.ID, Secret: "wrong"},
	}[caller]
}

func (t *trial) sign(r *http.Request, caller Caller) {
	if caller != Anonymous {
		t.key(caller).Sign(r, testbed.Region, time.Now())
	}
}

// send repeats a request that fails while the origin throttles the folder. No other failure is retried, because a
// direct request would not have had it.
func (t *trial) send(r *http.Request) (*http.Response, error) {
	for {
		began, attempt := time.Now(), r.Clone(r.Context())
		if r.GetBody != nil {
			attempt.Body, _ = r.GetBody()
		}
		client := http.Client{Transport: t.transport, Timeout: t.timeout}
		response, err := client.Do(attempt)
		if err == nil {
			t.log("  response: %d %q", response.StatusCode, response.Header.Values("Cache-Status"))
		}
		// An origin that refuses an upload may close the connection before it has read the body.
		isRefused := err != nil && r.GetBody != nil || err == nil && response.StatusCode == http.StatusServiceUnavailable
		if !isRefused || !t.wasThrottledSince(began) {
			return response, err
		}
		if err == nil {
			response.Body.Close()
		}
		time.Sleep(2 * latency)
	}
}

// reply is a whole response.
type reply struct {
	status int
	etag   string
	body   []byte
}

// call sends a signed request, and reads its response.
func (t *trial) call(r *http.Request) (reply, error) {
	response, err := t.send(r)
	if err != nil {
		return reply{}, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return reply{response.StatusCode, response.Header.Get("ETag"), body}, err
}
