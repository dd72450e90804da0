package main

import (
	"flag"
	"fmt"
	"log"
	"net"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
)

// serveOrigin prints the origin's URL, and serves until the process is killed.
func serveOrigin(arguments []string) error {
	var config origin.Config
	var bucket origin.BucketConfig
	var key origin.Key
	var pace origin.Pace
	flags := flag.NewFlagSet("origin", flag.ExitOnError)
	address := flags.String("address", "127.0.0.1:0", "address to listen on")
	buckets := flags.String("buckets", "lake,cache", "buckets to create, separated by commas")
	verbose := flags.Bool("log", false, "log each request to standard error")
	flags.Func("dialect", fmt.Sprint("dialect of those buckets, one of ", origin.Dialects), func(name string) error {
		return bucket.Dialect.UnmarshalText([]byte(name))
	})
	flags.BoolVar(&bucket.Versioned, "versioned", false, "enable versioning in those buckets")
	flags.StringVar(&config.Region, "region", "us-east-1", "region of the endpoint")
	flags.StringVar(&key.ID, "access-key", "reader", "ID of the first access key")
	flags.StringVar(&key.Secret, "secret-key", "secret", "secret of that key")
	flags.DurationVar(&config.IdleTimeout, "idle-timeout", 20*time.Second, "time after which an idle connection is closed")
	flags.DurationVar(&config.UnreadTimeout, "unread-timeout", time.Minute, "time after which an unread response is closed")
	flags.DurationVar((*time.Duration)(&pace.Latency), "latency", 0, "delay before each response")
	flags.Int64Var(&pace.Rate, "rate", 0, "bytes per second for each connection (default unlimited)")
	refusesOtherHosts := flags.Bool("own-host-only", false, "take any Host but the address for a bucket's name")
	flags.Parse(arguments)

	listener, err := net.Listen("tcp", *address)
	if err != nil {
		return err
	}
	if *refusesOtherHosts {
		config.Host = listener.Addr().String()
	}
	if *verbose {
		config.Observe = func(exchange *origin.Exchange) { log.Print(exchange) }
	}
	server := origin.New(config)
	server.AddKey(key)
	server.SetPace(pace)
	for name := range strings.SplitSeq(*buckets, ",") {
		server.AddBucket(name, bucket)
	}
	fmt.Printf("http://%s\n", listener.Addr())
	return server.Serve(listener)
}
