package testbed

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

const storeBucket = "cache"

// Fleet is the sidecars of every layout, and the bucket that some of them cache in.
type Fleet struct {
	// Directory has the sidecars' configuration, logs and disks.
	Directory string
	Sidecars  []*Sidecar

	// store holds the cache's bucket. It is a separate server, so that faults do not reach it.
	store        *origin.Origin
	storeAddress string
	entries      map[scenario.Layout][]*Sidecar
}

// Plan says what a fleet's sidecars do, apart from their layout.
type Plan struct {
	Binary    string
	Listeners []string
	// Prepare may add to a sidecar's environment and configuration. It is called first, in the order of Layouts.
	Prepare func(*Sidecar) error
	// Site returns a listener's only site, and may add to its cache.
	Site func(s *Sidecar, listener string, cache Fields) Fields
}

// NewFleet returns a fleet without sidecars, which must be stopped even if there is an error.
func NewFleet() (*Fleet, error) {
	f := &Fleet{store: origin.New(origin.Config{Region: Region}), entries: map[scenario.Layout][]*Sidecar{}}
	f.store.AddBucket(storeBucket, origin.BucketConfig{})
	var err error
	if f.Directory, err = os.MkdirTemp("", "s3-reads-"); err != nil {
		return f, err
	}
	f.storeAddress, err = serve(f.store)
	return f, errors.Join(err, f.writeCertificates(), f.WriteFile("access-key", []byte(sidecarKey.ID)),
		f.WriteFile("secret-key", []byte(sidecarKey.Secret)), f.WriteFile("seal-key", []byte("at least sixteen bytes")))
}

// Start starts the sidecars, and waits until they are ready.
func (f *Fleet) Start(plan Plan) error {
	groupPorts := map[string][]int{}
	for _, name := range plan.Listeners {
		for range memberCount {
			groupPorts[name] = append(groupPorts[name], ports.next())
		}
	}
	for _, layout := range Layouts {
		index := len(f.entries[layout])
		sidecar := f.newSidecar(plan.Binary, layout, index)
		if plan.Prepare != nil {
			if err := plan.Prepare(sidecar); err != nil {
				return err
			}
		}
		var listeners []Fields
		for _, name := range plan.Listeners {
			port, cache := ports.next(), f.tiers(layout, filepath.Join(sidecar.disk, name))
			cache["name"], sidecar.addresses[name] = name, loopback(port)
			if layout.HasGroup() {
				cache["group"] = f.group(layout, index, groupPorts[name])
			}
			listeners = append(listeners, Fields{"name": name, "port": port, "sites": []Fields{plan.Site(sidecar, name, cache)}, "cache": cache})
		}
		sidecar.Config["http"] = listeners
		text, err := json.MarshalIndent(sidecar.Config, "", "  ")
		if err := errors.Join(err, f.WriteFile(sidecar.Name+".yaml", text)); err != nil {
			return err
		}
		if err := sidecar.launch(); err != nil {
			return err
		}
		f.Sidecars, f.entries[layout] = append(f.Sidecars, sidecar), append(f.entries[layout], sidecar)
	}
	return f.awaitReady()
}

// Restart kills all sidecars, and starts them again with their disks and their state.
func (f *Fleet) Restart() error {
	for _, sidecar := range f.Sidecars {
		if err := sidecar.Check(); err != nil {
			return err
		}
		sidecar.process.Stop()
		if err := sidecar.launch(); err != nil {
			return err
		}
	}
	return f.awaitReady()
}

func (f *Fleet) awaitReady() error {
	for _, sidecar := range f.Sidecars {
		if err := sidecar.awaitReady(); err != nil {
			return err
		}
	}
	return nil
}

// Choose returns one of a layout's sidecars, or nil if none was started.
func (f *Fleet) Choose(layout scenario.Layout, entry int) *Sidecar {
	if sidecars := f.entries[layout]; len(sidecars) > 0 {
		return sidecars[entry%len(sidecars)]
	}
	return nil
}

// ExpireStore deletes what the sidecars wrote to their bucket before a time, as a lifecycle rule would. The bucket is in
// memory, and the sidecars check its size at most once a minute.
func (f *Fleet) ExpireStore(before time.Time) { f.store.DeleteOlder(storeBucket, before) }

// Stop ends all processes and servers, and removes the sidecars' disks. It leaves the rest of the directory.
func (f *Fleet) Stop() {
	for _, sidecar := range f.Sidecars {
		sidecar.stop()
	}
	f.store.Close()
}

// Path returns the path of a file in the directory.
func (f *Fleet) Path(name string) string { return filepath.Join(f.Directory, name) }

// WriteFile backdates the file, because the sidecar waits for a new one to stop changing.
func (f *Fleet) WriteFile(name string, data []byte) error {
	if err := os.WriteFile(f.Path(name), data, 0o600); err != nil {
		return err
	}
	return os.Chtimes(f.Path(name), time.Time{}, time.Now().Add(-time.Hour))
}
