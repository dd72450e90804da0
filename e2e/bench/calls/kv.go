package main

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"time"
)

const keyCount = 10_000

// A storeOperation is a request with a placeholder for the key's number, and its expected reply.
// Over HTTP, a reply with a value starts with the key.
type storeOperation struct {
	request, reply string
	isHTTP         bool
}

var (
	value    = strings.Repeat("x", 100)
	kvGet    = storeOperation{"GET /map?k=key%04d HTTP/1.1\r\nHost: localhost\r\n\r\n", value + "\n", true}
	kvPut    = storeOperation{"PUT /map?k=key%04d HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n" + value, "", true}
	redisGet = storeOperation{"*2\r\n$3\r\nGET\r\n$7\r\nkey%04d\r\n", "$100\r\n" + value + "\r\n", false}
	redisPut = storeOperation{"*3\r\n$3\r\nSET\r\n$7\r\nkey%04d\r\n$100\r\n" + value + "\r\n", "+OK\r\n", false}
)

// run uses every key at least once, so that reads find all of them after a run of writes.
func (operation storeOperation) run(o options) error {
	var sent atomic.Int64
	reply := []byte(operation.reply)
	callers := onOpenConnections(o, func(connection net.Conn, reader *bufio.Reader) error {
		if _, err := fmt.Fprintf(connection, operation.request, sent.Add(1)%keyCount); err != nil {
			return err
		}
		if operation.isHTTP {
			if err := skipSuccessHead(reader); err != nil {
				return err
			}
			if len(reply) > 0 {
				if _, err := reader.ReadSlice('='); err != nil {
					return err
				}
			}
		}
		return expect(reader, reply)
	})
	end := time.Now().Add(o.duration)
	measure(callers, func() (time.Time, bool) {
		now := time.Now()
		return now, now.Before(end) || sent.Load() < keyCount
	})
	return nil
}

// skipSuccessHead parses no headers, so that the client costs about the same with both protocols.
func skipSuccessHead(reader *bufio.Reader) error {
	err := expect(reader, []byte("HTTP/1.1 20"))
	for line := []byte(nil); err == nil && string(line) != "\r\n"; {
		line, err = reader.ReadSlice('\n')
	}
	return err
}
