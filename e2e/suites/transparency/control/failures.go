package control

// Protocol is what the two ends of a failure case speak.
type Protocol string

const (
	TCP   Protocol = "tcp"
	HTTP1 Protocol = "http1"
	GRPC  Protocol = "grpc"
)

// Operations of the failure matrix's peers. Such a peer has at most one scripted call, to which Open, Head,
// Send, Receive, Drain, End and AwaitCancel refer. A server answers all other calls by itself.
const (
	// Expect makes the next call that arrives the scripted one. Headers are those of its HTTP response.
	Expect Op = "expect"
	// Call makes a whole call with Size bytes on a named Connection, with Method and Headers.
	Call Op = "call"
	// Dial opens the socket that the next call uses.
	Dial Op = "dial"
	// Accept starts to accept connections, which wait in the backlog after Listen.
	Accept Op = "accept"
	// FillBacklog makes the kernel ignore connection attempts until Accept.
	FillBacklog Op = "fill-backlog"
	// Flood starts to send in the background, until End or an error.
	Flood Op = "flood"
	// AwaitFlood returns once a write of Flood has failed.
	AwaitFlood Op = "await-flood"
	// Sent returns the number of Bytes sent so far.
	Sent Op = "sent"
	// Close, HalfClose and Reset act on all sockets, without the knowledge of the library that uses them.
	Close     Op = "close"
	HalfClose Op = "half-close"
	Reset     Op = "reset"
	// AwaitSockets returns once all sockets have ended.
	AwaitSockets Op = "await-sockets"
	// FirstSocket returns how the first socket has ended.
	FirstSocket Op = "first-socket"
	// Connections returns the number of sockets so far as its Outcome.
	Connections Op = "connections"
	// Executions returns the number of calls that have reached the server as its Outcome.
	Executions Op = "executions"
)

// Further outcomes in the failure matrix. HTTP and gRPC statuses are reported as "status" and the code.
const (
	Corrupt  = "corrupt"
	Refused  = "refused"
	SawEOF   = "EOF"
	SawReset = "reset"
)
