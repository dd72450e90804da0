package failure

import (
	"fmt"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
)

const longOutage = 2 * time.Minute

// event is something that goes wrong, with the script that causes and observes it.
type event struct {
	name   string
	stages []stage
	script func(*run)
	// appliesTo is nil if the event exists on all paths and in all protocols.
	appliesTo func(Case) bool
	isLong    bool
	minPause  time.Duration
	// needsOneTunnel limits the sidecars to one thread, because each thread has its own tunnel.
	needsOneTunnel bool
}

// events lists the slowest events first, so that they overlap with the others.
func events() []event {
	isMesh := func(c Case) bool { return c.Path.IsMesh() }
	isMeshedGet := func(c Case) bool { return isMesh(c) && c.stage.isGet }
	isIdle := func(c Case) bool { return c.stage.name == "both-idle" || c.stage.name == "between-calls" }
	isTransfer := func(c Case) bool { return c.stage.name == "upload-full" || c.stage.name == "download" }
	outlastsKeepalive := func(applies func(Case) bool) func(Case) bool {
		return func(c Case) bool { return applies(c) && !listenerKeepalive.covers(c) }
	}
	list := []event{
		{name: "long-quiet-outage", stages: allStages, script: quietOutage, appliesTo: outlastsKeepalive(isIdle), isLong: true},
		{name: "long-busy-outage", stages: allStages, script: busyOutage, appliesTo: outlastsKeepalive(isTransfer), isLong: true},
		{name: "quiet-outage", stages: allStages, script: quietOutage, appliesTo: isIdle},
		{name: "busy-outage", stages: allStages, script: busyOutage},
		// This outage ends while the tunnel's retransmissions are in backoff, so that a new tunnel works first.
		{name: "tunnel-recovers-late", stages: allStages, script: busyOutage, appliesTo: isMeshedGet, needsOneTunnel: true, minPause: 6 * time.Second},
		{name: "forgotten-tunnel", stages: []stage{download}, script: forgetTunnel, appliesTo: isMesh, needsOneTunnel: true},
		{name: "server-backlog-full", stages: atStart, script: overflowBacklog},
		{name: "server-accepts-late", stages: atStart, script: acceptLate},
		{name: "server-listens-late", stages: atStart, script: listenLate},
		{name: "client-speaks-late", stages: atStart, script: requestLate},
		{name: "server-speaks-late", stages: allStages, script: respondLate, appliesTo: func(c Case) bool {
			return c.stage.name == "connected" || c.stage.sent == [2]progress{ended, silent}
		}},
		{name: "client-asks-to-close", stages: atStart, script: askToClose, appliesTo: func(c Case) bool {
			return c.Protocol == control.HTTP1 && (isMesh(c) || !c.hasHTTPProxy())
		}},
	}
	return append(append(list, eventsOf(client)...), eventsOf(server)...)
}

func eventsOf(s side) []event {
	hasSidecar := func(c Case) bool { return s == client || c.Path.IsMesh() }
	canHalfClose := func(c Case) bool {
		if c.Protocol == control.TCP {
			return c.stage.sent[s] != ended
		}
		// A library whose write fails closes its socket, which would race with the half-close.
		return !c.stage.has(full)
	}
	list := []event{
		{name: "freezes", script: func(r *run) { freeze(r, s) }},
		{name: "closes", script: func(r *run) { disconnect(r, s, control.Close) }},
		{name: "resets", script: func(r *run) { disconnect(r, s, control.Reset) }},
		{name: "half-closes", script: func(r *run) { halfClose(r, s) }, appliesTo: canHalfClose},
		{name: "dies", script: func(r *run) { killApplication(r, s) }},
		{name: "sidecar-dies-seen-by-client", script: func(r *run) { killSidecar(r, s, client) }, appliesTo: hasSidecar},
		{name: "sidecar-dies-seen-by-server", script: func(r *run) { killSidecar(r, s, server) }, appliesTo: hasSidecar},
	}
	for i := range list {
		list[i].name = fmt.Sprintf("%s-%s", s, list[i].name)
		list[i].stages = allStages
	}
	return list
}
