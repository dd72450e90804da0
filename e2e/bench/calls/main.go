// Calls is the load generator of the mesh and key-value benchmarks, and the servers of the mesh benchmarks.
//
//	calls COMMAND ADDRESS [-duration 1s] [-rate 1000] [-count 8] [-delay 0s]
//
// These clients print the number of responses, and their p50 and p99 latency in microseconds:
//
//	http        RATE GETs of 1 KiB per second, on COUNT HTTP/1.1 connections
//	headers     the same with a bearer token, and new trace headers for each
//	saturate    GETs of 1 KiB on COUNT HTTP/1.1 connections, at the maximum rate
//	burst       COUNT GETs on new connections, which the server holds until all have arrived
//	unary       RATE gRPC calls of 100 B per second, on one connection
//	pingpong    RATE round trips of 64 B per second, on COUNT TCP connections
//	connect     the same with a new connection for each
//	reply       COUNT GETs of 512 KiB in turn, each on a new connection that has completed a small GET
//	get-object  the same with GETs of 4 MiB
//	put-object  the same with PUTs of 4 MiB
//	large       COUNT gRPC calls with replies of 1 MB in turn, on a connection that has completed five
//	beside      RATE GETs of 1 KiB per second beside COUNT downloads, whose MB/s follow on a second line
//	kv-get, kv-put, redis-get, redis-put
//	            values of 100 B on COUNT connections, at the maximum rate
//
// These print bytes and elapsed microseconds:
//
//	get         COUNT GETs of 64 MiB on one connection; also prints the microseconds of the first
//	bulk        one TCP download
//	download    one gRPC stream of 64 KiB messages from the server
//	upload      one gRPC stream of 64 KiB messages to the server
//
// These print the MB/s that the receiver saw during all of DURATION, and during its second half:
//
//	pull        one endless GET
//	push        one endless PUT
//
// This prints how many datagrams of the burst were lost:
//
//	datagrams   COUNT UDP clients: all but the last get one reply, and the last then gets a burst of 80
//
// This prints the p99 latency in milliseconds, the percentage of 429s, and by how many percent a backend's share differs
// from an equal one:
//
//	poisson     RATE GETs per second at random times, each to one of the comma-separated URLs in ADDRESS
//
// These print "ready", and run until they are stopped:
//
//	serve       HTTP/1.1, gRPC, TCP and HTTP/2 on ports 8080 to 8083 of the IP address, and UDP on port 8084
//	uneven      five backends that are slow, stall, pause or throttle, on the port ADDRESS
//	lookups     the operator's lookup stream, with operator.pem and operator.key from the working directory
//	link        returns the packets of the TUN device ADDRESS after DELAY, at RATE megabytes per second
//	idle        COUNT TCP connections, each after one round trip
//	pause       COUNT endless GETs whose bodies are not read
//	age         mixed traffic to the listeners of peers/sidecar-aged.yaml and the Service with the IP address,
//	            which leaves COUNT idle connections and a third as many quiet gRPC streams
//
// Any failed or incorrect response ends the program with status 1.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"time"
)

// gracePeriod is how long a client may run beyond its duration.
const gracePeriod = time.Minute

type options struct {
	address         string
	duration, delay time.Duration
	rate, count     int
}

var clients = map[string]func(options) error{
	"http":       runHTTP,
	"headers":    runWithHeaders,
	"saturate":   runSaturated,
	"burst":      runBurst,
	"get":        runLargeGets,
	"unary":      runUnary,
	"download":   runDownload,
	"upload":     runUpload,
	"pingpong":   runPingPong,
	"connect":    runConnect,
	"bulk":       runBulk,
	"reply":      runReplies,
	"get-object": runObjectGets,
	"put-object": runObjectPuts,
	"large":      runLargeReplies,
	"datagrams":  runDatagrams,
	"beside":     runBesideDownloads,
	"pull":       runPull,
	"push":       runPush,
	"poisson":    runPoisson,
	"kv-get":     kvGet.run,
	"kv-put":     kvPut.run,
	"redis-get":  redisGet.run,
	"redis-put":  redisPut.run,
}

var daemons = map[string]func(options) error{
	"serve":   serve,
	"uneven":  serveUneven,
	"lookups": serveLookups,
	"link":    runLink,
	"idle":    holdIdle,
	"pause":   holdPaused,
	"age":     age,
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
	if len(arguments) < 2 || clients[arguments[0]] == nil && daemons[arguments[0]] == nil {
		return errors.New("usage: calls COMMAND ADDRESS [FLAG]...; e2e/bench/calls/main.go lists the commands")
	}
	o := options{address: arguments[1]}
	flag.DurationVar(&o.duration, "duration", time.Second, "length of the load")
	flag.DurationVar(&o.delay, "delay", 0, "wait before each packet")
	flag.IntVar(&o.rate, "rate", 1000, "calls or megabytes per second")
	flag.IntVar(&o.count, "count", 8, "number of connections or requests")
	if err := flag.CommandLine.Parse(arguments[2:]); err != nil {
		return err
	}
	if o.rate < 1 || o.count < 1 || o.duration < time.Second/time.Duration(o.rate) {
		return errors.New("-rate, -count and -duration must allow at least one call")
	}
	if daemon := daemons[arguments[0]]; daemon != nil {
		return daemon(o)
	}
	time.AfterFunc(o.duration+gracePeriod, func() { exit(errors.New("timed out waiting for a response")) })
	return clients[arguments[0]](o)
}

func exit(err error) {
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}
