// Package testbed runs the origin, and the sidecars of every layout, for as long as the comparison lasts.
package testbed

import (
	"errors"
	"net"
	"os"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
)

const (
	// Region is the region of all buckets.
	Region = "us-east-1"
	// ImmutableSuffix ends the paths for which the listeners do not revalidate.
	ImmutableSuffix = ".immutable"

	storeBucket = "cache"
)

// sidecarKey is the key for awsSigv4, the fill key and the key for the cache's bucket.
var sidecarKey = sigv4.Credentials{ID: "sidecar", Secret: "the-sidecar's-secret"}

// slowPace makes a client wait for the origin, which is when a cache reads ahead.
var slowPace = origin.Pace{Prefix: "/" + scenario.SlowPrefix, Latency: origin.Duration(10 * time.Millisecond), Rate: 16 << 20}

// Testbed is the origin and the sidecars.
type Testbed struct {
	Origin *origin.Origin
	// Directory has the sidecars' configuration, logs and disks.
	Directory string
	Sidecars  []*Sidecar

	// store holds the cache's bucket. It is a separate server, so that faults do not reach it.
	store                       *origin.Origin
	originAddress, storeAddress string
	entries                     map[scenario.Layout][]*Sidecar
	ports                       portRange
}

// Start starts the testbed. Without a binary, it has no sidecars, and clients call the origin.
func Start(binary string, observe func(*origin.Exchange)) (*Testbed, error) {
	t := &Testbed{
		Origin:  origin.New(origin.Config{Region: Region, Observe: observe}),
		store:   origin.New(origin.Config{Region: Region}),
		entries: map[scenario.Layout][]*Sidecar{},
		ports:   newPortRange(),
	}
	t.Origin.SetPace(slowPace)
	for _, dialect := range origin.Dialects {
		for _, source := range []scenario.Source{{}, {Slow: true}, {Versioned: true}, {Slow: true, Versioned: true}} {
			source.Dialect = dialect
			t.Origin.AddBucket(source.Bucket(), origin.BucketConfig{Dialect: dialect, Versioned: source.Versioned})
		}
	}
	t.store.AddBucket(storeBucket, origin.BucketConfig{})
	var originErr, storeErr error
	t.originAddress, originErr = serve(t.Origin)
	t.storeAddress, storeErr = serve(t.store)
	err := errors.Join(originErr, storeErr)
	if err == nil && binary != "" {
		err = t.startSidecars(binary)
	}
	if err != nil {
		t.Stop()
		return nil, errors.Join(err, os.RemoveAll(t.Directory))
	}
	return t, nil
}

// Entry returns the sidecar that a read calls, which is nil for a direct read, and the address to call.
func (t *Testbed) Entry(c scenario.Case, read scenario.Read) (*Sidecar, string) {
	sidecars := t.entries[c.Layout]
	if len(sidecars) == 0 {
		return nil, t.originAddress
	}
	sidecar := sidecars[read.Entry%len(sidecars)]
	return sidecar, loopback(sidecar.ports[c.Signing])
}

// ExpireStore deletes what the sidecars wrote to their bucket before a time, as a lifecycle rule would. The bucket is in
// memory, and the sidecars check its size at most once a minute.
func (t *Testbed) ExpireStore(before time.Time) { t.store.DeleteOlder(storeBucket, before) }

// Stop ends all processes and servers, and removes the sidecars' disks. It leaves the rest of the directory.
func (t *Testbed) Stop() {
	for _, sidecar := range t.Sidecars {
		sidecar.stop()
	}
	t.Origin.Close()
	t.store.Close()
}

func serve(server *origin.Origin) (string, error) {
	listener, err := net.Listen("tcp", loopback(0))
	if err != nil {
		return "", err
	}
	server.AddKey(origin.Key{Credentials: sidecarKey})
	go server.Serve(listener)
	return listener.Addr().String(), nil
}
