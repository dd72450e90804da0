package golang

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/interop"
	testgrpc "google.golang.org/grpc/interop/grpc_testing"
)

// InteropCases are grpc-go's interop test cases, without those for credentials, load balancing and soaking.
var InteropCases = map[string]func(context.Context, *grpc.ClientConn){
	"empty_unary":                 withTestService(interop.DoEmptyUnaryCall),
	"large_unary":                 withTestService(interop.DoLargeUnaryCall),
	"client_streaming":            withTestService(interop.DoClientStreaming),
	"server_streaming":            withTestService(interop.DoServerStreaming),
	"ping_pong":                   withTestService(interop.DoPingPong),
	"empty_stream":                withTestService(interop.DoEmptyStream),
	"timeout_on_sleeping_server":  withTestService(interop.DoTimeoutOnSleepingServer),
	"cancel_after_begin":          withTestService(interop.DoCancelAfterBegin),
	"cancel_after_first_response": withTestService(interop.DoCancelAfterFirstResponse),
	"custom_metadata":             withTestService(interop.DoCustomMetadata),
	"status_code_and_message":     withTestService(interop.DoStatusCodeAndMessage),
	"special_status_message":      withTestService(interop.DoSpecialStatusMessage),
	"unimplemented_method":        interop.DoUnimplementedMethod,
	"unimplemented_service": func(ctx context.Context, channel *grpc.ClientConn) {
		interop.DoUnimplementedService(ctx, testgrpc.NewUnimplementedServiceClient(channel))
	},
}

func withTestService(
	run func(context.Context, testgrpc.TestServiceClient, ...grpc.CallOption),
) func(context.Context, *grpc.ClientConn) {
	return func(ctx context.Context, channel *grpc.ClientConn) {
		run(ctx, testgrpc.NewTestServiceClient(channel))
	}
}

// RunInterop runs one interop case. A case that fails exits the process, so each needs a process of its own.
func RunInterop(name, address string, secure bool, directory string) error {
	run, ok := InteropCases[name]
	if !ok {
		return fmt.Errorf("unknown interop case %q", name)
	}
	config, err := clientTLS(directory, secure)
	if err != nil {
		return err
	}
	channel, err := dialGRPC(address, config, grpc.WithStreamInterceptor(orderCancellation))
	if err != nil {
		return err
	}
	defer channel.Close()
	run(context.Background(), channel)
	return nil
}

// orderCancellation removes a race from cancel_after_begin, which half-closes a call after cancelling it.
// grpc-go sends the cancellation asynchronously, so the server could otherwise complete the call first.
func orderCancellation(
	ctx context.Context, description *grpc.StreamDesc, channel *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, description, channel, method, options...)
	return orderedStream{stream, ctx}, err
}

type orderedStream struct {
	grpc.ClientStream
	ctx context.Context
}

func (s orderedStream) CloseSend() error {
	if s.ctx.Err() != nil {
		return nil
	}
	return s.ClientStream.CloseSend()
}
