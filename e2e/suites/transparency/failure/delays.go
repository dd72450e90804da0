package failure

import (
	"fmt"
	"syscall"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
)

const (
	// silentTunnelLimit is the time within which new work leaves a silent tunnel, with a margin for timers.
	silentTunnelLimit = 2500 * time.Millisecond
	pooledStreams     = 4
)

func freeze(r *run, victim side) {
	reachStage(r)
	r.check(r.pod(victim).SignalApplication(syscall.SIGSTOP))
	r.network.Settle()
	call := r.beginCall("other")
	finishAcross(r, func() {
		r.sleep(r.pause)
		r.check(r.pod(victim).SignalApplication(syscall.SIGCONT))
	})
	r.observeReply("call during the freeze", call)
	observeNextCall(r)
}

func quietOutage(r *run) {
	reachStage(r)
	r.check(r.network.SetForwarding(false))
	awaitEndOfOutage(r)
	finish(r, client, server)
	observeNextCall(r)
}

// busyOutage sends data during the outage. It also attempts a new connection, which may time out but must
// not take the established one with it.
func busyOutage(r *run) {
	reachStage(r)
	r.check(r.network.SetForwarding(false))
	r.beginCall("other")
	var ended time.Time
	finishAcross(r, func() {
		awaitEndOfOutage(r)
		ended = time.Now()
	})
	if refusedAfterOutage.covers(r.Case) {
		r.sleep(time.Until(ended.Add(refusalLimit)))
	}
	r.observeReply("next call", r.beginCall(""))
}

func awaitEndOfOutage(r *run) {
	length := r.pause
	if r.IsLong() {
		length = longOutage
	}
	r.sleep(length)
	r.check(r.network.SetForwarding(true))
	r.backoff = length
}

// forgetTunnel loses a tunnel that has a call in progress and pooled streams. Each later call uses a new
// connection, so a direct client does not notice.
func forgetTunnel(r *run) {
	reachStage(r)
	observeConcurrentCalls(r, "earlier call")
	r.network.Settle()
	r.check(r.network.ForgetConnections())
	first := r.beginCall("first")
	r.network.Settle()
	r.sleep(silentTunnelLimit)
	r.network.Settle()
	observeConcurrentCalls(r, "later call")
	if !silentTunnel.covers(r.Case) {
		r.observeReply("first call", first)
		r.observe(server, "executions", control.Executions)
	}
}

func observeConcurrentCalls(r *run, key string) {
	var calls []<-chan control.Reply
	for i := range pooledStreams {
		calls = append(calls, r.beginCall(fmt.Sprint(key, i)))
	}
	for _, call := range calls {
		r.observeReply(key, call)
	}
}

func listenLate(r *run) {
	r.observeReply(closedPortKey, r.beginCall(""))
	r.startServer()
	observeRecovery(r)
}

func acceptLate(r *run) {
	r.do(server, control.Listen)
	callBeforeAccept(r)
}

func overflowBacklog(r *run) {
	r.do(server, control.Listen)
	r.do(server, control.FillBacklog)
	r.backoff = r.pause
	callBeforeAccept(r)
}

func callBeforeAccept(r *run) {
	call := r.beginCall("")
	r.sleep(r.pause)
	r.do(server, control.Accept)
	r.observeReply("call", call)
	observeNextCall(r)
}

func requestLate(r *run) {
	r.startServer()
	r.do(client, control.Dial)
	r.sleep(r.pause)
	r.observeReply("call", r.beginCall(""))
	observeNextCall(r)
}

func respondLate(r *run) {
	reachStage(r)
	r.sleep(r.pause)
	finish(r, server, client)
	observeNextCall(r)
}
