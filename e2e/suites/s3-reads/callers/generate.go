package callers

import (
	"math/rand/v2"

	"sidecar.io/e2e/suites/s3-reads/stores"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

// renewalCases is the number of cases, from 1 on, that follow a first session to its end: two for each sidecar.
var renewalCases = 2 * len(testbed.Layouts)

type generator struct {
	*rand.Rand
	Case
}

// Generate returns a case that depends only on the seed and its number.
func Generate(seed uint64, number int) Case {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, uint64(number)))}
	g.Case = Case{
		Number:   number,
		Layout:   pick(g, testbed.Layouts...),
		Listener: Listener{AnySession: g.percent(30), RevalidateAfter: g.percent(50)},
		Area:     pick(g, stores.Tenant, stores.Tenant, stores.Payroll, stores.Payroll, stores.Theirs, stores.Public),
		Size:     pick[int64](g, 1000, 1000, 70_000, 300_000, 300_000, 1_200_000) + g.Int64N(1000),
	}
	if g.percent(40) {
		g.Labels = g.labels()
	}
	if number <= renewalCases {
		g.renewal()
		return g.Case
	}
	if g.Round = BeforeRestart; g.percent(40) {
		g.Round = AfterRestart
	}
	if g.Layout.HasGroup() && g.percent(2) {
		// This is more than a stripe.
		g.Size += 17 << 20
	}
	if g.percent(8) {
		g.revocation()
	} else {
		g.mixture()
	}
	return g.Case
}

// renewal uses a session while it is the latest, after the sidecar has renewed it, and after it has expired.
func (g *generator) renewal() {
	entry := (g.Number - 1) / 2
	g.Round = DuringRenewal
	g.Layout, g.Listener, g.Area = testbed.Layouts[entry], Listener{RevalidateAfter: g.Number%2 == 0}, stores.Payroll
	for _, event := range []Event{"", Renewal, Expiry} {
		for _, operation := range []Operation{Get, pick(g, Get, GetRange, Head, List, Copy, Tag)} {
			g.Steps = append(g.Steps, Step{Await: event, Entry: entry, Caller: FirstSession, Operation: operation, Form: g.form(operation)})
		}
	}
}

// revocation lets a key fill the cache, and then takes its rights away.
func (g *generator) revocation() {
	g.Area = stores.Payroll
	read := Step{Entry: g.IntN(2), Caller: ShortLivedKey, Operation: Get}
	g.Steps = []Step{read, read}
	for _, operation := range []Operation{Get, g.operation()} {
		read.Await, read.Operation = Revocation, operation
		g.Steps = append(g.Steps, read)
	}
}

// mixture mostly starts with a caller that may read, so that the others meet a warm cache.
func (g *generator) mixture() {
	if g.percent(75) {
		owner := pick(g, Pod, Pod, RandomKey, OwnSession)
		if g.Area == stores.Theirs {
			owner = pick(g, ContainerKey, StrangerKey)
		}
		read := Step{Entry: g.IntN(2), Caller: owner, Operation: Get}
		g.Steps = []Step{read, read}
	}
	for range 3 + g.IntN(5) {
		g.Steps = append(g.Steps, g.step())
	}
}

func (g *generator) step() Step {
	step := Step{Entry: g.IntN(2), Caller: g.caller(), Operation: g.operation()}
	step.Form = g.form(step.Operation)
	hasDefect := g.percent(20)
	// A request that differs from an earlier one only by its defect is the likeliest to pass for it.
	if len(g.Steps) > 0 && g.percent(30) {
		step, hasDefect = pick(g, g.Steps...), g.percent(70)
		step.Defect, step.Relabel = "", nil
	}
	if step.Caller == Anonymous {
		step.Form = ""
	} else if hasDefect {
		step.Defect = g.defect(step)
	}
	// With revalidateAfter, a change that bypasses the sidecar may go unnoticed.
	if !g.Listener.RevalidateAfter && g.percent(12) {
		labels := g.labels()
		step.Relabel = &labels
	}
	return step
}

func (g *generator) caller() Caller {
	if g.Round == AfterRestart && g.percent(25) {
		return pick(g, SessionBeforeRestart, SessionBeforeRestart, FirstSession)
	}
	return pick(g, Pod, Pod, Pod, RandomKey, RandomKey, ContainerKey, ContainerKey, RevokedContainerKey,
		OwnSession, NarrowSession, NarrowSession, ExpiredSession, StrangerKey, StrangerKey, UnknownKey, Anonymous, Anonymous)
}

func (g *generator) operation() Operation {
	if g.percent(30) {
		return pick(g, Put, Put, Copy, Tag, Delete, DeleteMany)
	}
	return pick(g, Get, Get, Get, Get, GetRange, GetRange, Head, List)
}

func (g *generator) form(operation Operation) Form {
	switch operation {
	case Copy, DeleteMany:
		return ""
	case List, Tag:
		return pick(g, "", "", "", Presigned)
	case Put:
		return pick(g, "", "", Chunked, Chunked, Presigned, PresignedV2)
	}
	return pick(g, "", "", "", "", "", "", "", Presigned, Presigned, PresignedV2)
}

func (g *generator) defect(step Step) Defect {
	defects := []Defect{WrongSecret, WrongSecret, WrongToken, OtherTarget, Outdated, UnsignedHeader}
	if step.Form != PresignedV2 {
		defects = append(defects, Postdated)
	}
	if step.Form.isURL() {
		defects = append(defects, Extended, Outdated)
	} else if step.Operation == Put {
		defects = append(defects, OtherBody, OtherBody, OtherBody)
	}
	return pick(g, defects...)
}

func (g *generator) labels() Labels {
	return Labels{Tags: g.IntN(3), LegalHold: pick(g, "", "ON", "ON", "OFF")}
}

func (g *generator) percent(chance int) bool { return g.IntN(100) < chance }

// pick chooses uniformly, so a value that is listed twice is twice as likely.
func pick[T any](g *generator, values ...T) T { return values[g.IntN(len(values))] }
