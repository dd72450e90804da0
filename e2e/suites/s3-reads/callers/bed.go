package callers

import (
	"crypto/rand"
	"errors"
	"path"
	"slices"
	"time"

	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/stores"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

// Bed is a store, and a pod of each layout in front of it.
type Bed struct {
	Store *stores.Store

	fleet  *testbed.Fleet
	pods   map[*testbed.Sidecar]*pod
	podKey stores.Identity
	// identities has the callers that are the same in all pods and cases.
	identities map[Caller]stores.Identity
}

// Start starts the pods. With four consecutive rotations, each layout gets each source of an identity. The bed must be
// stopped even if there is an error.
func Start(store *stores.Store, binary string, rotation uint64) (*Bed, error) {
	fleet, err := testbed.NewFleet()
	b := &Bed{Store: store, fleet: fleet, pods: map[*testbed.Sidecar]*pod{}, identities: map[Caller]stores.Identity{}}
	if err := errors.Join(err, b.addIdentities()); err != nil {
		return b, err
	}
	plan := testbed.Plan{Binary: binary, Site: b.site, Prepare: func(sidecar *testbed.Sidecar) error {
		return b.addPod(sidecar, sources[(rotation+uint64(len(b.pods)))%uint64(len(sources))])
	}}
	for _, listener := range listeners {
		plan.Listeners = append(plan.Listeners, listener.String())
	}
	return b, fleet.Start(plan)
}

func (b *Bed) addIdentities() error {
	var problems []error
	checked := func(identity stores.Identity, err error) stores.Identity {
		problems = append(problems, err)
		return identity
	}
	for _, caller := range []Caller{ContainerKey, RevokedContainerKey, StrangerKey} {
		b.identities[caller] = checked(b.Store.NewKey(stores.StrangerRole))
	}
	b.podKey = checked(b.Store.NewKey(stores.PodRole))
	b.identities[OwnSession] = checked(b.Store.NewSession(stores.PodRole, longLifetime))
	b.identities[NarrowSession] = checked(b.Store.NewSession(stores.NarrowRole, longLifetime))
	b.identities[ExpiredSession] = checked(b.Store.NewSession(stores.PodRole, settleTime))
	b.identities[UnknownKey] = stores.Identity{Credentials: sigv4.Credentials{ID: rand.Text()[:20], Secret: rand.Text()}}
	return errors.Join(append(problems, b.Store.Revoke(b.identities[RevokedContainerKey]),
		b.fleet.WriteFile("pod-access-key", []byte(b.podKey.ID)), b.fleet.WriteFile("pod-secret-key", []byte(b.podKey.Secret)))...)
}

// site returns what a policy's `s3` expands to.
func (b *Bed) site(sidecar *testbed.Sidecar, name string, cache testbed.Fields) testbed.Fields {
	listener := listeners[slices.IndexFunc(listeners, func(l Listener) bool { return l.String() == name })]
	if cache["bucket"] != nil {
		cache["minSize"] = "64Ki"
	}
	if listener.RevalidateAfter {
		cache["revalidateAfter"] = "1h"
		if cache["group"] != nil {
			cache["immutable"] = []string{"*" + path.Ext(objectName)}
		}
	}
	signing := testbed.Fields{"region": testbed.Region, "asPod": true, "unsignedPayload": true}
	if listener.AnySession {
		signing["anySessionActsAsPod"] = true
	}
	if b.pods[sidecar].source == KeyFiles {
		signing["accessKeyFile"], signing["secretKeyFile"] = b.fleet.Path("pod-access-key"), b.fleet.Path("pod-secret-key")
	}
	backends := []testbed.Fields{{"addresses": []string{b.Store.Address}}}
	return testbed.Fields{"name": "main", "backends": backends, "host": b.Store.Address, "awsSigv4": signing}
}

// FetchFirstSessions must precede the first case, which must follow at once.
func (b *Bed) FetchFirstSessions() error {
	for _, p := range b.pods {
		if err := errors.Join(p.remember(FirstSession), p.issuer.prepareLongSession()); err != nil {
			return err
		}
	}
	return nil
}

// Restart restarts the sidecars once their first sessions have expired. No case may be running.
func (b *Bed) Restart() error {
	for _, p := range b.pods {
		p.awaitExpiry()
		if err := errors.Join(p.remember(SessionBeforeRestart), p.issuer.prepareLongSession()); err != nil {
			return err
		}
		p.hasReported = false
		p.longSession.Store(nil)
	}
	return b.fleet.Restart()
}

// ExpireStore frees the part of the cache's bucket that was written before a time.
func (b *Bed) ExpireStore(before time.Time) { b.fleet.ExpireStore(before) }

// Stop stops the pods and the store. It returns the directory with the logs, and an error if a sidecar has crashed.
func (b *Bed) Stop() (string, error) {
	var problems []error
	for _, sidecar := range b.fleet.Sidecars {
		problems = append(problems, sidecar.Check())
	}
	b.fleet.Stop()
	for _, p := range b.pods {
		p.issuer.Close()
	}
	b.Store.Stop()
	return b.fleet.Directory, errors.Join(problems...)
}
