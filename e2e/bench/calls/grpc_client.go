package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const (
	largeReplySize = 1_000_000
	// warmUpCalls is enough for TCP's slow start to cover a large reply.
	warmUpCalls = 5
)

var smallMessage = wrapperspb.Bytes(bytes.Repeat([]byte("x"), 100))

func runUnary(o options) error {
	connection, err := connect(o.address)
	if err != nil {
		return err
	}
	call := func() error { return callEcho(connection) }
	return callSteadily(slices.Repeat([]caller{call}, o.count), o)
}

func runLargeReplies(o options) error {
	connection, err := connect(o.address)
	if err != nil {
		return err
	}
	call := func() error {
		reply := new(wrapperspb.BytesValue)
		if err := connection.Invoke(context.Background(), "/bench.Calls/Fetch", wrapperspb.Int64(largeReplySize), reply); err != nil {
			return err
		}
		return checkSize(reply, largeReplySize)
	}
	callAll(slices.Repeat([]caller{call}, warmUpCalls), 1)
	measure([]caller{call}, func() (time.Time, bool) {
		o.count--
		return time.Now(), o.count >= 0
	})
	return nil
}

func runDownload(o options) error {
	return timeTransfer(o.address, "Download", func(stream grpc.ClientStream) (int64, error) {
		if err := errors.Join(stream.SendMsg(durationpb.New(o.duration)), stream.CloseSend()); err != nil {
			return 0, err
		}
		return receiveAll(stream.RecvMsg)
	})
}

func runUpload(o options) error {
	return timeTransfer(o.address, "Upload", func(stream grpc.ClientStream) (int64, error) {
		sent, err := sendFor(o.duration, stream.SendMsg)
		received := new(wrapperspb.Int64Value)
		if err := errors.Join(err, stream.CloseSend(), stream.RecvMsg(received)); err != nil {
			return 0, err
		}
		if received.Value != sent {
			return 0, fmt.Errorf("the server received %d of %d bytes", received.Value, sent)
		}
		return sent, expectEnd(stream)
	})
}

func timeTransfer(address, method string, transfer func(grpc.ClientStream) (int64, error)) error {
	connection, err := connect(address)
	if err != nil {
		return err
	}
	stream, err := openStream(connection, method)
	if err != nil {
		return err
	}
	start := time.Now()
	size, err := transfer(stream)
	if err == nil {
		fmt.Println(size, time.Since(start).Microseconds())
	}
	return err
}

// connect returns a connection that has completed a call, so that no handshake is measured.
func connect(address string) (*grpc.ClientConn, error) {
	connection, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(), grpc.WithDisableRetry(),
		grpc.WithStaticStreamWindowSize(windowSize), grpc.WithStaticConnWindowSize(windowSize))
	if err != nil {
		return nil, err
	}
	return connection, callEcho(connection)
}

func callEcho(connection *grpc.ClientConn) error {
	reply := new(wrapperspb.BytesValue)
	if err := connection.Invoke(context.Background(), "/bench.Calls/Echo", smallMessage, reply); err != nil {
		return err
	}
	return checkEcho(reply)
}

func checkEcho(reply *wrapperspb.BytesValue) error {
	if !bytes.Equal(reply.Value, smallMessage.Value) {
		return fmt.Errorf("unexpected reply %q", reply.Value)
	}
	return nil
}

func checkSize(reply *wrapperspb.BytesValue, size int) error {
	if len(reply.Value) != size {
		return fmt.Errorf("received %d of %d bytes", len(reply.Value), size)
	}
	return nil
}

func openStream(connection *grpc.ClientConn, method string) (grpc.ClientStream, error) {
	description := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	return connection.NewStream(context.Background(), description, "/bench.Calls/"+method)
}

func expectEnd(stream grpc.ClientStream) error {
	if err := stream.RecvMsg(new(wrapperspb.BytesValue)); err != nil {
		return ignoreEOF(err)
	}
	return errors.New("unexpected message at the end of a stream")
}
