package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
)

// A client has one connection, and neither reconnects nor retries.
type client struct {
	*http.ClientConn
	origin string
}

type statusError struct {
	code int
	body []byte
}

func (e *statusError) Error() string { return fmt.Sprintf("status %d: %q", e.code, e.body) }

func (c *client) get(ctx context.Context, target string) (*http.Response, error) {
	return c.send(ctx, http.MethodGet, target, nil, 0)
}

// put sends a chunked body if length is -1.
func (c *client) put(ctx context.Context, target string, body io.Reader, length int) error {
	response, err := c.send(ctx, http.MethodPut, target, body, length)
	if err != nil {
		return err
	}
	return discardBody(response)
}

func (c *client) send(ctx context.Context, method, target string, body io.Reader, length int) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.origin+target, body)
	if err != nil {
		return nil, err
	}
	request.ContentLength = int64(length)
	response, err := c.RoundTrip(request)
	if err != nil || response.StatusCode/100 == 2 {
		return response, err
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(response.Body, kib))
	return nil, &statusError{response.StatusCode, text}
}

func discardBody(response *http.Response) error {
	defer response.Body.Close()
	_, err := io.Copy(io.Discard, response.Body)
	return err
}

// net/http does not export most of the errors that it reports for a reset connection.
var resetMessage = regexp.MustCompile(`reset by peer|broken pipe|EOF|closed|REFUSED_STREAM|could not be established|not usable|unavailable`)

// isRejection tells whether a request was turned down with a 503 or a reset, as opposed to being left to time out.
func isRejection(err error) bool {
	if status, ok := errors.AsType[*statusError](err); ok {
		return status.code == http.StatusServiceUnavailable
	}
	return !errors.Is(err, context.DeadlineExceeded) && resetMessage.MatchString(err.Error())
}
