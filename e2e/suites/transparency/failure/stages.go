package failure

import (
	"net/http"
	"slices"

	"sidecar.io/e2e/suites/transparency/control"
)

// progress is how far one direction of the call has come.
type progress int

const (
	silent progress = iota
	// begun means that some bytes were sent and read, so the buffers are empty.
	begun
	// unread means that some bytes wait in the receiver's buffer.
	unread
	// full means that the sender is blocked.
	full
	ended
)

// stage is the state of the scripted call when the event happens.
type stage struct {
	name string
	// sent is indexed by the sender's side.
	sent [2]progress
	// only is nil if the stage exists in all protocols.
	only  []control.Protocol
	isGet bool
	// isUnframed is true for an HTTP response that ends when its connection does.
	isUnframed bool
}

var (
	onlyTCP   = []control.Protocol{control.TCP}
	onlyHTTP1 = []control.Protocol{control.HTTP1}
	notTCP    = []control.Protocol{control.HTTP1, control.GRPC}
	notHTTP1  = []control.Protocol{control.TCP, control.GRPC}

	// atStart is for the events that precede any connection.
	atStart = []stage{{name: "start"}}

	download  = stage{name: "download", sent: [2]progress{ended, begun}}
	allStages = []stage{
		{name: "connected", only: onlyTCP},
		{name: "upload", sent: [2]progress{begun, silent}},
		{name: "upload-unread", sent: [2]progress{unread, silent}, only: onlyTCP},
		{name: "upload-full", sent: [2]progress{full, silent}},
		{name: "waiting", sent: [2]progress{ended, silent}},
		{name: "waiting-get", sent: [2]progress{ended, silent}, only: onlyHTTP1, isGet: true},
		download,
		{name: "download-unframed", sent: [2]progress{ended, begun}, only: onlyHTTP1, isUnframed: true},
		{name: "download-unread", sent: [2]progress{begun, unread}, only: onlyTCP},
		{name: "download-full", sent: [2]progress{ended, full}},
		{name: "both-full", sent: [2]progress{full, full}, only: notHTTP1},
		{name: "both-idle", sent: [2]progress{begun, begun}, only: notHTTP1},
		{name: "between-calls", sent: [2]progress{ended, ended}, only: notTCP},
	}
)

func (s stage) existsIn(protocol control.Protocol) bool {
	return s.only == nil || slices.Contains(s.only, protocol)
}

func (s stage) has(p progress) bool { return slices.Contains(s.sent[:], p) }

// reachStage starts the server and the scripted call, and takes the call to the case's stage.
func reachStage(r *run) {
	r.startServer()
	expect := control.Command{Op: control.Expect}
	if r.stage.isUnframed {
		expect.Headers = control.Fields{"Transfer-Encoding": {"identity"}}
	}
	if r.stage.isGet {
		expect.Size = r.size
	}
	r.must(server, expect)
	open := control.Command{Op: control.Open, Method: http.MethodPost}
	if r.stage.isGet {
		open.Method = http.MethodGet
	}
	r.must(client, open)
	advance(r, client)
	r.do(server, control.Head)
	advance(r, server)
	r.network.Settle()
}

func advance(r *run, sender side) {
	target := r.stage.sent[sender]
	if target != silent && !r.stage.isGet {
		r.must(sender, control.Command{Op: control.Send, Size: r.size})
	}
	if target == begun || target == full {
		r.must(sender.other(), control.Command{Op: control.Receive, Size: r.size})
	}
	switch target {
	case ended:
		observeEnd(r, sender, r.begin(sender, control.Command{Op: control.End}))
	case full:
		r.do(sender, control.Flood)
		for previous, sent := -1, 0; sent != previous; {
			r.network.Settle()
			previous, sent = sent, r.do(sender, control.Sent).Bytes
		}
	}
}
