// Package testbed runs the origin, and the sidecars of every layout, for as long as the comparison lasts.
package testbed

import (
	"errors"
	"maps"
	"net"
	"os"
	"slices"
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
)

// sidecarKey is the key for awsSigv4, the fill key and the key for the cache's bucket.
var sidecarKey = sigv4.Credentials{ID: "sidecar", Secret: "the-sidecar's-secret"}

// slowPace makes a client wait for the origin, which is when a cache reads ahead.
var slowPace = origin.Pace{Prefix: "/" + scenario.SlowPrefix, Latency: origin.Duration(10 * time.Millisecond), Rate: 16 << 20}

// listenerNames has a listener for each kind of signing.
var listenerNames = map[scenario.Signing]string{
	scenario.ClientSigns: "client-signs", scenario.SidecarSigns: "sidecar-signs", scenario.FillKey: "fill-key",
}

// Testbed is the origin and the sidecars.
type Testbed struct {
	*Fleet
	Origin *origin.Origin

	originAddress string
}

// Start starts the testbed. Without a binary, it has no sidecars, and clients call the origin.
func Start(binary string, observe func(*origin.Exchange)) (*Testbed, error) {
	t := &Testbed{Origin: origin.New(origin.Config{Region: Region, Observe: observe})}
	t.Origin.SetPace(slowPace)
	for _, dialect := range origin.Dialects {
		for _, source := range []scenario.Source{{}, {Slow: true}, {Versioned: true}, {Slow: true, Versioned: true}} {
			source.Dialect = dialect
			t.Origin.AddBucket(source.Bucket(), origin.BucketConfig{Dialect: dialect, Versioned: source.Versioned})
		}
	}
	var originErr, fleetErr error
	t.originAddress, originErr = serve(t.Origin)
	t.Fleet, fleetErr = NewFleet()
	err := errors.Join(originErr, fleetErr)
	if err == nil && binary != "" {
		err = t.Fleet.Start(Plan{Binary: binary, Listeners: slices.Sorted(maps.Values(listenerNames)), Site: t.site})
	}
	if err != nil {
		t.Stop()
		return nil, errors.Join(err, os.RemoveAll(t.Directory))
	}
	return t, nil
}

func (t *Testbed) site(_ *Sidecar, listener string, cache Fields) Fields {
	maps.Copy(cache, Fields{"revalidateAfter": "10m", "immutable": []string{"*" + ImmutableSuffix}})
	site := Fields{"name": "origin", "backends": []Fields{{"addresses": []string{t.originAddress}}}}
	switch listener {
	case listenerNames[scenario.SidecarSigns]:
		site["awsSigv4"] = t.signingKey()
	case listenerNames[scenario.FillKey]:
		cache["fill"] = Fields{"awsSigv4": t.signingKey()}
	}
	return site
}

// Entry returns the sidecar that a read calls, which is nil for a direct read, and the address to call.
func (t *Testbed) Entry(c scenario.Case, read scenario.Read) (*Sidecar, string) {
	if sidecar := t.Choose(c.Layout, read.Entry); sidecar != nil {
		return sidecar, sidecar.Address(listenerNames[c.Signing])
	}
	return nil, t.originAddress
}

// Stop stops the fleet and the origin.
func (t *Testbed) Stop() {
	t.Fleet.Stop()
	t.Origin.Close()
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
