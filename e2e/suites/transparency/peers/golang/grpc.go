package golang

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"path"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/interop"
	testgrpc "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"sidecar.io/e2e/suites/transparency/control"
)

const maxHeaderListSize = 128 << 10

type grpcLibrary struct{}

// rawCodec passes byte slices through, and encodes the interop service's messages as protobuf.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(value any) ([]byte, error) {
	if data, ok := value.([]byte); ok {
		return data, nil
	}
	return proto.Marshal(value.(proto.Message))
}

func (rawCodec) Unmarshal(data []byte, value any) error {
	if target, ok := value.(*[]byte); ok {
		*target = data
		return nil
	}
	return proto.Unmarshal(data, value.(proto.Message))
}

func transportCredentials(config *tls.Config) credentials.TransportCredentials {
	if config == nil {
		return insecure.NewCredentials()
	}
	return credentials.NewTLS(config)
}

func dialGRPC(address string, config *tls.Config, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, append(options,
		grpc.WithTransportCredentials(transportCredentials(config)),
		grpc.WithAuthority(control.Authority),
		grpc.WithMaxHeaderListSize(maxHeaderListSize),
		grpc.WithNoProxy())...)
}

func (grpcLibrary) connect(address string, config *tls.Config) (connection, error) {
	channel, err := dialGRPC(address, config)
	return grpcConnection{channel}, err
}

type grpcConnection struct{ *grpc.ClientConn }

func (c grpcConnection) open(command control.Command) (stream, error) {
	ctx := metadata.NewOutgoingContext(context.Background(), metadata.MD(command.Headers))
	var cancel context.CancelFunc
	if command.Timeout > 0 {
		ctx, cancel = context.WithTimeout(ctx, time.Duration(command.Timeout)*time.Millisecond)
	} else {
		ctx, cancel = context.WithCancel(ctx)
	}
	description := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	s, err := c.NewStream(ctx, description, control.Path, grpc.ForceCodec(rawCodec{}))
	return &grpcClientStream{stream: s, openErr: err, cancel: cancel}, nil
}

type grpcClientStream struct {
	stream grpc.ClientStream
	// openErr is the call's status if it failed before it was sent, as it does after an early deadline.
	openErr error
	cancel  context.CancelFunc
}

func (s *grpcClientStream) head() (control.Reply, error) {
	if s.openErr != nil {
		return control.Reply{}, s.openErr
	}
	headers, err := s.stream.Header()
	return control.Reply{Headers: control.Fields(headers)}, err
}

func (s *grpcClientStream) write(message []byte) error {
	if s.openErr != nil {
		return s.openErr
	}
	return s.stream.SendMsg(message)
}

func (s *grpcClientStream) read(int) (message []byte, err error) {
	if s.openErr != nil {
		return nil, s.openErr
	}
	err = s.stream.RecvMsg(&message)
	return message, err
}

func (s *grpcClientStream) outcome(err error) control.Reply {
	reply := control.Reply{Outcome: control.Complete}
	if err != io.EOF {
		reply.Status = int(status.Code(err))
		reply.Message = status.Convert(err).Message()
	}
	if s.openErr == nil {
		reply.Trailers = control.Fields(s.stream.Trailer())
	}
	return reply
}

func (s *grpcClientStream) end(control.Command) error {
	if s.openErr != nil {
		return s.openErr
	}
	return s.stream.CloseSend()
}

func (s *grpcClientStream) abort() { s.cancel() }

func (grpcLibrary) serve(listener net.Listener, config *tls.Config, arrived func(string, serverStream)) error {
	handle := func(_ any, stream grpc.ServerStream) error {
		s := &grpcServerStream{stream: stream, status: make(chan error, 1), cancel: make(chan struct{})}
		arrived(metadata.ValueFromIncomingContext(stream.Context(), control.CallHeader)[0], s)
		select {
		case err := <-s.status:
			return err
		case <-stream.Context().Done():
			close(s.cancel)
			return status.FromContextError(stream.Context().Err()).Err()
		}
	}
	server := grpc.NewServer(
		grpc.Creds(transportCredentials(config)),
		grpc.ForceServerCodec(rawCodec{}),
		grpc.MaxHeaderListSize(maxHeaderListSize))
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: path.Dir(control.Path)[1:],
		Streams: []grpc.StreamDesc{
			{StreamName: path.Base(control.Path), Handler: handle, ClientStreams: true, ServerStreams: true},
		},
	}, nil)
	testgrpc.RegisterTestServiceServer(server, interop.NewTestServer())
	return server.Serve(listener)
}

type grpcServerStream struct {
	stream grpc.ServerStream
	status chan error
	cancel chan struct{}
}

func (s *grpcServerStream) head() (control.Reply, error) {
	headers, _ := metadata.FromIncomingContext(s.stream.Context())
	return control.Reply{Headers: control.Fields(headers)}, nil
}

func (s *grpcServerStream) respond(command control.Command) error {
	return s.stream.SendHeader(metadata.MD(command.Headers))
}

func (s *grpcServerStream) write(message []byte) error { return s.stream.SendMsg(message) }

func (s *grpcServerStream) read(int) (message []byte, err error) {
	err = s.stream.RecvMsg(&message)
	return message, err
}

func (s *grpcServerStream) outcome(err error) control.Reply {
	if err == io.EOF {
		return control.Reply{Outcome: control.Complete}
	}
	return control.Reply{Outcome: control.Broken}
}

func (s *grpcServerStream) end(command control.Command) error {
	s.stream.SetTrailer(metadata.MD(command.Trailers))
	s.finish(status.Error(codes.Code(command.Status), command.Message))
	return nil
}

func (s *grpcServerStream) abort() { s.finish(status.Error(codes.Aborted, "aborted by the suite")) }

func (s *grpcServerStream) finish(err error) {
	select {
	case s.status <- err:
	default:
	}
}

func (s *grpcServerStream) cancelled() <-chan struct{} { return s.cancel }
