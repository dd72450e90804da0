package callers

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/stores"
)

// expiryMargin covers the rounding of a session's end to seconds.
const expiryMargin = 1500 * time.Millisecond

// attempt is a step in progress.
type attempt struct {
	*trial
	pod      *pod
	identity stores.Identity
	call     call

	started time.Time
	got     response
	// before and after are the states of a write's target.
	before, after string
}

// expectation is a direct call whose result the sidecar's may have, with the verdict for that.
type expectation struct {
	call    call
	verdict Verdict
}

// judge sends the request through the sidecar and directly. The direct one writes to a twin of the target.
func (a *attempt) judge() (verdict Verdict, detail string, err error) {
	if a.call.Form == PresignedV2 && a.isUnverified() {
		a.call.Form = Presigned
	}
	expectations := a.expectations()
	if err := a.sendThrough(expectations); err != nil {
		return "", "", err
	}
	for _, expected := range expectations {
		difference, text, err := a.compareWith(expected.call)
		if err != nil {
			return "", "", err
		}
		if difference == Same {
			return a.checkReport(expected.verdict)
		}
		if verdict == "" || difference.Passes() {
			verdict, detail = difference, text
		}
	}
	switch isUnchanged := a.before == a.after; {
	case a.expiredBy(time.Now().Add(expiryMargin)) && !a.expiredBy(a.started.Add(-expiryMargin)):
		return Expiring, "", nil
	case isUnchanged && a.isRejectedAsOnAWS():
		return AsOnAWS, "", nil
	case isUnchanged && a.mayBeRefused() && a.got.Status == http.StatusForbidden && (a.got.namesRemedy() || a.call.Operation == Head):
		return a.checkReport(Refused)
	}
	return verdict, detail, nil
}

func (a *attempt) expectations() []expectation {
	literal := a.call
	literal.address, literal.host = a.Store.Address, a.Store.Address
	direct := literal
	if direct.Form == PresignedV2 {
		direct.Form = Presigned
	}
	if direct.Caller == RandomKey {
		direct.credentials = a.podKey.Credentials
	}
	expectations := []expectation{{direct, Same}}
	// The sidecar may leave a defective signature to the origin, even if that does not know the key or the form.
	if literal.Defect != "" && (literal.Form == PresignedV2 || literal.Caller == RandomKey) {
		expectations = append(expectations, expectation{literal, Same})
	}
	if a.actsAsPod() {
		direct.credentials = a.podKey.Credentials
		if direct.needsSecretToSeeDefect() {
			direct.Defect = ""
		}
		expectations = append(expectations, expectation{direct, ActedAsPod})
	}
	return expectations
}

// sendThrough calls the sidecar. For a write, it first gives each expectation a twin.
func (a *attempt) sendThrough(expectations []expectation) (err error) {
	writes := a.call.Operation.writes()
	if writes {
		a.before, err = a.state(a.call.target)
		for i := 0; err == nil && i < len(expectations); i++ {
			expectations[i].call.target, err = a.newTwin(a.call.target, a.before)
		}
	}
	if a.started = time.Now(); err == nil {
		a.got, err = a.call.send()
	}
	if writes && err == nil {
		a.after, err = a.state(a.call.target)
	}
	return err
}

func (a *attempt) compareWith(direct call) (Verdict, string, error) {
	want, err := direct.send()
	if err != nil {
		return "", "", errors.Join(errors.New("the direct request failed"), err)
	}
	verdict, detail := a.got.differsFrom(want, direct.Operation)
	if verdict == WrongHeader && a.keepsSignature() && a.hasUnlabeledRead {
		if verdict, _ := a.got.differsFrom(want.withoutLabels(), direct.Operation); verdict == Same {
			return UnseenLabels, detail, nil
		}
	}
	if verdict != Same || !direct.Operation.writes() {
		return verdict, detail, nil
	}
	state, err := a.state(direct.target)
	if state != a.after {
		return WrongEffect, fmt.Sprintf("%s instead of %s", a.after, state), err
	}
	return Same, "", err
}

// checkReport returns the verdict, unless the sidecar has refused the caller or does not know its store, and hides that.
func (a *attempt) checkReport(verdict Verdict) (Verdict, string, error) {
	meantOtherStore := a.call.Caller == UnknownKey && a.got.failure.Code == "InvalidAccessKeyId"
	if meantOtherStore && !a.got.namesRemedy() {
		return Unreported, "the error names no remedy: " + a.got.failure.Message, nil
	}
	if verdict == Refused || meantOtherStore {
		if err := a.pod.awaitReport(); err != nil {
			return Unreported, err.Error(), nil
		}
	}
	return verdict, "", nil
}

// isRejectedAsOnAWS reports whether the response is AWS's error for what the sidecar can see is wrong.
func (a *attempt) isRejectedAsOnAWS() bool {
	is := func(status int, code string) bool { return a.got.is(status, code, a.call.Operation) }
	if !a.pod.holds(a.call.Caller) && !a.actsAsPod() {
		return false
	}
	if a.expiredBy(a.started) && is(http.StatusBadRequest, "ExpiredToken") {
		return true
	}
	switch a.call.Defect {
	case WrongSecret, OtherTarget, Extended:
		return is(http.StatusForbidden, "SignatureDoesNotMatch")
	case OtherBody:
		return a.call.Form == Chunked && is(http.StatusForbidden, "SignatureDoesNotMatch")
	case WrongToken:
		return is(http.StatusBadRequest, "InvalidToken")
	case Outdated, Postdated:
		if a.call.Form.isURL() {
			return is(http.StatusForbidden, "AccessDenied")
		}
		return is(http.StatusForbidden, "RequestTimeTooSkewed")
	case UnsignedHeader:
		if a.call.Form == PresignedV2 {
			// SigV2 covers every such header.
			return is(http.StatusForbidden, "SignatureDoesNotMatch")
		}
		return is(http.StatusForbidden, "AccessDenied")
	}
	return false
}

// mayBeRefused reports whether the sidecar can neither sign the request again nor forward its signature.
func (a *attempt) mayBeRefused() bool {
	return a.keepsSignature() && a.call.Caller != Anonymous && !a.Store.AcceptsAnyHost
}

func (a *attempt) keepsSignature() bool { return a.isUnverified() && !a.actsAsPod() }

// isUnverified reports whether the sidecar may lack the caller's credentials. It need not keep an expired session.
func (a *attempt) isUnverified() bool {
	return !a.pod.holds(a.call.Caller) || a.call.Defect == WrongToken || a.expiredBy(a.started)
}

// actsAsPod includes a key with a made-up token, unless its ID shows that it is one of AWS's long-term keys.
func (a *attempt) actsAsPod() bool {
	looksLikeSession := a.identity.Token != "" || a.call.Defect == WrongToken && !strings.HasPrefix(a.identity.ID, "AKIA")
	return a.Listener.AnySession && a.isUnverified() && looksLikeSession
}

func (a *attempt) expiredBy(moment time.Time) bool {
	return !a.identity.Expires.IsZero() && moment.After(a.identity.Expires)
}
