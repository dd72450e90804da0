package fallible

import (
	"context"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"sidecar.io/e2e/suites/transparency/control"
)

const reconnectDelay = 200 * time.Millisecond

func newGRPCClient(dial func() (net.Conn, error)) opener {
	connect := sync.OnceValues(func() (*grpc.ClientConn, error) {
		return grpc.NewClient("passthrough:///"+control.Authority,
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return dial() }),
			grpc.WithStaticStreamWindowSize(bufferSize),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: reconnectDelay, Multiplier: 1, MaxDelay: reconnectDelay},
				MinConnectTimeout: time.Minute,
			}))
	})
	return func(control.Command) (stream, error) {
		client, err := connect()
		if err != nil {
			return stream{}, err
		}
		description := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
		call, err := client.NewStream(context.Background(), description, control.Path)
		if err != nil {
			return stream{}, err
		}
		s := newGRPCStream(call.RecvMsg, call.SendMsg)
		s.closeWrite = call.CloseSend
		return s, nil
	}
}

func serveGRPC(listener net.Listener, handle func(stream)) error {
	handler := func(_ any, call grpc.ServerStream) error {
		s := newGRPCStream(call.RecvMsg, call.SendMsg)
		s.cancelled = call.Context().Done()
		handle(s)
		return nil
	}
	return grpc.NewServer(grpc.UnknownServiceHandler(handler), grpc.StaticStreamWindowSize(bufferSize)).Serve(listener)
}

func newGRPCStream(receive, send func(any) error) stream {
	var unread wrapperspb.BytesValue
	read := func(data []byte) (int, error) {
		if len(unread.Value) == 0 {
			if err := receive(&unread); err != nil {
				return 0, err
			}
		}
		count := copy(data, unread.Value)
		unread.Value = unread.Value[count:]
		return count, nil
	}
	write := func(data []byte) (int, error) { return len(data), send(wrapperspb.Bytes(data)) }
	return stream{read: read, write: write}
}
