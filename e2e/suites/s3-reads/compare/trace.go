package compare

import (
	"fmt"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
)

// event is a line of a trace.
type event struct {
	at        time.Duration
	format    string
	arguments []any
}

func (e event) String() string {
	return fmt.Sprintf("%5d ms ", e.at.Milliseconds()) + fmt.Sprintf(e.format, e.arguments...)
}

// progress describes an exchange as it stands when the trace is printed.
type progress struct{ exchange *origin.Exchange }

func (p progress) String() string {
	text := fmt.Sprintf("%v, sent %d", p.exchange, p.exchange.Sent.Load())
	if p.exchange.Cut.Load() {
		text += ", cut"
	}
	return text
}
