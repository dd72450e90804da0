package harness

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

const readyPollInterval = 20 * time.Millisecond

// RunArguments returns the arguments with which a sidecar runs a configuration file.
func RunArguments(configFile, adminAddress string, flags ...string) []string {
	return append([]string{"run", "--config", configFile, "--admin-address", adminAddress}, flags...)
}

// Admin is a client of a sidecar's admin port. Each request has its own connection.
type Admin struct {
	Address string
	Timeout time.Duration
	// Dial replaces the default dialer, for a sidecar in another network namespace.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Get returns the body of a page, and fails unless its status is 200.
func (a Admin) Get(ctx context.Context, path string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+a.Address+path, nil)
	if err != nil {
		return "", err
	}
	client := http.Client{Timeout: a.Timeout, Transport: &http.Transport{DisableKeepAlives: true, DialContext: a.Dial}}
	response, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s returned %s: %s", path, response.Status, body)
	}
	return string(body), err
}

// AwaitReady polls until the sidecar is ready, check fails or the context ends.
func (a Admin) AwaitReady(ctx context.Context, check func() error) error {
	for {
		_, err := a.Get(ctx, "/ready")
		if err == nil {
			return nil
		}
		if stop := cmp.Or(check(), ctx.Err()); stop != nil {
			return fmt.Errorf("%w: %w", stop, err)
		}
		time.Sleep(readyPollInterval)
	}
}
