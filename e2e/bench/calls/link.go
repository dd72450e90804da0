package main

import (
	"bytes"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// maxQueuedPackets exceeds what the pods' socket buffers can have in flight, so the link loses nothing.
const maxQueuedPackets = 1 << 16

type packet struct {
	due     time.Time
	content []byte
}

// A direction carries the packets of one source address.
type direction struct {
	packets   chan packet
	busyUntil time.Time
}

// runLink delays IPv4 packets, including those of TCP's handshake. Not every kernel has netem.
func runLink(o options) error {
	device, err := openTun(o.address)
	if err != nil {
		return fmt.Errorf("cannot open the TUN device %s: %w", o.address, err)
	}
	fmt.Println("ready")
	directions := map[[4]byte]*direction{}
	buffer := make([]byte, 1<<16)
	for {
		size, err := unix.Read(device, buffer)
		if err != nil {
			return err
		}
		if version := buffer[0] >> 4; version != 4 {
			continue
		}
		source := [4]byte(buffer[12:16])
		d := directions[source]
		if d == nil {
			d = &direction{packets: make(chan packet, maxQueuedPackets)}
			directions[source] = d
			go deliver(d.packets, device)
		}
		if now := time.Now(); now.After(d.busyUntil) {
			d.busyUntil = now
		}
		d.busyUntil = d.busyUntil.Add(time.Duration(size) * time.Microsecond / time.Duration(o.rate))
		d.packets <- packet{d.busyUntil.Add(o.delay), bytes.Clone(buffer[:size])}
	}
}

func deliver(packets <-chan packet, device int) {
	for packet := range packets {
		time.Sleep(time.Until(packet.due))
		if _, err := unix.Write(device, packet.content); err != nil {
			exit(err)
		}
	}
}

func openTun(name string) (int, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return 0, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	device, err := unix.Open("/dev/net/tun", unix.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	return device, unix.IoctlIfreq(device, unix.TUNSETIFF, request)
}
