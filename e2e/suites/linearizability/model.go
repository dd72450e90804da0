package main

import (
	"hash/maphash"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	// maxPods includes the replacements of a rolling update.
	maxPods    = 10
	maxClients = maxPods * clientsPerPod
)

// model is what Porcupine checks the writes against. Reads need not be linearizable, since one pod can have a write
// in flight before another, so the model places them itself. A read goes to the first point at which its reply matches,
// after the writes that had returned when it was called. No write that is called after its return may come before it.
type model struct {
	history *history
	// steps has each client's answered operations, in the order in which it sent them.
	steps [maxClients][]*step
	// committed has the WATCHes whose transactions have run.
	committed map[*operation]bool
}

type step struct {
	*operation
	isRead bool
	// isEnd marks the end of the history, by which the reads that have returned must have matched.
	isEnd bool
	// writeReturned is when the client's first write returned, among this step and its later ones.
	writeReturned time.Duration
}

type state struct {
	keys     keyspace
	sessions [maxClients]session
	hasEnded bool
}

type session struct {
	// finished is the number of the client's steps that have their place in the order.
	finished int32
	watched  watchState
	watch    *operation
}

type watchState int8

const (
	unchanged watchState = iota
	// perhapsChanged is for cases such as a key that may have expired before WATCH or after it.
	perhapsChanged
	changed
)

// newModel also returns the writes among the operations.
func newModel(h *history, operations []*operation) (m *model, writes []*step) {
	m = &model{history: h, committed: map[*operation]bool{}}
	for _, o := range operations {
		s := &step{operation: o, isRead: o.isRead()}
		if o.outcome == answered {
			m.steps[o.client] = append(m.steps[o.client], s)
		}
		if !s.isRead {
			writes = append(writes, s)
		}
		if o.form == watchedTransaction && o.outcome == answered && o.reply != nil {
			m.committed[o.watch] = true
		}
	}
	for _, steps := range m.steps {
		returned := time.Duration(math.MaxInt64)
		for _, s := range slices.Backward(steps) {
			if !s.isRead {
				returned = s.returned
			}
			s.writeReturned = returned
		}
	}
	return m, writes
}

func (m *model) forPorcupine() porcupine.Model {
	seed := maphash.MakeSeed()
	nondeterministic := porcupine.NondeterministicModel{
		Init: func() []any { return m.finishReads(state{}, 0) },
		Step: func(before, write, _ any) []any { return m.apply(before.(state), write.(*step)) },
		Hash: func(s any) uint64 { return maphash.Comparable(seed, s.(state)) },
	}
	return nondeterministic.ToModel()
}

// apply returns the states that can follow a write.
func (m *model) apply(s state, write *step) (states []any) {
	if s.hasEnded {
		return []any{s}
	}
	for client := range maxClients {
		if next := m.nextStep(&s, client); next != nil && next.returned < write.called {
			return nil
		}
	}
	if write.isEnd {
		return []any{state{hasEnded: true}}
	}
	if write.outcome == answered {
		if m.nextStep(&s, write.client) != write {
			return nil
		}
		s.sessions[write.client].finished++
	}
	for _, after := range m.write(s, write.operation) {
		// A write with an unknown outcome and no effect can as well come after the end.
		if write.outcome == answered || after != s {
			states = append(states, m.finishReads(after, 0)...)
		}
	}
	return states
}

func (m *model) nextStep(s *state, client int) *step {
	if finished := int(s.sessions[client].finished); finished < len(m.steps[client]) {
		return m.steps[client][finished]
	}
	return nil
}

func (m *model) write(before state, o *operation) (states []state) {
	forEachExecution(m.history, before.keys, o, func(e *execution) {
		after := before
		var reply any
		if o.form != watchedTransaction || o.outcome == unknown || !m.aborts(e, before.sessions[o.client]) {
			reply = e.runRequest()
		}
		if o.outcome == answered && !matches(reply, o.reply) {
			return
		}
		if o.form == watchedTransaction && o.outcome == answered {
			after.sessions[o.client].watch, after.sessions[o.client].watched = nil, unchanged
		}
		after.keys = e.result()
		for client := range after.sessions {
			after.sessions[client].notice(e)
		}
		states = append(states, after)
	})
	return states
}

// aborts decides whether a transaction finds its watched key changed.
func (m *model) aborts(e *execution, own session) bool {
	o := e.operation
	if own.watch != o.watch {
		// The WATCH was exempt.
		return e.decide(true, true)
	}
	e.lookUp(o.watch.commands[0][1])
	own.notice(e)
	// After a fault, the store may not know what has happened to the key.
	mayAbort := own.watched != unchanged || m.history.isDisturbed(o.watch.called, o.returned)
	return e.decide(mayAbort, own.watched != changed)
}

func (s *session) notice(e *execution) {
	if s.watch == nil {
		return
	}
	key := keyIndex(s.watch.commands[0][1])
	if e.hasPastDeadline[key] {
		// Valkey skips such a SET of a missing key.
		s.watched = max(s.watched, perhapsChanged)
	} else if e.isModified[key] || e.hasExpired[key] && s.watched == unchanged {
		s.watched = changed
	}
}

// finishReads places the reads that match the keys, for the clients from `firstClient` on.
func (m *model) finishReads(s state, firstClient int) (states []any) {
	// A read that was called after this time must follow a write that has no place yet.
	horizon := time.Duration(math.MaxInt64)
	for client := range maxClients {
		if next := m.nextStep(&s, client); next != nil {
			horizon = min(horizon, next.writeReturned)
		}
	}
	for client := firstClient; client < maxClients; client++ {
		for own := &s.sessions[client]; ; own.finished++ {
			read := m.nextStep(&s, client)
			if read == nil || !read.isRead || read.called > horizon || !m.canSee(s.keys, read.operation) {
				break
			}
			if read.commands[0][0] != "WATCH" {
				continue
			}
			if m.committed[read.operation] {
				// The WATCH may have taken effect later, when fewer changes were left to abort its transaction.
				states = append(states, m.finishReads(s, client+1)...)
			}
			own.watch, own.watched = read.operation, unchanged
			if s.keys[keyIndex(read.commands[0][1])].mayHaveExpired(read.returned + m.history.transit) {
				own.watched = perhapsChanged
			}
		}
	}
	return append(states, s)
}

func (m *model) canSee(keys keyspace, read *operation) (isPossible bool) {
	forEachExecution(m.history, keys, read, func(e *execution) {
		isPossible = matches(e.runRequest(), read.reply) || isPossible
	})
	return isPossible
}

func keyIndex(name string) int { return slices.Index(keyNames[:], name) }
