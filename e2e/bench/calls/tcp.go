package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"time"
)

const messageSize = 64

// Neither message can be the start of an HTTP request.
var (
	echoMessage = bytes.Repeat([]byte{1}, messageSize)
	bulkMessage = bytes.Repeat([]byte{2}, messageSize)
)

func serveTCP(listener net.Listener) error {
	for {
		connection, err := listener.Accept()
		if err != nil {
			return err
		}
		go answerMessages(connection)
	}
}

// answerMessages echoes every message, and follows bulkMessage with endless data.
func answerMessages(connection net.Conn) {
	defer connection.Close()
	message := make([]byte, messageSize)
	for {
		if _, err := io.ReadFull(connection, message); err != nil {
			return
		}
		_, err := connection.Write(message)
		for err == nil && bytes.Equal(message, bulkMessage) {
			_, err = connection.Write(bulkBuffer)
		}
	}
}

func runPingPong(o options) error {
	return callSteadily(onOpenConnections(o, roundTrip(echoMessage)), o)
}

func runConnect(o options) error {
	return callSteadily(onNewConnections(o, roundTrip(echoMessage)), o)
}

func runBulk(o options) error {
	connection, err := net.Dial("tcp", o.address)
	if err != nil {
		return err
	}
	reader := bufio.NewReader(connection)
	if err := roundTrip(bulkMessage)(connection, reader); err != nil {
		return err
	}
	start := time.Now()
	if err := connection.SetReadDeadline(start.Add(o.duration)); err != nil {
		return err
	}
	size, err := discard(reader)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	fmt.Println(size, time.Since(start).Microseconds())
	return nil
}

func holdIdle(o options) error {
	return hold(onOpenConnections(o, roundTrip(echoMessage)))
}

func hold(connections any) error {
	fmt.Println("ready")
	for {
		time.Sleep(time.Hour)
		// The garbage collector closes unreachable connections.
		runtime.KeepAlive(connections)
	}
}

func roundTrip(message []byte) exchange {
	return func(connection net.Conn, reader *bufio.Reader) error {
		if _, err := connection.Write(message); err != nil {
			return err
		}
		return expect(reader, message)
	}
}
