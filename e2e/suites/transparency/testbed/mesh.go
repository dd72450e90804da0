package testbed

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"sidecar.io/e2e/testkit/harness"
)

// StartMesh starts the sidecars of a client pod and a server pod in Strict mode, with a Service for each
// server. Routes without a protocol leave it to detection.
func (t *Testbed) StartMesh(ctx context.Context, name, binary string) (*Chain, error) {
	addresses := map[Route]string{}
	var services []object
	var captured []string
	var serverIP netip.Addr
	for endpoint, backend := range t.Addresses {
		serverIP = netip.MustParseAddrPort(backend).Addr()
		for _, route := range []Route{{endpoint, ""}, {endpoint, "Http2"}} {
			address := freeAddress()
			service := fmt.Sprint("s", len(services))
			port := object{"port": address.Port(), "backends": []object{{"addresses": []string{backend}}}}
			if route.Protocol != "" {
				port["protocol"] = map[bool]string{false: "Http", true: "Opaque"}[route.TLS]
			}
			addresses[route] = address.String()
			services = append(services, object{"namespace": "shop", "name": service, "ports": []object{port}})
			captured = append(captured, fmt.Sprintf("%s=%s.shop.svc.cluster.local", address, service))
		}
	}
	state := filepath.Join(t.Directory, "mesh "+name)
	if err := writeIdentity(filepath.Join(state, "identity")); err != nil {
		return nil, err
	}
	chain := &Chain{IsMesh: true, listeners: []map[Route]string{addresses, addresses}}
	config := object{"mesh": object{"mode": "Strict", "services": services}}
	clientTunnel := freeAddress()
	pods := []struct {
		side   string
		tunnel netip.AddrPort
		env    []string
	}{
		{"server-side", netip.AddrPortFrom(serverIP, clientTunnel.Port()), nil},
		{"client-side", clientTunnel, []string{"SIDECAR_CAPTURED=" + strings.Join(captured, ",")}},
	}
	for _, pod := range pods {
		podState := state + " " + pod.side
		if err := os.CopyFS(podState, os.DirFS(state)); err != nil {
			chain.Stop()
			return nil, err
		}
		s, err := startSidecar(ctx, pod.side+" "+name, binary, t.Directory, config, pod.env,
			"--mesh", "HostsFile", "--mesh-address", pod.tunnel.String(), "--state-dir", podState)
		if err != nil {
			chain.Stop()
			return nil, err
		}
		chain.sidecars = append(chain.sidecars, s)
	}
	return chain, nil
}

// writeIdentity writes a workload identity and its CA, under the names that a sidecar reads.
func writeIdentity(directory string) error {
	credentials, err := harness.Issue(&x509.Certificate{
		URIs: []*url.URL{{Scheme: "spiffe", Host: "cluster.local", Path: "/ns/shop/sa/default"}},
		// The operator of a Network presents the same certificate.
		IPAddresses: []net.IP{net.ParseIP(routerIP)},
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().AddDate(0, 1, 0),
	})
	if err := errors.Join(err, os.MkdirAll(directory, 0o700)); err != nil {
		return err
	}
	return credentials.Write(directory, "identity-ca.pem", "tls.crt", "tls.key")
}
