package testbed

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"time"

	"sidecar.io/e2e/suites/s3-reads/scenario"
)

// fields is an object in a sidecar's configuration.
type fields = map[string]any

const (
	diskCapacity = "128Mi"
	// memberCapacity gives the group stripes of 16 MiB.
	memberCapacity = "63Mi"
	memberCount    = 2
)

func (t *Testbed) startSidecars(binary string) error {
	var err error
	if t.Directory, err = os.MkdirTemp("", "s3-reads-"); err != nil {
		return err
	}
	err = errors.Join(t.writeCertificates(), t.writeFile("access-key", []byte(sidecarKey.ID)),
		t.writeFile("secret-key", []byte(sidecarKey.Secret)), t.writeFile("seal-key", []byte("at least sixteen bytes")))
	if err != nil {
		return err
	}
	groupPorts := map[scenario.Signing][]int{}
	for _, signing := range scenario.Signings {
		for range memberCount {
			groupPorts[signing] = append(groupPorts[signing], t.ports.next())
		}
	}
	for _, layout := range []scenario.Layout{scenario.Disk, scenario.Bucket, scenario.Tiered, scenario.Member, scenario.Member, scenario.Reader} {
		index := len(t.entries[layout])
		sidecar := t.newSidecar(layout, index)
		var listeners []fields
		for _, signing := range scenario.Signings {
			cache := t.tiers(layout, filepath.Join(sidecar.disk, string(signing)))
			if layout == scenario.Member || layout == scenario.Reader {
				cache["group"] = t.group(layout, index, groupPorts[signing])
			}
			listeners = append(listeners, t.listener(signing, sidecar.ports[signing], cache))
		}
		if err := t.launch(sidecar, binary, fields{"http": listeners}); err != nil {
			return err
		}
		t.entries[layout] = append(t.entries[layout], sidecar)
	}
	for _, sidecar := range t.Sidecars {
		if err := sidecar.awaitReady(); err != nil {
			return err
		}
	}
	return nil
}

func (t *Testbed) tiers(layout scenario.Layout, disk string) fields {
	cache := fields{}
	switch layout {
	case scenario.Disk, scenario.Tiered:
		cache["local"] = fields{"directory": disk, "capacity": diskCapacity}
	case scenario.Member:
		cache["local"] = fields{"directory": disk, "capacity": memberCapacity}
	case scenario.Reader:
		cache["local"] = fields{"capacity": 0}
	}
	if layout == scenario.Bucket || layout == scenario.Tiered {
		maps.Copy(cache, t.signingKey())
		maps.Copy(cache, fields{"endpoint": "http://" + t.storeAddress, "bucket": storeBucket, "sealKeyFile": t.path("seal-key")})
	}
	return cache
}

func (t *Testbed) group(layout scenario.Layout, index int, ports []int) fields {
	var addresses []string
	for _, port := range ports {
		addresses = append(addresses, loopback(port))
	}
	group := fields{
		"members":     []fields{{"addresses": addresses}},
		"certificate": fields{"certificateFile": t.path("tls.crt"), "keyFile": t.path("tls.key"), "caFile": t.path("ca.crt")},
	}
	if layout == scenario.Member {
		group["address"], group["port"] = "127.0.0.1", ports[index]
	}
	return group
}

func (t *Testbed) listener(signing scenario.Signing, port int, cache fields) fields {
	// With the default timeout, a busy machine would bypass the bucket and the group.
	maps.Copy(cache, fields{"timeout": "5s", "revalidateAfter": "10m", "immutable": []string{"*" + ImmutableSuffix}})
	site := fields{"name": "origin", "backends": []fields{{"addresses": []string{t.originAddress}}}}
	name := "client-signs"
	switch signing {
	case scenario.SidecarSigns:
		name, site["awsSigv4"] = "sidecar-signs", t.signingKey()
	case scenario.FillKey:
		name, cache["fill"] = "fill-key", fields{"awsSigv4": t.signingKey()}
	}
	cache["name"] = name
	return fields{"name": name, "port": port, "sites": []fields{site}, "cache": cache}
}

func (t *Testbed) signingKey() fields {
	return fields{"region": Region, "accessKeyFile": t.path("access-key"), "secretKeyFile": t.path("secret-key")}
}

func (t *Testbed) path(name string) string { return filepath.Join(t.Directory, name) }

// writeFile backdates the file, because the sidecar waits for a new one to stop changing.
func (t *Testbed) writeFile(name string, data []byte) error {
	if err := os.WriteFile(t.path(name), data, 0o600); err != nil {
		return err
	}
	return os.Chtimes(t.path(name), time.Time{}, time.Now().Add(-time.Hour))
}
