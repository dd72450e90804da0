package jobs

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"sidecar.io/e2e/suites/s3-reads/compare"
	"sidecar.io/e2e/suites/s3-reads/origin"
)

// The verdicts that only jobs have. None passes.
const (
	Unconfirmed compare.Verdict = "hit that the origin did not confirm"
	Unasked     compare.Verdict = "prediction outside the immutable paths"
	MissedWrite compare.Verdict = "version from before a write through the listener"
	WrongEffect compare.Verdict = "wrong effect of a write"
)

// Result is what happened in a job.
type Result struct {
	Job      Job
	Outcomes []Outcome
	Trace    []string
}

// Outcome is what happened in a request.
type Outcome struct {
	Step    Step
	Verdict compare.Verdict
	Detail  string
	// Mechanism is empty unless the origin's requests show that the cache used one.
	Mechanism Mechanism
}

// IsRead reports whether the request was a GET or HEAD of an object.
func (o Outcome) IsRead() bool { return o.Step.isRead() }

// trial is one run of a job.
type trial struct {
	*Bed
	Job
	// prefix starts the keys of the files, and address is the listener's.
	prefix, address string
	started         time.Time
	objects         []*object

	// The mutex guards the remaining fields and the objects.
	mutex sync.Mutex
	// throttles counts the faults that clients may notice, and throttledUntil is when the last one ended.
	throttles      int
	throttledUntil time.Time
	// cleanups end all faults.
	cleanups []func()
	outcomes []Outcome
	trace    []string
}

// object is what has happened to a file.
type object struct {
	key, path string
	// history has each state, with nil for a deletion. written is the index of the last write through the listener.
	history []*origin.Object
	written int
	// exchanges has the origin's answers since that write, and asked the bytes that clients have asked for since then.
	exchanges []*origin.Exchange
	asked     []span
	// isNamed says that a step has named the file, and readBy has the IDs of the keys that were allowed to read it.
	isNamed bool
	readBy  []string
	// onAnswer is called for each request that the origin accepts, and endRefusal ends a Refuse.
	onAnswer, endRefusal func()
}

// Run runs a job in a new folder.
func (b *Bed) Run(job Job) Result {
	t := &trial{Bed: b, Job: job, address: b.originAddress, started: time.Now()}
	t.prefix = fmt.Sprintf("%s/job=%d/", cmp.Or(when(job.Immutable, immutableFolder), "changing"), b.trials.Add(1))
	if sidecar := b.Choose(job.Layout, job.Entry); sidecar != nil {
		t.address = sidecar.Address(job.Listener.name())
	}
	for _, file := range job.Files {
		o := &object{key: t.prefix + file.Name, path: t.folder() + "/" + file.Name}
		t.objects = append(t.objects, o)
		t.change(o, file.build())
	}
	b.running.Store(t.folder(), t)
	var reads sync.WaitGroup
	for _, step := range job.Steps {
		if !step.Along {
			reads.Wait()
		}
		time.Sleep(step.Delay)
		if step.isRead() {
			reads.Go(func() { t.perform(step) })
		} else {
			t.perform(step)
		}
	}
	reads.Wait()
	return t.finish()
}

func (f File) build() *origin.Object {
	switch {
	case f.Table != nil:
		return origin.NewObject(f.Table.Bytes())
	case f.Recipe != nil:
		return f.Recipe.Build()
	}
	return nil
}

func (t *trial) bucketPath() string { return "/" + string(t.Dialect) }
func (t *trial) folder() string     { return t.bucketPath() + "/" + t.prefix[:len(t.prefix)-1] }
func (t *trial) isDirect() bool     { return t.address == t.originAddress }

