package main

import "fmt"

// Each case has its own network namespaces, so the ports can be fixed.
const (
	httpPort       = 9000
	cachePort      = 9010
	tcpPort        = 9020
	udpPort        = 9030
	storePort      = 9040
	groupPort      = 9050
	meshPort       = 9060
	adminPort      = 9070
	backendPort    = 8080
	backendTLSPort = 8443
	bucketPort     = 8090
)

// These are the limits that the operator sets by default.
const (
	defaultLimit = 128 * mib
	cacheLimit   = 256 * mib
)

// Replaces timeouts that an emulated CPU cannot meet. All settings that concern memory keep their defaults.
const relaxedTimeout = "30s"

type object = map[string]any

type sidecarSpec struct {
	name   string
	host   *host
	limit  int64
	config object
	flags  []string
	env    []string
}

// A part adds a listener or the store to a sidecar.
type part func(*testbed, *sidecarSpec)

func single(parts ...part) func(*testbed) []sidecarSpec {
	return func(b *testbed) []sidecarSpec {
		spec := sidecarSpec{name: "sidecar", host: b.pod, limit: defaultLimit, config: object{}}
		for _, add := range parts {
			add(b, &spec)
		}
		return []sidecarSpec{spec}
	}
}

// meshTCP tells the server's sidecar which Service it serves. It would otherwise detect HTTP on an opaque port.
func meshTCP(b *testbed) []sidecarSpec {
	specs := mesh("Opaque")(b)
	specs[1].env = append(specs[1].env, fmt.Sprintf("SIDECAR_MESH_PORTS=%d=app:%d", backendPort, httpPort))
	return specs
}

func mesh(protocol string) func(*testbed) []sidecarSpec {
	return func(b *testbed) []sidecarSpec {
		port := object{"port": httpPort, "protocol": protocol, "backends": addresses(b.backendAddress(backendPort))}
		service := object{"namespace": "shop", "name": "app", "ports": []object{port}}
		member := func(name string, host *host, address, captured string) sidecarSpec {
			return sidecarSpec{
				name: name, host: host, limit: defaultLimit,
				config: object{"mesh": object{"mode": "Strict", "services": []object{service}}},
				flags:  []string{"--state-dir", b.file(name), "--mesh=HostsFile", "--mesh-address", address},
				env:    []string{"SIDECAR_CAPTURED=" + captured},
			}
		}
		return []sidecarSpec{
			member("client", b.pod, address(podIP, meshPort), address(b.listenerIP, httpPort)+"=app.shop.svc"),
			member("server", b.backendHost, b.backendAddress(meshPort), ""),
		}
	}
}

func cacheGroup(b *testbed) []sidecarSpec {
	specs := []sidecarSpec{{name: "reader", host: b.pod, config: object{}}, {name: "member", host: b.backendHost, config: object{}}}
	for i, ip := range []string{podIP, b.backendIP} {
		s := &specs[i]
		certificate := s.keyPair(b)
		certificate["caFile"] = b.file(s.name, caFile)
		members := addresses(address(podIP, groupPort), b.backendAddress(groupPort+1))
		s.addCache(b, cachePort+i, object{
			"local": object{"directory": b.file(s.name, "cache")},
			"group": object{"address": ip, "port": groupPort + i, "members": members, "certificate": certificate},
		})
	}
	return specs
}

func http1Proxy(b *testbed, s *sidecarSpec) { s.addHTTP(b, "http", httpPort) }

func http2Proxy(b *testbed, s *sidecarSpec) {
	_, site := s.addHTTP(b, "http", httpPort)
	site["protocol"] = "Http2"
}

func tlsProxy(b *testbed, s *sidecarSpec) {
	listener, site := s.addHTTP(b, "https", httpPort)
	listener["tls"] = s.keyPair(b)
	site["backends"] = addresses(b.backendAddress(backendTLSPort))
	site["tls"] = object{"caFile": b.file(s.name, caFile)}
}

func tcpProxy(b *testbed, s *sidecarSpec) {
	listener := s.addListener(b, "tcp", "tcp", tcpPort)
	listener["backends"] = addresses(b.backendAddress(backendPort))
	listener["timeouts"] = object{"connect": relaxedTimeout}
}

func udpProxy(b *testbed, s *sidecarSpec) {
	s.addListener(b, "udp", "udp", udpPort)["backends"] = addresses(b.backendAddress(backendPort))
}

func diskCache(b *testbed, s *sidecarSpec) {
	s.addCache(b, cachePort, object{"local": object{"directory": b.file(s.name, "cache")}})
}

func bucketCache(b *testbed, s *sidecarSpec) {
	secret := b.file(s.name, secretFile)
	s.addCache(b, cachePort, object{
		"endpoint": "http://" + b.backendAddress(bucketPort), "bucket": "cache",
		"accessKeyFile": secret, "secretKeyFile": secret, "sealKeyFile": secret,
	})
}

func store(_ *testbed, s *sidecarSpec) { s.config["kv"] = object{"port": storePort} }

func (s *sidecarSpec) addCache(b *testbed, port int, cache object) {
	listener, _ := s.addHTTP(b, "cache", port)
	listener["cache"] = cache
	cache["timeout"] = relaxedTimeout
	s.limit = cacheLimit
}

func (s *sidecarSpec) addHTTP(b *testbed, name string, port int) (listener, site object) {
	site = object{"name": "main", "backends": addresses(b.backendAddress(backendPort))}
	listener = s.addListener(b, "http", name, port)
	listener["sites"] = []object{site}
	listener["timeouts"] = object{"connect": relaxedTimeout}
	return listener, site
}

func (s *sidecarSpec) addListener(b *testbed, kind, name string, port int) object {
	listener := object{"name": name, "address": b.listenerIP, "port": port}
	others, _ := s.config[kind].([]object)
	s.config[kind] = append(others, listener)
	return listener
}

func (s *sidecarSpec) keyPair(b *testbed) object {
	return object{"certificateFile": b.file(s.name, certificateFile), "keyFile": b.file(s.name, keyFile)}
}

func addresses(list ...string) []object { return []object{{"addresses": list}} }

func address(ip string, port int) string { return fmt.Sprintf("%s:%d", ip, port) }
