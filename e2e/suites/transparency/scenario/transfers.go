package scenario

// This file has the scripts in which calls run to a regular end. Delays only shape the traffic: the order of
// steps never depends on them.

import (
	"time"

	"sidecar.io/e2e/suites/transparency/control"
)

const (
	slowReaderSteps = 8
	slowReaderDelay = 25 * time.Millisecond
	bufferFillDelay = 300 * time.Millisecond
	// Moving calls transfer more than any initial flow control window.
	movingCount = 8
	movingSize  = 256 << 10
)

// stream sends the scenario's messages and ends that direction, while the other side reads at its pace.
func (r *run) stream(sender *side) {
	concurrently(func() {
		sender.send(r.Count, r.Size)
		sender.end()
	}, func() {
		r.pace(sender.other)
		sender.other.drain()
	})
}

func (r *run) pace(receiver *side) {
	switch r.Reader {
	case LateReader:
		r.sleep(bufferFillDelay)
	case SlowReader:
		for range slowReaderSteps {
			r.sleep(slowReaderDelay)
			receiver.receive(r.Count/slowReaderSteps, r.Size)
		}
	}
}

func download(r *run) {
	each(r.startCalls((*call).startDownload), func(c *call) {
		c.server.announceLength()
		c.respond()
		r.stream(c.server)
	})
}

func events(r *run) {
	each(r.startCalls((*call).startDownload), func(c *call) {
		c.eventStream = true
		c.respond()
		r.stream(c.server)
	})
}

func upload(r *run) {
	calls := r.startCalls(func(c *call) {
		c.client.announceLength()
		c.startUpload()
	})
	each(calls, func(c *call) {
		r.stream(c.client)
		c.respond()
		c.finish()
	})
}

// duplex streams in both directions at the same time.
func duplex(r *run) {
	each(r.startCalls((*call).startUpload), func(c *call) {
		c.respond()
		concurrently(func() { r.stream(c.client) }, func() { transfer(c.server, c.client, r.Count, r.Size) })
		c.finish()
	})
}

// pingPong sends each message only after the previous one has arrived, so a proxy that holds data back hangs.
func pingPong(r *run) {
	each(r.startCalls((*call).startUpload), func(c *call) {
		c.respond()
		for range r.Count {
			transfer(c.client, c.server, 1, r.Size)
			transfer(c.server, c.client, 1, r.Size)
		}
		c.endRequest()
		c.finish()
	})
}

func stalledDownload(r *run) {
	calls := r.startCalls(func(c *call) {
		c.startDownload()
		c.respond()
	})
	r.stall(calls, func(c *call) *side { return c.server })
}

func stalledUpload(r *run) {
	calls := r.startCalls((*call).startUpload)
	r.stall(calls, func(c *call) *side { return c.client })
	each(calls, func(c *call) {
		c.respond()
		c.finish()
	})
}

// stall sends on all calls while nobody reads them. They are read only after a moving call on each connection
// has completed.
func (r *run) stall(calls []*call, senderOf func(*call) *side) {
	moving := []*call{
		r.newCall("moving call on the same connection", mainConnection),
		r.newCall("moving call of another client", otherConnection),
	}
	concurrently(func() {
		each(calls, func(c *call) {
			senderOf(c).send(r.Count, r.Size)
			senderOf(c).end()
		})
	}, func() {
		r.sleep(bufferFillDelay)
		each(moving, func(c *call) {
			c.startUpload()
			transfer(c.client, c.server, movingCount, movingSize)
			c.endRequest()
			c.respond()
			transfer(c.server, c.client, movingCount, movingSize)
			c.finish()
		})
		each(calls, func(c *call) { senderOf(c).other.drain() })
	})
}

// pause leaves calls quiet for a while. A gRPC call stays open in both directions.
func pause(r *run) {
	start := (*call).startDownload
	if r.Client.IsGRPC() {
		start = (*call).startUpload
	}
	each(r.startCalls(start), func(c *call) {
		if r.Phase == BeforeHeaders {
			r.sleep(r.Pause)
		}
		c.respond()
		transfer(c.server, c.client, r.Count, r.Size)
		if r.Phase == AfterHeaders {
			r.sleep(r.Pause)
		}
		if r.Client.IsGRPC() {
			r.stream(c.client)
		}
		r.stream(c.server)
	})
}

// trailers ends calls with a status and trailers. HTTP requests have trailers too. For gRPC, BeforeHeaders
// gives a trailers-only response.
func trailers(r *run) {
	calls := r.startCalls(func(c *call) {
		c.status = r.Status
		c.server.trailers = control.Fields{"x-checksum": {"response"}, "x-repeated-trailer": {"first", "second"}}
		if !r.Client.IsGRPC() {
			c.client.trailers = control.Fields{"x-checksum": {filler(r.TrailerSize)}}
			c.server.trailers["x-large-trailer"] = []string{filler(r.TrailerSize)}
		} else if r.Status != 0 {
			c.message = "100% \u00fcber\tfailed: " + filler(r.TrailerSize)
		}
		c.client.announceLength()
		c.server.announceLength()
		c.startUpload()
	})
	each(calls, func(c *call) {
		r.stream(c.client)
		if r.Phase == BeforeHeaders {
			c.finish()
			return
		}
		c.respond()
		r.stream(c.server)
	})
}

// earlyResponse ends gRPC calls whose request is still open.
func earlyResponse(r *run) {
	each(r.startCalls((*call).startUpload), func(c *call) {
		c.status = r.Status
		transfer(c.client, c.server, 1, r.Size)
		c.respond()
		r.stream(c.server)
	})
}
