// Command s3-reads checks that requests through the sidecar's cache are the same as direct ones. README.md describes it.
package main

import (
	"fmt"
	"os"
)

var commands = map[string]func(arguments []string) error{
	"callers": compareCallers,
	"compare": runComparison,
	"jobs":    compareJobs,
	"origin":  serveOrigin,
}

func main() {
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: s3-reads callers|compare|jobs|origin [--help] [FLAG]...")
		os.Exit(2)
	}
	if err := commands[os.Args[1]](os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "s3-reads:", err)
		os.Exit(1)
	}
}
