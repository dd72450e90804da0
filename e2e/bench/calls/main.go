// Calls is the gRPC server and the load generator of the mesh benchmarks.
//
//	calls serve ADDRESS
//	calls http ADDRESS SECONDS       1,000 GETs of 1 KiB per second, on 8 HTTP/1.1 connections
//	calls unary ADDRESS SECONDS      1,000 gRPC calls of 100 B per second, on one connection
//	calls stream ADDRESS SECONDS     100 B round trips on 32 gRPC streams of one connection, at the maximum rate
//	calls download ADDRESS SECONDS   one gRPC stream of 64 KiB messages from the server
//	calls upload ADDRESS SECONDS     one gRPC stream of 64 KiB messages to the server
//
// The first three clients print the number of responses, and their p50 and p99 latency in microseconds. The
// others print bytes and elapsed microseconds. Any failed or incorrect response ends the program with status 1.
package main

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"time"
)

// gracePeriod is how long a client may run beyond its duration.
const gracePeriod = 20 * time.Second

var clients = map[string]func(address string, duration time.Duration) error{
	"http":     runHTTP,
	"unary":    runUnary,
	"stream":   runStreams,
	"download": runDownload,
	"upload":   runUpload,
}

func main() {
	// Frequent collections of a small heap would dominate the p99 latency.
	debug.SetGCPercent(1000)
	debug.SetMemoryLimit(256 << 20)
	if err := dispatch(os.Args[1:]); err != nil {
		exit(err)
	}
}

func dispatch(arguments []string) error {
	if len(arguments) == 2 && arguments[0] == "serve" {
		return serve(arguments[1])
	}
	if len(arguments) != 3 || clients[arguments[0]] == nil {
		return errors.New("usage: calls serve ADDRESS, or calls http|unary|stream|download|upload ADDRESS SECONDS")
	}
	duration, err := time.ParseDuration(arguments[2] + "s")
	if err != nil || duration < time.Millisecond {
		return fmt.Errorf("SECONDS must be a positive number, not %q", arguments[2])
	}
	time.AfterFunc(duration+gracePeriod, func() { exit(errors.New("timed out waiting for a response")) })
	return clients[arguments[0]](arguments[1], duration)
}

func exit(err error) {
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}
