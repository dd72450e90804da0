package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"
)

const (
	upgradeHeaders = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
	// The key and its answer are the example of RFC 6455.
	webSocketKey    = "dGhlIHNhbXBsZSBub25jZQ=="
	webSocketAccept = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
)

// Every object is a prefix of objectContent.
var objectContent = make([]byte, 4<<20)

func handleObjects() {
	modified := time.Now().Add(-time.Hour)
	http.HandleFunc("GET /objects/{size}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=3600")
		w.Header().Set("ETag", strconv.Quote(r.PathValue("size")))
		http.ServeContent(w, r, "", modified, bytes.NewReader(requestedObject(r)))
	})
	http.HandleFunc("PUT /objects/{size}", func(w http.ResponseWriter, r *http.Request) {
		if err := skip(r.Body, len(requestedObject(r))); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
	})
	http.HandleFunc("GET /websocket/{size}", func(w http.ResponseWriter, r *http.Request) {
		connection, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			exit(err)
		}
		defer connection.Close()
		message := requestedObject(r)
		fmt.Fprintf(connection, "HTTP/1.1 101 Switching Protocols\r\n%sSec-WebSocket-Accept: %s\r\n\r\n%s",
			upgradeHeaders, webSocketAccept, frameHeader(len(message)))
		connection.Write(message)
		connection.Read(make([]byte, 1))
	})
}

func objectPath(size int) string { return fmt.Sprint("/objects/", size) }

func requestedObject(r *http.Request) []byte {
	size, _ := strconv.Atoi(r.PathValue("size"))
	return objectContent[:size]
}

// frameHeader starts a binary WebSocket message of at least 126 bytes.
func frameHeader(size int) []byte {
	if size < 1<<16 {
		return binary.BigEndian.AppendUint16([]byte{0x82, 126}, uint16(size))
	}
	return binary.BigEndian.AppendUint64([]byte{0x82, 127}, uint64(size))
}

func runObjectGets(o options) error {
	return measureOnWarmConnections(o, func(connection net.Conn, reader *bufio.Reader) error {
		body, err := get(connection, reader, objectPath(len(objectContent)))
		if err != nil {
			return err
		}
		return skip(body, len(objectContent))
	})
}

func runObjectPuts(o options) error {
	return measureOnWarmConnections(o, func(connection net.Conn, reader *bufio.Reader) error {
		size := len(objectContent)
		fmt.Fprintf(connection, "PUT %s HTTP/1.1\r\nHost: app\r\nContent-Length: %d\r\n\r\n", objectPath(size), size)
		if _, err := connection.Write(objectContent); err != nil {
			return err
		}
		return skipSuccessHead(reader)
	})
}

// skip reads exactly size bytes. Unlike discard, it may run concurrently.
func skip(reader io.Reader, size int) error {
	buffer := make([]byte, min(size, chunkSize))
	for left := size; left > 0; left -= len(buffer) {
		if _, err := io.ReadFull(reader, buffer[:min(left, len(buffer))]); err != nil {
			return fmt.Errorf("a body ended before %d bytes: %w", size, err)
		}
	}
	return nil
}
