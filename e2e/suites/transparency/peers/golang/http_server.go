package golang

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"

	"sidecar.io/e2e/suites/transparency/control"
)

// maxConcurrentStreams replaces the default of 250, which is below the largest scenario.
const maxConcurrentStreams = 4000

func (l httpLibrary) serve(listener net.Listener, config *tls.Config, arrived func(string, serverStream)) error {
	server := &http.Server{
		Protocols: l.protocols(),
		TLSConfig: config,
		HTTP2:     &http.HTTP2Config{MaxConcurrentStreams: maxConcurrentStreams},
		Handler: http.HandlerFunc(func(writer http.ResponseWriter, request *http.Request) {
			if err := http.NewResponseController(writer).EnableFullDuplex(); err != nil {
				panic(err)
			}
			s := &httpServerStream{
				request: request, writer: writer, finished: make(chan bool, 1), cancel: make(chan struct{}),
			}
			arrived(request.Header.Get(control.CallHeader), s)
			s.holdHandler()
		}),
	}
	if config != nil {
		return server.ServeTLS(listener, "", "")
	}
	return server.Serve(listener)
}

type httpServerStream struct {
	request *http.Request
	// mutex guards writer, which is nil once the handler has returned.
	mutex  sync.Mutex
	writer http.ResponseWriter
	// finished receives true for a complete response and false for an aborted one.
	finished chan bool
	cancel   chan struct{}
}

// holdHandler blocks the request's handler until the call is finished or cancelled.
func (s *httpServerStream) holdHandler() {
	complete := false
	select {
	case complete = <-s.finished:
	case <-s.request.Context().Done():
		close(s.cancel)
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.writer = nil
	if !complete {
		panic(http.ErrAbortHandler)
	}
}

// flushAfter runs an action on the response writer and sends its output immediately.
func (s *httpServerStream) flushAfter(action func() error) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.writer == nil {
		return errors.New("the call has ended")
	}
	if err := action(); err != nil {
		return err
	}
	return http.NewResponseController(s.writer).Flush()
}

func (s *httpServerStream) head() (control.Reply, error) {
	headers := control.Fields(s.request.Header.Clone())
	headers[":authority"] = []string{s.request.Host}
	headers[":method"] = []string{s.request.Method}
	headers[":path"] = []string{s.request.RequestURI}
	return control.Reply{Headers: headers}, nil
}

func (s *httpServerStream) respond(command control.Command) error {
	return s.flushAfter(func() error {
		addFields(s.writer.Header(), "", command.Headers)
		s.writer.WriteHeader(command.Status)
		return nil
	})
}

func (s *httpServerStream) write(message []byte) error {
	return s.flushAfter(func() error {
		_, err := s.writer.Write(message)
		return err
	})
}

func (s *httpServerStream) read(size int) ([]byte, error) { return readFull(s.request.Body, size) }

func (s *httpServerStream) outcome(err error) control.Reply {
	if err == io.EOF {
		return control.Reply{Outcome: control.Complete, Trailers: control.Fields(s.request.Trailer)}
	}
	return control.Reply{Outcome: control.Broken}
}

func (s *httpServerStream) end(command control.Command) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	// A client that has read the announced length may already have closed its connection.
	if s.writer != nil {
		addFields(s.writer.Header(), http.TrailerPrefix, command.Trailers)
		s.finish(true)
	}
	return nil
}

func (s *httpServerStream) abort() { s.finish(false) }

func (s *httpServerStream) finish(complete bool) {
	select {
	case s.finished <- complete:
	default:
	}
}

func (s *httpServerStream) cancelled() <-chan struct{} { return s.cancel }
