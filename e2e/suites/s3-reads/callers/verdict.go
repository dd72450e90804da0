package callers

// Verdict classifies the outcome of a step.
type Verdict string

const (
	Same    Verdict = "same as directly"
	Refused Verdict = "refused with the remedy, and reported"
	// AsOnAWS is for a defective signature that the sidecar verifies, which MinIO accepts or has another code for.
	AsOnAWS    Verdict = "rejected as AWS does"
	ActedAsPod Verdict = "acted as the pod, with anySessionActsAsPod"
	// UnseenLabels needs a caller that keeps its own signature, and an earlier response without labels.
	UnseenLabels Verdict = "confirmed by a 304, without labels that the cache has not seen"
	Expiring     Verdict = "not judged, because the session expired meanwhile"

	Leaked      Verdict = "success without permission"
	WrongStatus Verdict = "wrong status"
	WrongHeader Verdict = "wrong header"
	WrongBytes  Verdict = "wrong bytes"
	WrongEffect Verdict = "stored object differs"
	Unreported  Verdict = "refusal is not reported"
	NotRun      Verdict = "step could not run"
)

// Passes reports whether the verdict is within the rule.
func (v Verdict) Passes() bool {
	switch v {
	case Same, Refused, AsOnAWS, ActedAsPod, UnseenLabels, Expiring:
		return true
	}
	return false
}

// Outcome is what happened in a step.
type Outcome struct {
	Step    Step
	Source  Source
	Verdict Verdict
	Detail  string
	// Status and CacheStatus are those of the sidecar's response.
	Status      int
	CacheStatus string
	// HasServedSession is true if the caller's session came from the sidecar.
	HasServedSession bool
}
