package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
)

const (
	// The Cache-Status of a hit.
	revalidatedHit    = "fwd-status=304"
	cachedObjectCount = 12
	// A store of the default size accepts hardly more than these values.
	storeValueSize  = 1_000_000
	storeValueCount = 50
	keysPerMap      = 2
)

// An endpoint is a route in a running testbed.
type endpoint struct {
	route
	bed *testbed
	// Opened before the load begins. It carries small requests, and the transfers of a shared route.
	established *client
	mapTarget   string
	mapContent  []byte
	// The number of responses with the route's cacheStatus.
	matches atomic.Int64
}

// prepare stores what the transfers will read.
func (e *endpoint) prepare() (err error) {
	if e.established, err = e.connect(e.bed.ctx, e.transport()); err != nil {
		return err
	}
	switch e.source {
	case cachedObjects:
		err = retry(e.bed.ctx, 2*e.bed.timeout, e.warmCache)
	case storeValue, storeMap:
		err = e.fillStore()
	}
	if err != nil {
		return err
	}
	return retry(e.bed.ctx, e.bed.timeout, func() error { return e.requestSmallOnNew(8) })
}

func (e *endpoint) warmCache() (miss error) {
	for id := range cachedObjectCount {
		response, err := e.established.get(e.bed.ctx, objectTarget(id))
		if err != nil {
			return err
		}
		if err := discardBody(response); err != nil {
			return err
		}
		if status := cacheStatus(response); !strings.Contains(status, revalidatedHit) {
			miss = fmt.Errorf("object %d is not cached: %s", id, status)
		}
	}
	return miss
}

func cacheStatus(response *http.Response) string {
	return strings.Join(response.Header.Values("Cache-Status"), ", ")
}

func (e *endpoint) fillStore() error {
	var keys []string
	for id := range storeValueCount {
		key := fmt.Sprint("k=", id)
		value := e.bed.backend.content(id, storeValueSize)
		if err := e.established.put(e.bed.ctx, "/map?"+key, bytes.NewReader(value), len(value)); err != nil {
			return err
		}
		if id < keysPerMap {
			keys = append(keys, key)
			e.mapContent = fmt.Appendf(e.mapContent, "%d=%s\n", id, value)
		}
	}
	e.mapTarget = "/map?" + strings.Join(keys, "&")
	return e.established.put(e.bed.ctx, "/map?k=small", strings.NewReader(smallBody), len(smallBody))
}

// resource returns what the transfer with this number reads or writes.
func (e *endpoint) resource(id int) (target string, content []byte) {
	switch e.source {
	case storeMap:
		return e.mapTarget, e.mapContent
	case storeValue:
		id %= storeValueCount
		prefix := map[direction]string{download: "/value?k=", upload: "/map?k="}[e.bed.direction]
		return fmt.Sprint(prefix, id), e.bed.backend.content(id, storeValueSize)
	case cachedObjects:
		id %= cachedObjectCount
	case newObjects:
		id += cachedObjectCount
	}
	return objectTarget(id), e.bed.backend.content(id, e.bed.backend.objectSize)
}

// requestSmallOnNew opens connections with one request each, and keeps all of them open until the last has its reply.
func (e *endpoint) requestSmallOnNew(connections int) error {
	ctx, cancel := context.WithTimeout(e.bed.ctx, e.bed.timeout)
	defer cancel()
	for range connections {
		c, err := e.connect(ctx, e.transport())
		if err == nil {
			err = e.requestSmall(c)
		}
		if err != nil {
			return errors.Join(ctx.Err(), err)
		}
	}
	return nil
}

func (e *endpoint) requestSmall(c *client) error {
	ctx, cancel := context.WithTimeout(e.bed.ctx, e.bed.timeout)
	defer cancel()
	target := "/small"
	if e.port == storePort {
		target = "/value?k=small"
	}
	response, err := c.get(ctx, target)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && string(body) != smallBody {
		return fmt.Errorf("wrong body %q", body)
	}
	return err
}

func (e *endpoint) transport() *http.Transport {
	protocols := &http.Protocols{}
	protocols.SetHTTP1(!e.http2)
	protocols.SetUnencryptedHTTP2(e.http2)
	return &http.Transport{
		DialContext: e.bed.clientHost.dial, TLSClientConfig: e.bed.credentials.tls.Clone(),
		Protocols: protocols, HTTP2: e.bed.http2Config(), DisableCompression: true,
	}
}

// connect opens a connection that lasts as long as ctx.
func (e *endpoint) connect(ctx context.Context, transport *http.Transport) (*client, error) {
	scheme := "http"
	if e.tls {
		scheme = "https"
	}
	listener := address(e.bed.listenerIP, e.port)
	conn, err := transport.NewClientConn(ctx, scheme, listener)
	return &client{conn, scheme + "://" + listener}, err
}
