package testbed

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"path/filepath"
)

const operatorAddress = routerIP + ":8443"

// startOperator answers the mesh's lookups about a Network. See crds/src/mesh/lookup.rs for the protocol.
func startOperator(setup Setup, identity string) (*http.Server, error) {
	pair, err := tls.LoadX509KeyPair(filepath.Join(identity, "tls.crt"), filepath.Join(identity, "tls.key"))
	if err != nil {
		return nil, err
	}
	config := &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2"}}
	listener, err := tls.Listen("tcp4", operatorAddress, config)
	if err != nil {
		return nil, err
	}
	answers := lookupAnswers(setup)
	mux := http.NewServeMux()
	mux.HandleFunc("/mesh/v1/lookup", func(w http.ResponseWriter, r *http.Request) {
		for decoder := json.NewDecoder(r.Body); http.NewResponseController(w).Flush() == nil; {
			var request struct{ Subscribe json.RawMessage }
			if decoder.Decode(&request) != nil {
				return
			}
			if key := request.Subscribe; key != nil {
				// The next flush reports a failed write.
				_ = json.NewEncoder(w).Encode(object{"answer": []any{key, cmp.Or(answers[string(key)], "unknown")}})
			}
		}
	})
	// The server would log every sidecar that is killed.
	server := &http.Server{Handler: mux, ErrorLog: log.New(io.Discard, "", 0)}
	go server.Serve(listener)
	return server, nil
}

// lookupAnswers returns the answers by the JSON text of their key.
func lookupAnswers(setup Setup) object {
	address := func(ip string) string { return fmt.Sprintf(`{"address":%q}`, ip) }
	pod := func(uid, ip string) object {
		return object{"pod": object{
			"uid": uid, "namespace": "shop", "account": "default", "ips": []string{ip}, "samePort": true,
			"protocols": [][]any{{port, setup.meshProtocol()}},
		}}
	}
	backend := object{"service": object{"namespace": "shop", "name": "app"}}
	service := object{
		"namespace": "shop", "name": "app", "clusterIPs": []string{serviceIP},
		"ports": []object{{"port": port, "protocol": setup.meshProtocol(), "backends": []object{backend}}},
	}
	slice := object{
		"addressType": "IPv4", "ports": []object{{"port": port}}, "endpoints": []object{{"addresses": []string{serverIP}}},
	}
	return object{
		`"cluster"`:                object{"cluster": object{"networks": []string{"10.0.0.0/8"}}},
		`"emptyServices"`:          object{"emptyServices": []string{}},
		`{"endpoints":"shop/app"}`: object{"endpoints": object{"app": slice}},
		address(serviceIP):         object{"service": object{"service": service, "isMember": true}},
		address(clientIP):          pod("client", clientIP),
		address(serverIP):          pod("server", serverIP),
	}
}
