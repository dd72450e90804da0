// Runs the lines of sequences.py with go-redis. The arguments are the port and the protocol version.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/redis/go-redis/v9"
)

func main() {
	options, err := redis.ParseURL(fmt.Sprintf("redis://127.0.0.1:%s?protocol=%s&client_name=test&read_timeout=30", os.Args[1], os.Args[2]))
	if err != nil {
		log.Fatal(err)
	}
	client := redis.NewClient(options)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch fields := strings.Split(lines.Text(), "|"); fields[0] {
		case "scan":
			scan(client, fields[1])
		case "multi":
			run(client.TxPipeline(), fields[1:])
		default:
			run(client.Pipeline(), fields[1:])
		}
	}
}

func scan(client *redis.Client, pattern string) {
	var keys []string
	iterator := client.Scan(context.Background(), 0, pattern, 1000).Iterator()
	for iterator.Next(context.Background()) {
		keys = append(keys, iterator.Val())
	}
	slices.Sort(keys)
	fmt.Println(slices.Compact(keys), iterator.Err())
}

func run(pipeline redis.Pipeliner, commands []string) {
	var replies []*redis.Cmd
	for _, command := range commands {
		var words []any
		for word := range strings.SplitSeq(command, " ") {
			words = append(words, word)
		}
		replies = append(replies, pipeline.Do(context.Background(), words...))
	}
	_, err := pipeline.Exec(context.Background())
	for _, reply := range replies {
		fmt.Printf("%#v %v, ", reply.Val(), reply.Err())
	}
	fmt.Println(err)
}
