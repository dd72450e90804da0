package main

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
)

type object = map[string]any

// serveLookups speaks the protocol of crds/src/mesh/lookup.rs. Without answers, sidecars would act as they do
// during an outage of the operator.
func serveLookups(o options) error {
	listener, err := net.Listen("tcp", o.address)
	if err != nil {
		return err
	}
	http.HandleFunc("POST /mesh/v1/lookup", func(w http.ResponseWriter, r *http.Request) {
		requests, responses := json.NewDecoder(r.Body), json.NewEncoder(w)
		for http.NewResponseController(w).Flush() == nil {
			var request struct{ Subscribe any }
			if requests.Decode(&request) != nil {
				return
			}
			if key := request.Subscribe; key != nil {
				responses.Encode(object{"answer": []any{key, lookUp(key)}})
			}
		}
	})
	fmt.Println("ready")
	return http.ServeTLS(listener, nil, "operator.pem", "operator.key")
}

// lookUp describes every address as a separate meshed pod of a headless Service.
func lookUp(key any) any {
	if key == "cluster" {
		return object{"cluster": object{"networks": []string{"10.0.0.0/8"}, "serviceNetworks": []string{"10.96.0.0/16"}}}
	}
	if fields, _ := key.(object); fields["address"] != nil {
		ip := fields["address"]
		return object{"pod": object{
			"uid": ip, "ips": []any{ip}, "namespace": "shop", "account": "web", "service": "shop/headless", "samePort": true,
		}}
	}
	return "unknown"
}
