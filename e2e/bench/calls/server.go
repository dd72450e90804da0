package main

import (
	"fmt"
	"net"
)

func serve(o options) error {
	servers := map[string]func(net.Listener) error{"8080": serveHTTP, "8081": serveGRPC, "8082": serveTCP, "8083": serveHTTP2}
	failed := make(chan error)
	for port, server := range servers {
		listener, err := net.Listen("tcp4", net.JoinHostPort(o.address, port))
		if err != nil {
			return err
		}
		go func() { failed <- server(listener) }()
	}
	socket, err := net.ListenPacket("udp4", net.JoinHostPort(o.address, "8084"))
	if err != nil {
		return err
	}
	go func() { failed <- serveUDP(socket) }()
	fmt.Println("ready")
	return <-failed
}
