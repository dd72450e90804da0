package jobs

import (
	"errors"
	"maps"
	"net"
	"net/http"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

const (
	// At this pace, a cache gains by splitting a range of 4 MiB, even on a busy machine.
	latency = 20 * time.Millisecond
	rate    = 8 << 20

	immutableFolder = "fixed"
	// forbiddenMark is in the names of the files that only the fill key may read.
	forbiddenMark = "-forbidden"
)

var (
	podKey       = sigv4.Credentials{ID: "pod", Secret: "the-pod's-secret"}
	fillKey      = sigv4.Credentials{ID: "fill", Secret: "the-fill-key's-secret"}
	colleagueKey = sigv4.Credentials{ID: "colleague", Secret: "the-colleague's-secret"}
	deniedKey    = sigv4.Credentials{ID: "denied", Secret: "the-stranger's-secret"}
)

// Bed is the origin and the sidecars. It is safe for concurrent use.
type Bed struct {
	*testbed.Fleet

	origin        *origin.Origin
	originAddress string
	transport     *http.Transport
	// timeout ends a request.
	timeout time.Duration
	trials  atomic.Int64
	// running holds the trials by their folder.
	running sync.Map
}

// Start starts the origin, and the sidecars unless the binary is empty. The bed must be stopped even if there is an error.
func Start(binary string, timeout time.Duration) (*Bed, error) {
	b := &Bed{timeout: timeout, transport: &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 64}}
	b.origin = origin.New(origin.Config{Region: testbed.Region, Observe: b.observe})
	b.origin.SetPace(origin.Pace{Latency: origin.Duration(latency), Rate: rate})
	for _, dialect := range origin.Dialects {
		b.origin.AddBucket(string(dialect), origin.BucketConfig{Dialect: dialect})
	}
	limited := origin.Rights{Excluded: forbiddenMark}
	for _, key := range []origin.Key{
		{Credentials: podKey, Rights: limited}, {Credentials: colleagueKey, Rights: limited}, {Credentials: fillKey}, {Credentials: deniedKey, Denied: true},
	} {
		b.origin.AddKey(key)
	}
	var fleetErr error
	b.Fleet, fleetErr = testbed.NewFleet()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(err, fleetErr, b.writeKey(podKey), b.writeKey(fillKey)); err != nil {
		return b, err
	}
	b.originAddress = listener.Addr().String()
	go b.origin.Serve(listener)
	if binary == "" {
		return b, nil
	}
	return b, b.Fleet.Start(testbed.Plan{Binary: binary, Listeners: []string{AsPod.name(), ForAll.name(), FillKey.name()}, Site: b.site})
}

func (l Listener) name() string {
	return map[Listener]string{AsPod: "as-pod", ForAll: "for-all", FillKey: "fill-key"}[l]
}

func (b *Bed) writeKey(key sigv4.Credentials) error {
	return errors.Join(b.WriteFile(key.ID+".id", []byte(key.ID)), b.WriteFile(key.ID+".secret", []byte(key.Secret)))
}

func (b *Bed) site(_ *testbed.Sidecar, listener string, cache testbed.Fields) testbed.Fields {
	signing := func(key sigv4.Credentials) testbed.Fields {
		return testbed.Fields{"region": testbed.Region, "accessKeyFile": b.Path(key.ID + ".id"), "secretKeyFile": b.Path(key.ID + ".secret")}
	}
	maps.Copy(cache, testbed.Fields{"revalidateAfter": "10m", "immutable": []string{"*/" + immutableFolder + "/*"}})
	site := testbed.Fields{"name": "origin", "backends": []testbed.Fields{{"addresses": []string{b.originAddress}}}}
	switch listener {
	case AsPod.name():
		asPod := signing(podKey)
		asPod["asPod"], asPod["unsignedPayload"] = true, true
		site["host"], site["awsSigv4"] = b.originAddress, asPod
	case ForAll.name():
		site["awsSigv4"] = signing(podKey)
	case FillKey.name():
		cache["fill"] = testbed.Fields{"awsSigv4": signing(fillKey)}
	}
	return site
}

func (b *Bed) observe(exchange *origin.Exchange) {
	if running, found := b.running.Load(path.Dir(exchange.Path)); found && exchange.Header.Get("Sidecar-Probe") == "" {
		running.(*trial).observe(exchange)
	}
}

// ExpireStore frees the part of the cache's bucket that no running job can need.
func (b *Bed) ExpireStore() {
	oldest := time.Now()
	for _, running := range b.running.Range {
		if started := running.(*trial).started; started.Before(oldest) {
			oldest = started
		}
	}
	b.Fleet.ExpireStore(oldest)
}

// Check returns an error if a sidecar has crashed.
func (b *Bed) Check() error {
	var problems []error
	for _, sidecar := range b.Sidecars {
		problems = append(problems, sidecar.Check())
	}
	return errors.Join(problems...)
}

// Stop stops the sidecars and the origin.
func (b *Bed) Stop() {
	b.Fleet.Stop()
	b.origin.Close()
}