func (t *trial) perform(step Step) {
	t.log("client: %v", step)
	o, outcome := t.objects[step.File], Outcome{Step: step}
	isPredicted := t.isPredicted(o)
	switch step.Action {
	case List:
		outcome.Verdict, outcome.Detail = t.list(step.Query)
	case Get, Head:
		t.name(o)
		outcome = t.read(step, o)
		if isPredicted && step.Caller != Owner {
			outcome.Mechanism = PredictionSought
		}
	case Put, Copy, Delete, DeleteMany:
		t.name(o)
		outcome.Verdict, outcome.Detail = t.write(step, o)
		if isPredicted {
			outcome.Mechanism = PredictionWritten
		}
	default:
		t.actAtOrigin(step, o)
		return
	}
	t.log("  result: %v: %s", step, words(string(outcome.Verdict), outcome.Detail, string(outcome.Mechanism)))
	t.locked(func() { t.outcomes = append(t.outcomes, outcome) })
}

// name notes that the client is about to ask for a file.
func (t *trial) name(o *object) {
	t.locked(func() {
		o.isNamed = true
		if o.endRefusal != nil {
			o.endRefusal()
			o.endRefusal = nil
		}
	})
}

func (t *trial) actAtOrigin(step Step, o *object) {
	switch step.Action {
	case Overwrite:
		t.change(o, step.Object.Build())
	case Remove:
		t.change(o, nil)
	case Relabel:
		if current := t.origin.Find(o.path); current != nil {
			t.change(o, current.Relabeled())
		}
	case Stall:
		t.addFault(origin.Fault{Action: origin.Stall, Prefix: o.path, Count: 1, Pause: origin.Duration(step.For)})
	case Refuse:
		t.name(o)
		o.endRefusal = t.addFault(slowDown(o.path))
	case Cut:
		t.origin.CutResponses(t.folder() + "/")
	case Throttle:
		time.AfterFunc(step.For, t.throttle(slowDown(t.folder()+"/")))
	}
}

// throttle adds a fault that clients may notice, and returns a function that ends it.
func (t *trial) throttle(fault origin.Fault) (end func()) {
	t.locked(func() { t.throttles++ })
	remove := t.addFault(fault)
	return func() {
		remove()
		t.locked(func() { t.throttles, t.throttledUntil = t.throttles-1, time.Now() })
	}
}

func (t *trial) wasThrottledSince(moment time.Time) bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.throttles > 0 || t.throttledUntil.After(moment)
}

func slowDown(prefix string) origin.Fault {
	return origin.Fault{Action: origin.Fail, Status: http.StatusServiceUnavailable, Prefix: prefix}
}

func (t *trial) addFault(fault origin.Fault) (end func()) {
	end = t.origin.AddFault(fault)
	t.locked(func() { t.cleanups = append(t.cleanups, end) })
	return end
}

// change overwrites a file at the origin, or deletes it if the argument is nil. The bucket exists, so neither can fail.
func (t *trial) change(o *object, version *origin.Object) {
	t.locked(func() { o.history = append(o.history, version) })
	if version == nil {
		t.origin.Delete(o.path)
	} else {
		t.origin.Put(o.path, version)
	}
}

func (t *trial) observe(exchange *origin.Exchange) {
	t.log("  origin: %v", exchange)
	var onAnswer func()
	t.locked(func() {
		if i := slices.IndexFunc(t.objects, func(o *object) bool { return o.path == exchange.Path }); i >= 0 {
			t.objects[i].exchanges, onAnswer = append(t.objects[i].exchanges, exchange), t.objects[i].onAnswer
		}
	})
	if onAnswer != nil && exchange.Answer.Error.Code == "" {
		onAnswer()
	}
}

func (t *trial) finish() Result {
	t.running.Delete(t.folder())
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for _, cleanup := range t.cleanups {
		cleanup()
	}
	for _, o := range t.objects {
		t.origin.Purge(o.path)
		if !t.Immutable && !o.isNamed && len(o.exchanges) > 0 {
			t.outcomes = append(t.outcomes, Outcome{Verdict: Unasked, Detail: o.exchanges[0].String()})
		}
	}
	return Result{t.Job, t.outcomes, slices.Clone(t.trace)}
}

func (t *trial) locked(f func()) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	f()
}

func (t *trial) log(format string, arguments ...any) {
	line := fmt.Sprintf("%5d ms ", time.Since(t.started).Milliseconds()) + fmt.Sprintf(format, arguments...)
	t.locked(func() { t.trace = append(t.trace, line) })
}
