package testbed

import (
	"fmt"

	"sidecar.io/e2e/suites/transparency/control"
)

// Path is the way from a Network's client to its server.
type Path string

const (
	Direct       Path = "direct"
	TCPListener  Path = "tcp-listener"
	HTTPListener Path = "http-listener"
	MeshService  Path = "mesh-service"
	MeshPod      Path = "mesh-pod"
)

func (p Path) IsMesh() bool { return p == MeshService || p == MeshPod }

// Setup describes a Network.
type Setup struct {
	// Runner and Sidecar are the paths of the programs.
	Runner   string
	Sidecar  string
	Path     Path
	Protocol control.Protocol
	// IsDeclared is false if the mesh has to detect the protocol.
	IsDeclared bool
	Threads    int
}

// target returns the address that the client calls.
func (s Setup) target() string {
	switch s.Path {
	case TCPListener, HTTPListener:
		return fmt.Sprint("127.0.0.1:", port)
	case MeshService:
		return fmt.Sprint(serviceIP, ":", port)
	default:
		return fmt.Sprint(serverIP, ":", port)
	}
}

func (s Setup) sidecarConfig() object {
	backends := []object{{"addresses": []string{fmt.Sprint(serverIP, ":", port)}}}
	listener := object{
		"name": "app", "port": port, "sites": []object{{"name": "main", "backends": backends}},
		// The server would count health checks as connections, and the direct client has no connect timeout.
		"health": object{"enabled": false}, "timeouts": object{"connect": "60s"},
	}
	switch s.Path {
	case TCPListener:
		return object{"tcp": []object{listener}}
	case HTTPListener:
		return object{"http": []object{listener}}
	default:
		return object{"identity": object{"issuer": "https://" + operatorAddress}, "mesh": object{"mode": "Strict"}}
	}
}

func (s Setup) meshProtocol() string {
	switch {
	case !s.IsDeclared:
		return "Detect"
	case s.Protocol == control.TCP:
		return "Opaque"
	default:
		return "Http"
	}
}
