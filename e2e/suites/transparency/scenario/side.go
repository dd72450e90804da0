package scenario

import (
	"encoding/binary"
	"maps"
	"strconv"
	"strings"
	"sync/atomic"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/suites/transparency/testbed"
)

// side is the client's or the server's end of a call. Its steps check the result against what the other side
// sent, so that two runs cannot pass by failing in the same way.
type side struct {
	call  *call
	other *side
	role  string
	peer  *testbed.Peer
	// headers and trailers are the fields that this side sends.
	headers  control.Fields
	trailers control.Fields
	// offset differs between streams and advances with each message, which exposes mixed or reordered data.
	offset    int
	sentBytes atomic.Int64
}

func newSide(c *call, role string, peer *testbed.Peer, number int) *side {
	const offsetStride = 7919
	headers := control.Fields{"x-sender": {role}, "x-repeated": {"first", "second"}}
	if c.run.HeaderSize > 0 {
		headers["x-large"] = []string{filler(c.run.HeaderSize)}
	}
	return &side{call: c, role: role, peer: peer, headers: headers, offset: number * offsetStride}
}

// try executes a command that is allowed to fail.
func (s *side) try(command control.Command) control.Reply {
	if s.call.run.failed() {
		return control.Reply{Error: "skipped after a failure"}
	}
	command.Call = s.call.id
	return s.peer.Execute(s.call.run.ctx, command)
}

// do executes a command that has to succeed.
func (s *side) do(command control.Command) control.Reply {
	reply := s.try(command)
	s.expect(command.Op, reply.Error == "", reply.Error)
	return reply
}

func (s *side) expect(op control.Op, condition bool, problem string) {
	if !condition {
		s.call.run.fail("%s: %s", s.key(op), problem)
	}
}

func (s *side) key(op control.Op) string { return s.call.name + ", " + s.role + " " + string(op) }

// observe adds a reply to the run's result, unless the command had no answer from the peer.
func (s *side) observe(op control.Op, reply control.Reply) {
	if reply.Error == "" || reply.Outcome != "" {
		s.call.run.record(s.key(op), reply)
	}
}

func (s *side) acceptHead(reply control.Reply) {
	s.observe(control.Head, reply)
	s.expect(control.Head, reply.Error == "", reply.Error)
	s.expect(control.Head, containsFields(reply.Headers, s.other.headers), "headers are missing or changed")
}

func (s *side) send(count, size int) { s.do(s.nextSend(count, size)) }

// nextSend returns the command for the next messages, and counts them as sent.
func (s *side) nextSend(count, size int) control.Command {
	command := control.Command{Op: control.Send, Count: count, Size: size, Offset: s.offset % control.OffsetPeriod}
	if s.call.eventStream {
		command.Prefix = []byte(eventPrefix)
		command.Suffix = []byte(eventSuffix)
	} else {
		command.Offset += testbed.TextBytes
	}
	if s.call.imitatesGRPC() {
		command.Prefix = binary.BigEndian.AppendUint32([]byte{0}, uint32(size))
	}
	s.offset += count
	s.sentBytes.Add(int64(count * s.call.receivedSize(size)))
	return command
}

const (
	eventPrefix = "data: "
	eventSuffix = "\n\n"
)

// receivedSize returns the number of bytes that the receiver counts for a message.
func (c *call) receivedSize(size int) int {
	if c.eventStream {
		return len(eventPrefix) + size + len(eventSuffix)
	}
	return size
}

func (s *side) receive(count, size int) {
	command := control.Command{Op: control.Receive, Count: count, Size: s.call.receivedSize(size)}
	s.observe(control.Receive, s.do(command))
}

// transfer returns once the receiver has the messages.
func transfer(sender, receiver *side, count, size int) {
	concurrently(func() { sender.send(count, size) }, func() { receiver.receive(count, size) })
}

func (s *side) end() {
	c := s.call
	command := control.Command{Op: control.End, Status: c.status, Message: c.message, Trailers: s.trailers}
	if c.imitatesGRPC() {
		command.Trailers = control.Fields{"grpc-status": {strconv.Itoa(c.status)}}
		maps.Copy(command.Trailers, s.trailers)
	}
	s.do(command)
}

// drain reads to the end, which has to be a regular one with everything that the other side sent.
func (s *side) drain() {
	c := s.call
	reply := s.do(control.Command{Op: control.Drain})
	s.observe(control.Drain, reply)
	s.expect(control.Drain, reply.Outcome == control.Complete, strings.TrimSpace(reply.Outcome+" "+reply.Message))
	if s == c.client && c.run.Client.IsGRPC() {
		s.expect(control.Drain, reply.Status == c.status && reply.Message == c.message, "unexpected gRPC status")
	}
	s.expect(control.Drain, int64(reply.Bytes) == s.other.sentBytes.Load(), "unexpected number of bytes")
	s.expect(control.Drain, containsFields(reply.Trailers, s.other.trailers), "trailers are missing or changed")
}

// drainAborted reads to the end of a call that the other side has aborted, which must not look like success.
func (s *side) drainAborted() {
	reply := s.do(control.Command{Op: control.Drain})
	if reply.Outcome == control.Broken {
		// The error depends on whether the connection ended with FIN or RST.
		reply.Message = ""
	}
	s.observe(control.Drain, reply)
	s.expect(control.Drain, reply.Outcome != control.Complete || reply.Status != 0, "an aborted call ended cleanly")
}
