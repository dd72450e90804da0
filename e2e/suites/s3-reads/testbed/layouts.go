package testbed

import (
	"maps"

	"sidecar.io/e2e/suites/s3-reads/scenario"
)

// Fields is an object in a sidecar's configuration.
type Fields = map[string]any

const (
	diskCapacity = "128Mi"
	// memberCapacity gives the group stripes of 16 MiB.
	memberCapacity = "63Mi"
	memberCount    = 2
)

// Layouts has the layout of each sidecar in a fleet.
var Layouts = []scenario.Layout{scenario.Disk, scenario.Bucket, scenario.Tiered, scenario.Member, scenario.Member, scenario.Reader}

func (f *Fleet) tiers(layout scenario.Layout, disk string) Fields {
	// With the default timeout, a busy machine would bypass the bucket and the group.
	cache := Fields{"timeout": "5s"}
	switch layout {
	case scenario.Disk, scenario.Tiered:
		cache["local"] = Fields{"directory": disk, "capacity": diskCapacity}
	case scenario.Member:
		cache["local"] = Fields{"directory": disk, "capacity": memberCapacity}
	case scenario.Reader:
		cache["local"] = Fields{"capacity": 0}
	}
	if layout == scenario.Bucket || layout == scenario.Tiered {
		maps.Copy(cache, f.signingKey())
		maps.Copy(cache, Fields{"endpoint": "http://" + f.storeAddress, "bucket": storeBucket, "sealKeyFile": f.Path("seal-key")})
	}
	return cache
}

func (f *Fleet) group(layout scenario.Layout, index int, groupPorts []int) Fields {
	var addresses []string
	for _, port := range groupPorts {
		addresses = append(addresses, loopback(port))
	}
	group := Fields{
		"members":     []Fields{{"addresses": addresses}},
		"certificate": Fields{"certificateFile": f.Path("tls.crt"), "keyFile": f.Path("tls.key"), "caFile": f.Path("ca.crt")},
	}
	if layout == scenario.Member {
		group["address"], group["port"] = "127.0.0.1", groupPorts[index]
	}
	return group
}

func (f *Fleet) signingKey() Fields {
	return Fields{"region": Region, "accessKeyFile": f.Path("access-key"), "secretKeyFile": f.Path("secret-key")}
}
