package callers

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/suites/s3-reads/content"
	"sidecar.io/e2e/suites/s3-reads/stores"
)

const (
	// objectName needs escaping, which a signature's verification must undo.
	objectName = "a=1 (é).parquet"
	// settleTime makes an object old enough to be cached.
	settleTime = 3 * time.Second
	// storeDelay is usually enough for a sidecar to store what it has received. Nothing fails if it is not.
	storeDelay = 30 * time.Millisecond
)

var trials atomic.Int64

// trial is one run of a case.
type trial struct {
	*Bed
	Case
	id     int64
	object string
	// shortLivedKey is zero until a step needs it.
	shortLivedKey stores.Identity
	isRevoked     bool
	// hasUnlabeledRead says that the cache may hold a response without labels.
	hasUnlabeledRead bool
	// names counts the keys and bodies that the trial has made up.
	names int
}

// Run runs a case on a new object, up to its first failure.
func (b *Bed) Run(c Case) []Outcome {
	t := &trial{Bed: b, Case: c, id: trials.Add(1)}
	t.object = fmt.Sprintf("%strial-%d/%s", c.Area, t.id, objectName)
	_, err := b.Store.Administer(http.MethodPut, pathOf(t.object), nil, t.newBody(c.Size))
	if err := errors.Join(err, t.relabel(c.Labels)); err != nil {
		return []Outcome{{Step: c.Steps[0], Verdict: NotRun, Detail: err.Error()}}
	}
	time.Sleep(settleTime)
	var outcomes []Outcome
	for _, step := range c.Steps {
		p := b.pods[b.fleet.Choose(c.Layout, step.Entry)]
		outcome := Outcome{Step: step, Source: p.source}
		if err := t.run(p, &outcome); err != nil {
			outcome.Verdict, outcome.Detail = NotRun, err.Error()
		}
		if outcomes = append(outcomes, outcome); !outcome.Verdict.Passes() {
			break
		}
		time.Sleep(storeDelay)
	}
	return outcomes
}

func (t *trial) run(p *pod, outcome *Outcome) error {
	step := outcome.Step
	if err := t.prepare(p, step); err != nil {
		return err
	}
	identity, err := t.identity(p, step.Caller)
	if err != nil {
		return err
	}
	a := &attempt{trial: t, pod: p, identity: identity, call: call{
		Step: step, address: p.Address(t.Listener.String()), host: podHost, credentials: identity.Credentials,
		object: t.object, target: t.target(step.Operation), upload: t.newBody(1000),
	}}
	if outcome.Verdict, outcome.Detail, err = a.judge(); err != nil {
		return err
	}
	outcome.Status, outcome.CacheStatus = a.got.Status, a.got.cacheStatus()
	outcome.HasServedSession = p.holds(step.Caller) && identity.Token != ""
	if step.Operation.readsObject() && a.got.succeeded() && !a.got.hasLabels() {
		t.hasUnlabeledRead = true
	}
	return nil
}

// prepare brings about what must precede the step.
func (t *trial) prepare(p *pod, step Step) error {
	switch {
	case step.Await == Renewal:
		return p.awaitRenewal()
	case step.Await == Expiry:
		p.awaitExpiry()
	case step.Await == Revocation && !t.isRevoked:
		t.isRevoked = true
		return t.Store.Revoke(t.shortLivedKey)
	case step.Relabel != nil:
		if state, err := t.state(t.object); err != nil || state == absent {
			return err
		}
		return t.relabel(*step.Relabel)
	}
	return nil
}

func (t *trial) identity(p *pod, caller Caller) (stores.Identity, error) {
	var err error
	switch caller {
	case Pod:
		return p.current()
	case FirstSession, SessionBeforeRestart, RandomKey:
		return p.identities[caller], nil
	case ShortLivedKey:
		if t.shortLivedKey.ID == "" {
			t.shortLivedKey, err = t.Store.NewKey(stores.PodRole)
		}
		return t.shortLivedKey, err
	}
	return t.identities[caller], nil
}

// target returns the key that an operation writes to.
func (t *trial) target(operation Operation) string {
	switch {
	case operation == Copy:
		return fmt.Sprintf("%strial-%d/copy", stores.Tenant, t.id)
	case t.isImmutable():
		return t.object + ".mutable"
	}
	return t.object
}

// newTwin returns a new key with the same permissions and state as another, outside of the trial's listings.
func (t *trial) newTwin(key, state string) (string, error) {
	t.names++
	area, _, _ := strings.Cut(key, "/")
	twin := fmt.Sprintf("%s/twin-%d-%d", area, t.id, t.names)
	if state == absent {
		return twin, nil
	}
	_, err := t.Store.Administer(http.MethodPut, pathOf(twin), http.Header{"X-Amz-Copy-Source": {pathOf(key)}}, nil)
	return twin, err
}

const absent = "absent"

// state describes what a step can change about an object. The ETag is the MD5 of its bytes.
func (t *trial) state(key string) (string, error) {
	response, err := t.Store.Administer(http.MethodHead, pathOf(key), nil, nil)
	if response.Status == http.StatusNotFound {
		return absent, err
	}
	header := response.Header
	return fmt.Sprintf("ETag=%s tags=%q added=%q", header.Get("Etag"), header.Get("X-Amz-Tagging-Count"), header.Get("X-Amz-Meta-Added")), err
}

func (t *trial) relabel(labels Labels) error {
	_, err := t.Store.Administer(http.MethodPut, pathOf(t.object)+"?tagging", nil, tagging(labels.Tags))
	if err == nil && labels.LegalHold != "" {
		hold := fmt.Appendf(nil, "<LegalHold><Status>%s</Status></LegalHold>", labels.LegalHold)
		_, err = t.Store.Administer(http.MethodPut, pathOf(t.object)+"?legal-hold", nil, hold)
	}
	return err
}

// newBody returns at least this many bytes, which no other call returns.
func (t *trial) newBody(size int64) []byte {
	t.names++
	var body bytes.Buffer
	content.Copy(&body, content.Seeded{Seed: uint64(t.id)<<16 + uint64(t.names), Length: size + int64(t.names)})
	return body.Bytes()
}
