package failure

import (
	"time"

	"sidecar.io/e2e/suites/transparency/control"
)

const recoveryInterval = 100 * time.Millisecond

// finish lets each sender in turn end its half of the scripted call, unless the stage has done so.
func finish(r *run, senders ...side) {
	for _, sender := range senders {
		if r.stage.sent[sender] != ended {
			observeEnd(r, sender, r.begin(sender, control.Command{Op: control.End, Size: r.size}))
		}
	}
}

// finishAcross finishes the scripted call, whose next bytes are sent before an interruption is over.
func finishAcross(r *run, awaitEnd func()) {
	sender := client
	if r.stage.sent[client] == ended {
		sender = server
	}
	if r.stage.sent[sender] == ended {
		awaitEnd()
		return
	}
	end := r.begin(sender, control.Command{Op: control.End, Size: r.size})
	awaitEnd()
	observeEnd(r, sender, end)
	finish(r, sender.other())
}

func observeEnd(r *run, sender side, end <-chan control.Reply) {
	r.observeRead(sender.other(), func() int { return r.await(sender.String()+"'s last write", end).Bytes })
}

func observeNextCall(r *run) {
	r.network.Settle()
	r.observeReply("next call", r.beginCall(""))
	observeTotals(r)
}

// observeRecovery repeats a call until it succeeds, as a client does while its server restarts.
func observeRecovery(r *run) {
	started := time.Now()
	o := observation{key: "recovery"}
	for o.outcome != control.Complete && time.Since(started) < stepTimeout {
		r.sleep(recoveryInterval)
		o.outcome = r.await(o.key, r.beginCall("")).Outcome
	}
	r.record(o, started)
	observeTotals(r)
}

// observeTotals records the server's counts, and that it is left with no connection once the client has gone.
func observeTotals(r *run) {
	r.observe(server, "executions", control.Executions)
	if !pooling.covers(r.Case) {
		r.observe(server, "connections", control.Connections)
		r.do(client, control.Close)
		r.observe(server, "remaining connections", control.AwaitSockets)
	}
}
