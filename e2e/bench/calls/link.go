package main

import (
	"bytes"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// maxQueuedPackets exceeds what the pods' socket buffers can have in flight, so the link loses nothing.
const maxQueuedPackets = 1 << 16

// offloadHeaderSize is the size of the virtio_net_hdr that precedes each packet.
const offloadHeaderSize = 10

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
	buffer := make([]byte, offloadHeaderSize+1<<16)
	for {
		size, err := unix.Read(device, buffer)
		if err != nil {
			return err
		}
		ip := buffer[offloadHeaderSize:size]
		if version := ip[0] >> 4; version != 4 {
			continue
		}
		source := [4]byte(ip[12:16])
		d := directions[source]
		if d == nil {
			d = &direction{packets: make(chan packet, maxQueuedPackets)}
			directions[source] = d
			go deliver(d.packets, device)
		}
		if now := time.Now(); now.After(d.busyUntil) {
			d.busyUntil = now
		}
		d.busyUntil = d.busyUntil.Add(time.Duration(len(ip)) * time.Microsecond / time.Duration(o.rate))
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
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	device, err := unix.Open("/dev/net/tun", unix.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	if err := unix.IoctlIfreq(device, unix.TUNSETIFF, request); err != nil {
		return 0, err
	}
	// Without segmentation offload, this program's CPU time would limit a link with an MTU of 1,500.
	return device, unix.IoctlSetInt(device, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4)
}
