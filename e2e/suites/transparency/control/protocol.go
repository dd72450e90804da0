// Package control defines how the runner drives a peer: one JSON command per line on the peer's standard
// input, and one reply per command on its standard output. Commands run concurrently, so replies may arrive
// in any order. This channel never passes through a sidecar.
package control

const (
	// Authority is the authority of every request and the name in the servers' certificate.
	Authority = "transparency.test"
	// Path is the path of every request, and the gRPC method.
	Path = "/transparency.Peer/Call"
	// CallHeader carries the ID by which the server finds the call that a command refers to.
	CallHeader = "x-call"
	// OffsetPeriod is the number of messages after which the offset into the payload file repeats.
	OffsetPeriod = 1 << 16
)

// Files in the directory that a peer receives as its last argument.
const (
	PayloadFile     = "payload"
	CAFile          = "ca.pem"
	CertificateFile = "certificate.pem"
	KeyFile         = "key.pem"
)

// Op is the operation of a command.
type Op string

// Operations of a client.
const (
	// Connect creates a named connection to Address. For HTTP/1.1 it creates a pool.
	Connect Op = "connect"
	// Disconnect closes a connection.
	Disconnect Op = "disconnect"
	// Open starts a call on a connection, with Method, Headers and Timeout. Trailers are sent by End.
	Open Op = "open"
)

// Operations of a server.
const (
	// Listen opens a loopback port and returns its Address.
	Listen Op = "listen"
	// Respond sends Status and Headers.
	Respond Op = "respond"
	// AwaitCancel returns once the call is cancelled, or immediately if it never arrived.
	AwaitCancel Op = "await-cancel"
)

// Operations of both sides.
const (
	// Head waits for the other side's headers and returns them.
	Head Op = "head"
	// Send sends Count messages. Message i is Prefix, Size payload bytes from Offset + i, and Suffix.
	Send Op = "send"
	// Receive reads Count messages, which for HTTP are Size bytes each, and returns the totals so far.
	Receive Op = "receive"
	// Drain reads to the end and returns the totals, the Outcome and the trailers.
	Drain Op = "drain"
	// End ends this side's half of the call. A server sends Trailers, and for gRPC Status and Message.
	End Op = "end"
	// Abort cancels a client's call, or resets a server's stream with ResetCode where the library can choose.
	Abort Op = "abort"
	// Release aborts the call if it is still running, and forgets it.
	Release Op = "release"
)

// Outcomes of Drain. An HTTP/2 client reports a reset as "reset" followed by the code.
const (
	Complete = "complete"
	Broken   = "broken"
)

// Fields are headers or trailers.
type Fields map[string][]string

// Command is a request to a peer. Each Op documents the fields that it uses.
type Command struct {
	ID         uint64 `json:"id"`
	Op         Op     `json:"op"`
	Call       string `json:"call,omitempty"`
	Connection string `json:"connection,omitempty"`
	Address    string `json:"address,omitempty"`
	TLS        bool   `json:"tls,omitempty"`
	Method     string `json:"method,omitempty"`
	Timeout    int64  `json:"timeoutMs,omitempty"`
	Headers    Fields `json:"headers,omitempty"`
	Trailers   Fields `json:"trailers,omitempty"`
	Status     int    `json:"status"`
	Message    string `json:"message,omitempty"`
	ResetCode  int    `json:"resetCode,omitempty"`
	Count      int    `json:"count"`
	Size       int    `json:"size"`
	Offset     int    `json:"offset"`
	Prefix     []byte `json:"prefix,omitempty"`
	Suffix     []byte `json:"suffix,omitempty"`
}

// Reply is the result of a command. Only gRPC has message boundaries, so only gRPC peers count Messages.
type Reply struct {
	ID       uint64 `json:"id,omitempty"`
	Error    string `json:"error,omitempty"`
	Address  string `json:"address,omitempty"`
	Outcome  string `json:"outcome,omitempty"`
	Status   int    `json:"status,omitempty"`
	Message  string `json:"message,omitempty"`
	Messages int    `json:"messages,omitempty"`
	Bytes    int    `json:"bytes,omitempty"`
	Digest   string `json:"digest,omitempty"`
	Headers  Fields `json:"headers,omitempty"`
	Trailers Fields `json:"trailers,omitempty"`
}
