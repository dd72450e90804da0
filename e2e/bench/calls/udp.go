package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"time"
)

const (
	// A burst fits into the kernel's default receive buffer of 212,992 bytes.
	burstDatagrams = 80
	datagramSize   = 1200
	// Replies that take longer than this count as lost.
	burstTimeout        = time.Second
	concurrentExchanges = 50
)

// serveUDP answers every datagram with as many as its first byte asks for.
func serveUDP(socket net.PacketConn) error {
	datagram := make([]byte, datagramSize)
	for {
		_, client, err := socket.ReadFrom(datagram)
		for i := 0; i < int(datagram[0]) && err == nil; i++ {
			_, err = socket.WriteTo(datagram, client)
		}
		if err != nil {
			return err
		}
	}
}

func runDatagrams(o options) error {
	// All sockets are open at once, so that none reuses the port, and thus the session, of another.
	sockets := make([]net.Conn, o.count)
	for i := range sockets {
		var err error
		if sockets[i], err = net.Dial("udp", o.address); err != nil {
			return err
		}
	}
	var exchanges []caller
	for _, socket := range sockets[1:] {
		exchanges = append(exchanges, func() error {
			_, err := requestDatagrams(socket, 1)
			return err
		})
	}
	callAll(exchanges, concurrentExchanges)
	missing, err := requestDatagrams(sockets[0], burstDatagrams)
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	fmt.Println(missing)
	return nil
}

// requestDatagrams returns how many replies were still missing at the first error.
func requestDatagrams(socket net.Conn, count byte) (missing byte, err error) {
	if _, err := socket.Write([]byte{count}); err != nil {
		return count, err
	}
	socket.SetReadDeadline(time.Now().Add(burstTimeout))
	datagram := make([]byte, datagramSize)
	for missing = count; missing > 0; missing-- {
		if _, err := socket.Read(datagram); err != nil {
			return missing, err
		}
	}
	return 0, nil
}
