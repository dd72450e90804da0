package main

import "time"

type keyspace [len(keyNames)]entry

// entry is the value of a key. No value is empty, so an empty text or field is a missing one.
type entry struct {
	text string
	// kind is the first letter of the commands for its fields: H, S or Z. A set's fields are "1".
	kind     byte
	fields   [len(fieldNames)]string
	deadline span
	// isExpired is true once a write has found the key expired. Other pods may show it for the transit time.
	isExpired bool
}

// span holds a time that is known only roughly. A key without a deadline has the zero value.
type span struct{ earliest, latest time.Duration }

func (e entry) isCollection() bool { return e.fields != [len(fieldNames)]string{} }

func (e entry) exists() bool { return e.text != "" || e.isCollection() }

func (e entry) hasDeadline() bool { return e.deadline != span{} }

func (e entry) mayHaveExpired(now time.Duration) bool {
	return e.hasDeadline() && (e.isExpired || now >= e.deadline.earliest)
}

// execution is one way in which an operation can run, given that the time at which it runs is not known.
type execution struct {
	operation *operation
	history   *history
	// now includes the transit time.
	now        span
	before     keyspace
	keys       keyspace
	isLookedUp [len(keyNames)]bool
	hasExpired [len(keyNames)]bool
	isModified [len(keyNames)]bool
	// hasPastDeadline marks the keys that were given an absolute deadline that had passed.
	hasPastDeadline [len(keyNames)]bool
	// The bits of `choices` answer the open questions, of which `questions` have been asked.
	choices   uint
	questions int
}

// forEachExecution calls `run` with every combination of answers to the questions that it asks.
func forEachExecution(h *history, keys keyspace, o *operation, run func(*execution)) {
	now := span{o.called - h.transit, o.returned + h.transit}
	if o.outcome == unknown {
		now.latest = time.Hour
	}
	for choices, questions := uint(0), 0; choices < 1<<questions; choices++ {
		e := execution{operation: o, history: h, now: now, before: keys, keys: keys, choices: choices}
		run(&e)
		questions = max(questions, e.questions)
	}
}

// decide answers a question, for which at least one answer is possible.
func (e *execution) decide(mayBeTrue, mayBeFalse bool) bool {
	if mayBeTrue != mayBeFalse {
		return mayBeTrue
	}
	e.questions++
	return e.choices>>(e.questions-1)&1 == 1
}

// lookUp returns a key's entry. The clock stands still during a request, so a key expires only at its first use.
func (e *execution) lookUp(name string) entry {
	key := keyIndex(name)
	if found := e.keys[key]; !e.isLookedUp[key] && found.hasDeadline() {
		mayBeLive := e.now.earliest <= found.deadline.latest && (!found.isExpired || e.operation.isRead())
		if e.decide(found.mayHaveExpired(e.now.latest), mayBeLive) {
			e.keys[key], e.hasExpired[key] = entry{}, true
		}
	}
	e.isLookedUp[key] = true
	return e.keys[key]
}

func (e *execution) store(name string, value entry) {
	key := keyIndex(name)
	if !value.exists() {
		value = entry{}
	}
	e.keys[key], e.isLookedUp[key], e.isModified[key] = value, true, true
}

// remove deletes a key, and returns whether it existed.
func (e *execution) remove(name string) bool {
	exists := e.lookUp(name).exists()
	if exists {
		e.store(name, entry{})
	}
	return exists
}

// result returns the keys after a write. The expired ones stay, because reads may still show or count them.
func (e *execution) result() keyspace {
	keys := e.keys
	for key, old := range e.before {
		if e.hasExpired[key] && !e.isModified[key] {
			old.isExpired = true
			keys[key] = old
		}
	}
	return keys
}

func (e *execution) runRequest() any {
	replies := []any{}
	for _, command := range e.operation.commands {
		replies = append(replies, e.run(command[0], command[1:]))
	}
	if e.operation.form == plain || e.operation.form == httpCreation {
		return replies[0]
	}
	return replies
}
