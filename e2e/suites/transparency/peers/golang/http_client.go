package golang

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"

	"sidecar.io/e2e/suites/transparency/control"
)

type httpLibrary struct{ http2 bool }

func (l httpLibrary) protocols() *http.Protocols {
	var protocols http.Protocols
	protocols.SetHTTP1(!l.http2)
	protocols.SetHTTP2(l.http2)
	protocols.SetUnencryptedHTTP2(l.http2)
	return &protocols
}

func (l httpLibrary) connect(address string, config *tls.Config) (connection, error) {
	transport := &http.Transport{
		Protocols:       l.protocols(),
		TLSClientConfig: config,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, address)
		},
	}
	scheme := "http"
	if config != nil {
		scheme = "https"
	}
	if !l.http2 {
		return httpConnection{scheme, transport, func() error { transport.CloseIdleConnections(); return nil }}, nil
	}
	// A transport would hide a stream limit or a lost connection by opening another one.
	single, err := transport.NewClientConn(context.Background(), scheme, address)
	if err != nil {
		return nil, err
	}
	return httpConnection{scheme, single, single.Close}, nil
}

type httpConnection struct {
	scheme    string
	transport http.RoundTripper
	close     func() error
}

func (c httpConnection) Close() error { return c.close() }

func (c httpConnection) open(command control.Command) (stream, error) {
	request, err := http.NewRequest(command.Method, c.scheme+"://"+control.Authority+control.Path, nil)
	if err != nil {
		return nil, err
	}
	addFields(request.Header, "", command.Headers)
	body, upload := io.Pipe()
	if command.Method != http.MethodGet {
		request.Body = body
		request.ContentLength = -1
		if length, err := strconv.ParseInt(request.Header.Get("Content-Length"), 10, 64); err == nil {
			request.ContentLength = length
		}
		request.Trailer = http.Header{}
		addFields(request.Trailer, "", command.Trailers)
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &httpClientStream{upload: upload, cancel: cancel, responded: make(chan struct{})}
	go func() {
		s.response, s.err = c.transport.RoundTrip(request.WithContext(ctx))
		close(s.responded)
	}()
	return s, nil
}

func addFields(header http.Header, prefix string, fields control.Fields) {
	for name, values := range fields {
		header[prefix+http.CanonicalHeaderKey(name)] = values
	}
}

type httpClientStream struct {
	upload *io.PipeWriter
	cancel context.CancelFunc
	// responded is closed once response or err is set.
	responded chan struct{}
	response  *http.Response
	err       error
}

func (s *httpClientStream) head() (control.Reply, error) {
	if <-s.responded; s.err != nil {
		return control.Reply{}, s.err
	}
	return control.Reply{Status: s.response.StatusCode, Headers: control.Fields(s.response.Header)}, nil
}

func (s *httpClientStream) write(message []byte) error {
	_, err := s.upload.Write(message)
	return err
}

func (s *httpClientStream) read(size int) ([]byte, error) {
	if <-s.responded; s.err != nil {
		return nil, s.err
	}
	return readFull(s.response.Body, size)
}

// streamError has the fields of net/http's unexported HTTP/2 stream error, which errors.As converts to it.
type streamError struct {
	StreamID uint32
	Code     uint32
	Cause    error
}

func (e streamError) Error() string { return fmt.Sprint("reset ", e.Code) }

func (s *httpClientStream) outcome(err error) control.Reply {
	if err == io.EOF && s.err == nil {
		return control.Reply{Outcome: control.Complete, Trailers: control.Fields(s.response.Trailer)}
	}
	if reset, ok := errors.AsType[streamError](err); ok {
		return control.Reply{Outcome: reset.Error()}
	}
	return control.Reply{Outcome: control.Broken, Message: err.Error()}
}

func (s *httpClientStream) end(control.Command) error { return s.upload.Close() }

func (s *httpClientStream) abort() {
	s.cancel()
	s.upload.CloseWithError(context.Canceled)
}
