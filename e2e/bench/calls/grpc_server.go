package main

import (
	"context"
	"io"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const (
	// windowSize is the flow-control window of the client and the server. It is fixed and large, so that the
	// proxies' windows limit a transfer.
	windowSize = 32 << 20
	chunkSize  = 64 << 10
)

var service = grpc.ServiceDesc{
	ServiceName: "bench.Calls",
	Methods:     []grpc.MethodDesc{{MethodName: "Echo", Handler: echo}, {MethodName: "Fetch", Handler: fetch}},
	Streams: []grpc.StreamDesc{
		{StreamName: "Download", Handler: sendChunks, ServerStreams: true},
		{StreamName: "Upload", Handler: countChunks, ClientStreams: true},
		{StreamName: "Watch", Handler: sendSnapshot, ServerStreams: true},
	},
}

func serveGRPC(listener net.Listener) error {
	server := grpc.NewServer(grpc.StaticStreamWindowSize(windowSize), grpc.StaticConnWindowSize(windowSize))
	server.RegisterService(&service, nil)
	return server.Serve(listener)
}

func echo(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	message := new(wrapperspb.BytesValue)
	return message, decode(message)
}

func fetch(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	size := new(wrapperspb.Int64Value)
	err := decode(size)
	return wrapperspb.Bytes(objectContent[:size.Value]), err
}

// sendSnapshot sends one message of the requested size, and keeps the stream open.
func sendSnapshot(_ any, stream grpc.ServerStream) error {
	snapshot, err := fetch(nil, stream.Context(), stream.RecvMsg, nil)
	if err == nil {
		err = stream.SendMsg(snapshot)
	}
	if err == nil {
		<-stream.Context().Done()
	}
	return err
}

func sendChunks(_ any, stream grpc.ServerStream) error {
	duration := new(durationpb.Duration)
	if err := stream.RecvMsg(duration); err != nil {
		return err
	}
	_, err := sendFor(duration.AsDuration(), stream.SendMsg)
	return err
}

func countChunks(_ any, stream grpc.ServerStream) error {
	size, err := receiveAll(stream.RecvMsg)
	if err != nil {
		return err
	}
	return stream.SendMsg(wrapperspb.Int64(size))
}

// sendFor sends chunks until the duration has passed, and returns their total size.
func sendFor(duration time.Duration, send func(any) error) (size int64, err error) {
	chunk := wrapperspb.Bytes(make([]byte, chunkSize))
	for start := time.Now(); err == nil && time.Since(start) < duration; size += chunkSize {
		err = send(chunk)
	}
	return size, err
}

// receiveAll returns the total size of a stream's chunks.
func receiveAll(receive func(any) error) (size int64, err error) {
	for {
		chunk := new(wrapperspb.BytesValue)
		if err := receive(chunk); err != nil {
			return size, ignoreEOF(err)
		}
		size += int64(len(chunk.Value))
	}
}

// ignoreEOF accepts the normal end of a stream. A client only sees it after trailers with the status OK.
func ignoreEOF(err error) error {
	if err == io.EOF {
		return nil
	}
	return err
}
