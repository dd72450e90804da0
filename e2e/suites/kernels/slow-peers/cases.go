package main

import (
	"fmt"
	"slices"
)

type testCase struct {
	path      path
	direction direction
	load      load
	layout    layout
}

type direction string

const (
	download direction = "download"
	upload   direction = "upload"
)

type load string

const (
	paused    load = "paused"    // The receivers stop after the first byte.
	slow      load = "slow"      // They read 16 KiB per second.
	burst     load = "burst"     // They are all fast at the same time, and then stop.
	staggered load = "staggered" // They are fast one after another, and then stop.
	overload  load = "overload"  // Like paused, with overloadFactor times as many.
	broadcast load = "broadcast" // They are idle, and then all get one message, which they read promptly.
	waking    load = "waking"    // They are fast, then idle, and then all get data that they do not read.

	overloadFactor  = 10
	broadcastFactor = 12
	broadcastKiB    = 64
	wakingFactor    = 3
	wakingFastKiB   = 256
)

// startsIdle tells whether the senders wait after the first bytes, until all of them continue together.
func (l load) startsIdle() bool { return l == broadcast || l == waking }

// exceedsLimit tells whether the sidecar may reject new work.
func (l load) exceedsLimit() bool { return l == overload || l.startsIdle() }

type layout string

const (
	loopback layout = "loopback" // Everything shares a network namespace.
	egress   layout = "egress"   // The backend and the second sidecar are behind a veth pair.
	ingress  layout = "ingress"  // The clients are behind a veth pair.
)

// A path is a way through one or two sidecars.
type path struct {
	name     string
	sidecars func(*testbed) []sidecarSpec
	// The transfers are spread evenly over the routes.
	routes []route
	// A UDP flood accompanies the transfers.
	flood bool
	// The sidecar gets no CPU time during the flood, as if it had used up its quota.
	throttled bool
	// The path accepts only clients in the same pod.
	localClients bool
}

// A route says how a client calls a listener. TCP listeners and opaque mesh ports carry HTTP/1.1.
type route struct {
	port    int
	source  source
	tls     bool
	http2   bool
	chunked bool
	// All transfers are streams of one connection.
	shared bool
	// The client grants large windows, and stops reading from its socket.
	frozen bool
	// At least one response must have this text in Cache-Status, or the case did not test what it claims.
	cacheStatus string
}

type source int

const (
	newObjects source = iota
	cachedObjects
	storeValue
	storeMap
)

var (
	http1Route       = route{port: httpPort}
	streamsRoute     = route{port: httpPort, http2: true, shared: true}
	connectionsRoute = route{port: httpPort, http2: true}
	tcpRoute         = route{port: tcpPort}
	hitRoute         = route{port: cachePort, source: cachedObjects, cacheStatus: revalidatedHit}
	fillRoute        = route{port: cachePort, cacheStatus: "stored"}
	storeRoute       = route{port: storePort, source: storeValue}
)

var paths = []path{
	{name: "http1", sidecars: single(http1Proxy), routes: []route{http1Route}},
	{name: "http1-chunked", sidecars: single(http1Proxy), routes: []route{{port: httpPort, chunked: true}}},
	{name: "http1-tls", sidecars: single(tlsProxy), routes: []route{{port: httpPort, tls: true}}},
	{name: "http1-to-http2", sidecars: single(http2Proxy), routes: []route{http1Route}},
	{name: "http2-streams", sidecars: single(http2Proxy), routes: []route{streamsRoute}},
	{name: "http2-streams-to-http1", sidecars: single(http1Proxy), routes: []route{streamsRoute}},
	{name: "http2", sidecars: single(http2Proxy), routes: []route{connectionsRoute}},
	{name: "http2-to-http1", sidecars: single(http1Proxy), routes: []route{connectionsRoute}},
	{name: "http2-frozen", sidecars: single(http2Proxy), routes: []route{{port: httpPort, http2: true, frozen: true}}},
	{name: "tcp", sidecars: single(tcpProxy), routes: []route{tcpRoute}},
	{name: "udp", sidecars: single(udpProxy), flood: true},
	{name: "udp-throttled", sidecars: single(udpProxy), flood: true, throttled: true},
	{name: "mesh-http1", sidecars: mesh("Http"), routes: []route{http1Route}, localClients: true},
	{name: "mesh-http2", sidecars: mesh("Http"), routes: []route{streamsRoute}, localClients: true},
	{name: "mesh-opaque", sidecars: mesh("Opaque"), routes: []route{http1Route}, localClients: true},
	{name: "mesh-tcp", sidecars: meshTCP, routes: []route{http1Route}, localClients: true},
	{name: "disk-hit", sidecars: single(diskCache), routes: []route{hitRoute}},
	{name: "disk-fill", sidecars: single(diskCache), routes: []route{fillRoute}},
	{name: "bucket-hit", sidecars: single(bucketCache), routes: []route{hitRoute}},
	{name: "bucket-fill", sidecars: single(bucketCache), routes: []route{fillRoute}},
	{name: "group-hit", sidecars: cacheGroup, localClients: true,
		routes: []route{{port: cachePort, source: cachedObjects, cacheStatus: "detail=group"}}},
	{name: "group-fill", sidecars: cacheGroup, localClients: true,
		routes: []route{{port: cachePort, cacheStatus: "detail=group"}}},
	{name: "store", sidecars: single(store), routes: []route{storeRoute}, localClients: true},
	{name: "store-map", sidecars: single(store), routes: []route{{port: storePort, source: storeMap}}, localClients: true},
	{name: "all-but-cache", sidecars: single(http1Proxy, tcpProxy, udpProxy, store), flood: true, localClients: true,
		routes: []route{http1Route, streamsRoute, tcpRoute, storeRoute}},
	{name: "all-parts", sidecars: single(http1Proxy, diskCache, tcpProxy, udpProxy, store), flood: true, localClients: true,
		routes: []route{http1Route, streamsRoute, hitRoute, fillRoute, tcpRoute, storeRoute}},
}

func allCases() (cases []testCase) {
	for _, path := range paths {
		for _, direction := range []direction{download, upload} {
			for _, load := range []load{paused, slow, burst, staggered, overload, broadcast, waking} {
				for _, layout := range []layout{loopback, egress, ingress} {
					cases = append(cases, testCase{path, direction, load, layout})
				}
			}
		}
	}
	return slices.DeleteFunc(cases, func(c testCase) bool { return !c.isMeaningful() })
}

func (c testCase) isMeaningful() bool {
	if c.path.localClients && c.layout == ingress {
		return false
	}
	if len(c.path.routes) == 0 {
		return c.load == paused || c.load == overload
	}
	return !slices.ContainsFunc(c.path.routes, func(r route) bool {
		if c.load.startsIdle() {
			return c.direction == upload || r.frozen || r.chunked || r.port == cachePort || r.port == storePort
		}
		if c.direction == download {
			return r.frozen && c.load == slow
		}
		// The store is the receiver of its uploads, so their only way to be slow is for the sender to pause.
		return r.frozen || r.port == cachePort || r.source == storeMap || r.source == storeValue && c.load != paused
	})
}

func (c testCase) String() string {
	return fmt.Sprintf("%s/%s/%s/%s", c.path.name, c.direction, c.load, c.layout)
}
