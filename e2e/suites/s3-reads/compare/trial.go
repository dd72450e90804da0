package compare

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
)

// trial is one run of a case.
type trial struct {
	*Runner
	scenario.Case
	id      int64
	path    string
	started time.Time

	// key is the allowed clients' session, and keyIDs lists every key that the trial has added.
	key      sigv4.Credentials
	keyIDs   []string
	outcomes []Outcome

	// The mutex guards what the origin's handlers use too.
	mutex sync.Mutex
	// history has each state of the object, with nil for a deletion.
	history   []*origin.Object
	exchanges []*origin.Exchange
	trace     []fmt.Stringer
	// onAnswer is called for each request that the origin accepts.
	onAnswer func()
}

func (t *trial) run() Result {
	t.change(t.build(t.Object))
	t.key = t.addKey(origin.Key{})
	for _, read := range t.Reads {
		time.Sleep(read.Delay)
		if read.Before.Overwrite != nil {
			t.change(t.build(*read.Before.Overwrite))
		} else if read.Before.Delete {
			t.change(nil)
		}
		t.read(read)
	}
	t.Testbed.Origin.Purge(t.path)
	for _, id := range t.keyIDs {
		t.Testbed.Origin.RemoveKey(id)
	}
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return Result{t.Case, t.outcomes, slices.Clone(t.trace)}
}

func (t *trial) build(recipe origin.Recipe) *origin.Object {
	object := recipe.Build()
	if t.Source.Versioned {
		object.VersionID = fmt.Sprintf("v%x", recipe.Seed)
	}
	return object
}

// change overwrites the object, or deletes it if the argument is nil. The bucket exists, so neither can fail.
func (t *trial) change(object *origin.Object) {
	t.mutex.Lock()
	t.history = append(t.history, object)
	t.mutex.Unlock()
	if object == nil {
		t.Testbed.Origin.Delete(t.path)
	} else {
		t.Testbed.Origin.Put(t.path, object)
		t.log("object: %d bytes, ETag %s", object.Content.Size(), object.ETag)
	}
}

func (t *trial) states() []*origin.Object {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return slices.Clone(t.history)
}

// addKey gives the key new credentials, and returns them.
func (t *trial) addKey(key origin.Key) sigv4.Credentials {
	id := fmt.Sprintf("client-%d-%d", t.id, len(t.keyIDs))
	key.Credentials = sigv4.Credentials{ID: id, Secret: "secret-" + id, Token: "token-" + id}
	t.keyIDs = append(t.keyIDs, id)
	t.Testbed.Origin.AddKey(key)
	return key.Credentials
}

func (t *trial) observe(exchange *origin.Exchange) {
	t.mutex.Lock()
	t.exchanges = append(t.exchanges, exchange)
	t.trace = append(t.trace, event{time.Since(t.started), "  origin: %v", []any{progress{exchange}}})
	onAnswer := t.onAnswer
	t.mutex.Unlock()
	if onAnswer != nil && exchange.Answer.Error.Code == "" {
		onAnswer()
	}
}

func (t *trial) setOnAnswer(onAnswer func()) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.onAnswer = onAnswer
}

// hasSent reports whether one of the first exchanges sent a byte of the object, which may therefore be cached.
func (t *trial) hasSent(offset int64, exchangeCount int) bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return slices.ContainsFunc(t.exchanges[:exchangeCount], func(e *origin.Exchange) bool {
		return e.Answer.Offset <= offset && offset < e.Answer.Offset+e.Sent.Load()
	})
}

func (t *trial) exchangeCount() int {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return len(t.exchanges)
}

func (t *trial) log(format string, arguments ...any) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.trace = append(t.trace, event{time.Since(t.started), format, arguments})
}
