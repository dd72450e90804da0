package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// A testbed has the hosts, servers and sidecars of one case.
type testbed struct {
	testCase
	options
	// The first failure cancels ctx, which stops everything.
	ctx   context.Context
	fail  context.CancelCauseFunc
	tasks sync.WaitGroup

	pod, remote             *host
	clientHost, backendHost *host
	listenerIP, backendIP   string

	directory   string
	credentials credentials
	backend     *backend
	sidecars    []*sidecar
}

func newTestbed(ctx context.Context, c testCase, o options) *testbed {
	switch c.load {
	case paused, slow:
		o.fastKiB = 0
	case overload:
		o.count, o.fastKiB, o.bufferKiB = o.count*overloadFactor, 0, o.bufferKiB/4
	case broadcast:
		o.count, o.fastKiB, o.sizeKiB = o.count*broadcastFactor, 0, broadcastKiB
	case waking:
		o.count, o.fastKiB = o.count*wakingFactor, wakingFastKiB
	}
	b := &testbed{testCase: c, options: o, backend: newBackend((o.fastKiB + o.sizeKiB) * kib)}
	b.ctx, b.fail = context.WithCancelCause(ctx)
	return b
}

func (b *testbed) start() (err error) {
	if b.directory, err = makeSidecarDirectory(); err != nil {
		return err
	}
	if b.credentials, err = newCredentials(); err != nil {
		return err
	}
	if err := b.createNetwork(); err != nil {
		return err
	}
	handler := b.backend.handler()
	if err := errors.Join(b.serve(backendPort, handler), b.serve(backendTLSPort, handler), b.serve(bucketPort, &bucket{})); err != nil {
		return err
	}
	for i, spec := range b.path.sidecars(b) {
		spec.limit = cmp.Or(b.limitMiB*mib, spec.limit)
		s, err := startSidecar(b, spec, address(loopbackIP, adminPort+i))
		if err != nil {
			return err
		}
		b.sidecars = append(b.sidecars, s)
	}
	return retry(b.ctx, b.timeout, func() error {
		return b.eachSidecar(func(s *sidecar) error {
			_, err := s.get("/ready")
			return err
		})
	})
}

func (b *testbed) createNetwork() (err error) {
	if b.pod, err = newHost(b.bufferKiB * kib); err != nil {
		return err
	}
	if b.remote, err = newHost(b.bufferKiB * kib); err != nil {
		return err
	}
	b.clientHost, b.listenerIP = b.pod, loopbackIP
	b.backendHost, b.backendIP = b.pod, loopbackIP
	switch b.layout {
	case egress:
		b.backendHost, b.backendIP = b.remote, remoteIP
	case ingress:
		b.clientHost, b.listenerIP = b.remote, podIP
	}
	return linkHosts(b.pod, b.remote)
}

func (b *testbed) serve(port int, handler http.Handler) error {
	listener, err := b.backendHost.listen(b.ctx, port)
	if err != nil {
		return err
	}
	if port == backendTLSPort {
		listener = tls.NewListener(listener, b.credentials.tls)
	}
	// Health checks and abandoned transfers would fill the log.
	server := &http.Server{Handler: handler, Protocols: &http.Protocols{}, HTTP2: b.http2Config(), ErrorLog: log.New(io.Discard, "", 0)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	b.tasks.Go(func() { b.fail(server.Serve(listener)) })
	context.AfterFunc(b.ctx, func() { server.Close() })
	return nil
}

// http2Config keeps the peers' paused streams from blocking their other streams.
func (b *testbed) http2Config() *http.HTTP2Config {
	return &http.HTTP2Config{
		MaxConcurrentStreams:          2*b.count + 100,
		MaxReceiveBufferPerConnection: 1 << 30,
		MaxReceiveBufferPerStream:     max(b.bufferKiB, 64) * kib,
	}
}

// eachSidecar returns the first error.
func (b *testbed) eachSidecar(action func(*sidecar) error) error {
	for _, s := range b.sidecars {
		if err := action(s); err != nil {
			return err
		}
	}
	return nil
}

func (b *testbed) backendAddress(port int) string { return address(b.backendIP, port) }

func (b *testbed) file(names ...string) string {
	return filepath.Join(b.directory, filepath.Join(names...))
}

func (b *testbed) stepTimeout() time.Duration { return 10 * b.timeout }

func (b *testbed) close() {
	b.fail(nil)
	b.tasks.Wait()
	for _, s := range b.sidecars {
		os.Remove(s.cgroup.directory)
	}
	for _, h := range []*host{b.pod, b.remote} {
		if h != nil {
			h.namespace.Close()
		}
	}
	os.RemoveAll(b.directory)
}
