package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/content"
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
	traces := flags.Bool("trace", false, "print a JSON line for each response when it ends")
	directory := flags.String("load", "", "directory whose files become objects, with their paths as BUCKET/KEY")
	flags.StringVar(&bucket.PublicPrefix, "public-prefix", "", "start of the keys that anyone may read in those buckets")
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
	if *traces {
		config.Finish = printExchange
	}
	server := origin.New(config)
	server.AddKey(key)
	server.SetPace(pace)
	for name := range strings.SplitSeq(*buckets, ",") {
		server.AddBucket(name, bucket)
	}
	if *directory != "" {
		if err := load(server, os.DirFS(*directory)); err != nil {
			return err
		}
	}
	fmt.Printf("http://%s\n", listener.Addr())
	return server.Serve(listener)
}

func load(server *origin.Origin, files fs.FS) error {
	return fs.WalkDir(files, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := fs.ReadFile(files, path)
		if err != nil {
			return err
		}
		return server.Put(path, origin.NewObject(content.Bytes(data)))
	})
}

func printExchange(e *origin.Exchange) {
	seconds := func(t time.Time) float64 { return float64(t.UnixMicro()) / 1e6 }
	json.NewEncoder(os.Stdout).Encode(map[string]any{
		"began": seconds(e.Began), "ended": seconds(time.Now()), "method": e.Method, "path": e.Path, "query": e.Query.Encode(),
		"range": e.Header.Get("Range"), "status": e.Answer.Status, "sent": e.Sent.Load(), "probe": e.Header.Get("Sidecar-Probe") != "",
	})
}
