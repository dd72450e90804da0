package failure

import "sidecar.io/e2e/suites/transparency/control"

func disconnect(r *run, actor side, how control.Op) {
	reachStage(r)
	observeLoss(r, actor.other(), func() { r.do(actor, how) })
	if how == control.HalfClose {
		// The actor may not be reading, and would then keep its other half open.
		r.do(actor, control.Close)
	}
	observeNextCall(r)
}

func halfClose(r *run, actor side) {
	awaitsResponse := actor == client && r.stage.sent[client] == ended && r.stage.sent[server] != ended
	switch {
	case r.Protocol == control.TCP:
		reachStage(r)
		sent := r.do(actor, control.Sent).Bytes
		r.do(actor, control.HalfClose)
		r.observeRead(actor.other(), func() int { return sent })
	case r.Protocol == control.HTTP1 && awaitsResponse:
		reachStage(r)
		r.do(actor, control.HalfClose)
	default:
		// Otherwise, the libraries take a half-close for the end of the connection.
		disconnect(r, actor, control.HalfClose)
		return
	}
	r.network.Settle()
	finish(r, actor.other())
	r.do(client, control.Close)
	observeNextCall(r)
}

func killApplication(r *run, victim side) {
	reachStage(r)
	observeLoss(r, victim.other(), r.pod(victim).KillApplication)
	r.check(r.pod(victim).StartApplication())
	if victim == server {
		r.network.Settle()
		listenLate(r)
	} else {
		observeNextCall(r)
	}
}

// killSidecar compares what one end sees of a sidecar's death with a reset by the other end.
func killSidecar(r *run, owner, observer side) {
	reachStage(r)
	if pod := r.pod(owner); pod.HasSidecar() {
		observeLoss(r, observer, pod.KillSidecar)
		r.do(observer.other(), control.Reset)
		r.check(pod.StartSidecar())
	} else {
		observeLoss(r, observer, func() { r.do(observer.other(), control.Reset) })
	}
	r.network.Settle()
	observeRecovery(r)
}

func askToClose(r *run) {
	r.startServer()
	call := control.Command{Op: control.Call, Method: "GET", Headers: control.Fields{"Connection": {"close"}}}
	r.observeReply("call", r.begin(client, call))
	r.observe(server, "connection", control.AwaitSockets)
	observeNextCall(r)
}

// observeLoss causes the loss of the connection, and records how the surviving end finds out.
func observeLoss(r *run, survivor side, cause func()) {
	sent := r.do(survivor.other(), control.Sent).Bytes
	cause()
	// A blocked writer must find out without reading.
	if r.stage.sent[survivor] == full {
		r.observe(survivor, "blocked write", control.AwaitFlood)
	}
	if r.stage.sent[survivor.other()] != ended {
		r.observeRead(survivor, func() int { return sent })
	}
	if r.Protocol == control.TCP {
		r.do(survivor, control.Flood)
		r.observe(survivor, "later write", control.AwaitFlood)
		return
	}
	if survivor == server {
		r.observe(server, "handler", control.AwaitCancel)
	}
	if pooling.covers(r.Case) {
		return
	}
	r.observe(survivor, "connection", control.AwaitSockets)
	// HTTP/2 may have a control frame in flight at any time, which turns a close into a reset.
	if r.Protocol == control.HTTP1 {
		r.network.Settle()
		r.observe(survivor, "socket", control.FirstSocket)
	}
}
