// Package callers checks that each caller of a pod's S3 endpoint has the rights that it has without the sidecar.
package callers

import (
	"fmt"
	"strings"

	"sidecar.io/e2e/suites/s3-reads/scenario"
	"sidecar.io/e2e/suites/s3-reads/stores"
)

// Case is a sequence of requests for an object that no other case uses.
type Case struct {
	Number   int
	Round    Round
	Layout   scenario.Layout
	Listener Listener
	Area     stores.Area
	Size     int64
	Labels   Labels
	Steps    []Step
}

// Round is a part of a run. Each begins when the previous one has ended.
type Round string

const (
	// DuringRenewal has few cases, because a renewed session stays valid for only a few seconds.
	DuringRenewal Round = "during-renewal"
	BeforeRestart Round = "before-restart"
	// AfterRestart follows once the sidecars have been killed and started again.
	AfterRestart Round = "after-restart"
)

// Listener is a combination of the settings that decide who gets what.
type Listener struct{ AnySession, RevalidateAfter bool }

var listeners = []Listener{{false, false}, {false, true}, {true, false}, {true, true}}

// Labels are the metadata that change without a new ETag.
type Labels struct {
	Tags int
	// LegalHold is ON, OFF, or empty to leave it as it is.
	LegalHold string
}

// Step is one request, which is sent through a sidecar and directly.
type Step struct {
	Await Event
	// Relabel changes the labels at the origin first, unless it is nil.
	Relabel *Labels
	// Entry chooses among the layout's sidecars.
	Entry     int
	Caller    Caller
	Operation Operation
	Form      Form
	Defect    Defect
}

// Form is how a request is signed. The zero value is SigV4 in a header.
type Form string

const (
	// Chunked also signs the chunks of a body, as Java's SDK does.
	Chunked   Form = "chunked"
	Presigned Form = "presigned"
	// PresignedV2 is boto3's default. The imitation lacks it, so it is used only where the sidecar verifies it, and is
	// compared with Presigned.
	PresignedV2 Form = "presigned-v2"
)

func (f Form) isURL() bool { return f == Presigned || f == PresignedV2 }

// Event is something that a step waits for. The zero value is none.
type Event string

const (
	// Renewal and Expiry are those of the FirstSession.
	Renewal Event = "after-renewal"
	Expiry  Event = "after-expiry"
	// Revocation is that of the ShortLivedKey.
	Revocation Event = "after-revocation"
)

// Caller says which credentials sign a request.
type Caller string

const (
	// Pod has what the pod's SDKs have: its key, the session that the sidecar serves now, or with IRSA an OwnSession.
	Pod Caller = "pod"
	// FirstSession and SessionBeforeRestart are what Pod had at those times.
	FirstSession         Caller = "first-session"
	SessionBeforeRestart Caller = "session-before-restart"
	// RandomKey is the key that only the sidecar knows. Its direct requests are the pod's.
	RandomKey Caller = "random-key"
	// ContainerKey and RevokedContainerKey belong to other containers, and have a stranger's rights.
	ContainerKey        Caller = "container-key"
	RevokedContainerKey Caller = "revoked-container-key"

	// The sidecar has never seen the following.

	// OwnSession has the pod's role.
	OwnSession     Caller = "own-session"
	NarrowSession  Caller = "narrow-session"
	ExpiredSession Caller = "expired-session"
	StrangerKey    Caller = "stranger-key"
	// ShortLivedKey has the pod's rights until the case revokes it.
	ShortLivedKey Caller = "short-lived-key"
	// UnknownKey is for another store.
	UnknownKey Caller = "unknown-key"
	Anonymous  Caller = "anonymous"
)

// Operation is what a request does.
type Operation string

const (
	Get      Operation = "get"
	GetRange Operation = "get-range"
	Head     Operation = "head"
	List     Operation = "list"

	Put Operation = "put"
	// Copy copies the object to the tenant's area, where most callers may write.
	Copy       Operation = "copy"
	Tag        Operation = "tag"
	Delete     Operation = "delete"
	DeleteMany Operation = "delete-many"
)

func (o Operation) readsObject() bool { return o == Get || o == GetRange || o == Head }
func (o Operation) writes() bool      { return !o.readsObject() && o != List }

// Defect is what is wrong with a signature. The zero value is nothing.
type Defect string

const (
	WrongSecret Defect = "wrong-secret"
	// WrongToken changes a session's token, and gives a key one.
	WrongToken Defect = "wrong-token"
	// OtherTarget sends a signature that was made for another path or listing.
	OtherTarget Defect = "other-target"
	// OtherBody sends another body than the signed one.
	OtherBody Defect = "other-body"
	// Outdated is a signature from an hour ago, and Extended such a URL whose lifetime was raised afterwards.
	Outdated  Defect = "outdated"
	Extended  Defect = "extended"
	Postdated Defect = "postdated"
	// UnsignedHeader adds an x-amz-* header after signing.
	UnsignedHeader Defect = "unsigned-header"
)

// isImmutable reports whether the listeners were promised that the object never changes, which a group needs for
// revalidateAfter. The case then writes to another object.
func (c Case) isImmutable() bool { return c.Listener.RevalidateAfter && c.Layout.HasGroup() }

func (c Case) String() string {
	return words(string(c.Layout), c.Listener.String(), string(c.Round),
		fmt.Sprintf("%s size=%d %v", c.Area, c.Size, c.Labels))
}

// String returns the name in the sidecar's configuration.
func (l Listener) String() string {
	return "s3" + when(l.AnySession, "-any-session") + when(l.RevalidateAfter, "-revalidate-after")
}

func (l Labels) String() string {
	return words(fmt.Sprint("tags=", l.Tags), when(l.LegalHold != "", "hold="+l.LegalHold))
}

func (s Step) String() string {
	return words(string(s.Await), when(s.Relabel != nil, fmt.Sprintf("after-relabel(%v)", s.Relabel)),
		string(s.Caller), string(s.Operation), string(s.Form), string(s.Defect))
}

func when(condition bool, word string) string {
	if condition {
		return word
	}
	return ""
}

func words(list ...string) string { return strings.Join(strings.Fields(strings.Join(list, " ")), " ") }
