package fallible

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"

	"sidecar.io/e2e/suites/transparency/control"
)

func newHTTPClient(dial func() (net.Conn, error)) opener {
	client := &http.Client{Transport: &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) { return dial() },
	}}
	return func(command control.Command) (stream, error) { return openHTTP(client, command) }
}

func openHTTP(client *http.Client, command control.Command) (stream, error) {
	body, writer := io.Pipe()
	// net/http does not report a broken connection while it waits for more of the request's body.
	ctx := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) {
			context.AfterFunc(info.Conn.(*socket).ended, func() { body.Close() })
		},
	})
	request, err := http.NewRequestWithContext(ctx, command.Method, "http://"+control.Authority+control.Path, nil)
	if err != nil {
		return stream{}, err
	}
	maps.Copy(request.Header, command.Headers)
	if command.Method != http.MethodGet {
		request.Body = body
	}
	awaitResponse := sync.OnceValues(func() (*http.Response, error) {
		response, err := client.Do(request)
		if err == nil && response.StatusCode != http.StatusOK {
			body.Close()
			response.Body.Close()
			err = outcomeError(fmt.Sprint("status ", response.StatusCode))
		}
		return response, err
	})
	go awaitResponse()
	read := func(data []byte) (int, error) {
		response, err := awaitResponse()
		if err != nil {
			return 0, err
		}
		return response.Body.Read(data)
	}
	return stream{read: read, write: writer.Write, closeWrite: writer.Close}, nil
}

func serveHTTP(listener net.Listener, handle func(stream)) error {
	mux := http.NewServeMux()
	mux.HandleFunc(control.Path, func(w http.ResponseWriter, r *http.Request) {
		write := func(data []byte) (int, error) {
			count, err := w.Write(data)
			return count, errors.Join(err, http.NewResponseController(w).Flush())
		}
		handle(stream{read: r.Body.Read, write: write, cancelled: r.Context().Done(), header: w.Header()})
	})
	return http.Serve(listener, mux)
}
