package compare

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

// injection is the fault of a read in progress. It strikes at most once.
type injection struct {
	scenario.Fault
	trial *trial
	keyID string

	once sync.Once
	// undo ends a fault that would outlast the read.
	undo func()
}

// arm makes the fault strike now or at the origin's answer. The client triggers the remaining moment itself.
func (t *trial) arm(fault scenario.Fault) *injection {
	i := &injection{Fault: fault, trial: t, keyID: t.key.ID, undo: func() {}}
	switch fault.Moment {
	case scenario.BeforeRequest:
		i.strike()
	case scenario.OriginAnswers:
		var answers atomic.Int64
		t.setOnAnswer(func() {
			if answers.Add(1) > fault.At {
				i.strike()
			}
		})
	}
	return i
}

// disarm waits for a strike in progress, prevents a later one, and renews the client's session if it may have ended.
func (i *injection) disarm() {
	i.once.Do(func() {})
	i.undo()
	if i.Kind == scenario.TokenExpires || i.Kind == scenario.SignatureAges {
		i.trial.key = i.trial.addKey(origin.Key{})
	}
}

func (i *injection) strike() { i.once.Do(i.inflict) }

func (i *injection) inflict() {
	t, server := i.trial, i.trial.Testbed.Origin
	t.log("  fault: %s", i.Kind)
	fault := origin.Fault{Prefix: t.path, Count: i.Count, For: origin.Duration(i.For)}
	switch i.Kind {
	case scenario.SlowDown:
		fault.Action, fault.Status = origin.Fail, http.StatusServiceUnavailable
		i.undo = server.AddFault(fault)
	case scenario.InternalError:
		fault.Action, fault.Status = origin.Fail, http.StatusInternalServerError
		i.undo = server.AddFault(fault)
	case scenario.Reset:
		i.undo = server.AddFault(origin.Fault{Action: origin.Reset, Prefix: t.path, AtByte: i.At, Count: 1})
	case scenario.Close:
		i.undo = server.AddFault(origin.Fault{Action: origin.Close, Prefix: t.path, AtByte: i.At, Count: 1})
	case scenario.TokenExpires:
		server.ExpireKey(i.keyID)
	case scenario.SignatureAges:
		server.AdvanceKeyClock(i.keyID, presignedLifetime+time.Minute)
	case scenario.Overwrite:
		t.change(t.build(i.Object))
	case scenario.Delete:
		t.change(nil)
	case scenario.IdleClose:
		server.CloseIdle()
	case scenario.UnreadClose:
		server.CutResponses(t.path)
	case scenario.SecondReader:
		t.read(*i.Second)
	}
}
