// Package mesh runs Gateway API's own tests for service meshes against the operator.
package mesh

import (
	"bytes"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/gateway-api/conformance"
)

const (
	upstream = "mesh/manifests.yaml"
	ours     = "mesh.yaml"
)

var patchPods = flag.Bool("patch-pods", false, "Make the pods listen only on their own IP, for capture: HostsFile")
var printManifests = flag.Bool("print-manifests", false, "Print the resources that the suite creates, and exit")

func TestMain(m *testing.M) {
	flag.Parse()
	if !*printManifests {
		m.Run()
		return
	}
	manifests, err := fs.ReadFile(conformance.Manifests, upstream)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(string(manifests))
}

func TestMesh(t *testing.T) {
	options := conformance.DefaultOptions(t)
	if *patchPods {
		options.ManifestFS = append(options.ManifestFS, fstest.MapFS{ours: {Data: patchedManifests(t)}})
		options.MeshManifests = ours
	}
	conformance.RunConformanceWithOptions(t, options)
}

// The pods listen on ports of the Services that they call. With the hosts file, their sidecars can use these ports on
// loopback only if the pods listen on their own IP and declare that.
func patchedManifests(t *testing.T) []byte {
	manifests, err := fs.ReadFile(conformance.Manifests, upstream)
	require.NoError(t, err)
	for anchor, addition := range map[string]string{
		"  template:\n    metadata:\n": "      annotations: {sidecar.io/listens-on: PodIP}\n",
		"        - name: echo\n":       "          env: [{name: ECHO_POD_IP_ONLY, value: \"true\"}]\n",
	} {
		require.Equal(t, 3, bytes.Count(manifests, []byte(anchor)), "%q in %s", anchor, upstream)
		manifests = bytes.ReplaceAll(manifests, []byte(anchor), []byte(anchor+addition))
	}
	return manifests
}
