package failure

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/suites/transparency/testbed"
)

// The keys of the observations that may differ.
const (
	closedPortKey = "call to a closed port"
	responseKey   = "client's read"
	executionsKey = "server's executions"
)

const (
	maxRetries   = 2
	refusalLimit = 2 * time.Second
)

// difference is a way in which the sidecar is meant to differ from a direct connection. Faults do not belong here.
type difference struct {
	// text is the list item in docs/reference/failures.md.
	text   string
	covers func(Case) bool
	// allows is nil if the scripts leave out the observations instead, because they would wait in vain.
	allows func(c Case, direct, proxied observation) bool
}

var intended = []difference{
	earlyAccept, pooling, errorResponse, lateCancel, safeRetry, silentTunnel, refusedAfterOutage, crossedGoAway,
	listenerKeepalive,
}

var earlyAccept = difference{
	text: "The sidecar accepts a connection before the server does. If the server's port is closed, `connect()` " +
		"can succeed, and a reset follows. A captured TCP port " +
		"[without endpoints](../guides/capturing-services.md#waiting-for-a-service) refuses it.",
	covers: func(c Case) bool { return !c.hasHTTPProxy() },
	allows: func(_ Case, direct, proxied observation) bool {
		return direct.outcome == control.Refused && (proxied.outcome == control.SawReset || proxied.outcome == control.Broken)
	},
}

var pooling = difference{
	text: "An HTTP proxy pools connections. Their number differs between the client and the server, and one can " +
		"outlive the other. A call in progress still fails at both ends. The proxy answers HTTP/2 pings itself, " +
		"and a client stays connected to it when no backend is left.",
	covers: Case.hasHTTPProxy,
}

var errorResponse = difference{
	text: "An HTTP proxy reports a failure with 502, 503, 504 or gRPC's UNAVAILABLE if the response has not begun. " +
		"Afterwards, it breaks off the response, which a gRPC client may see as INTERNAL.",
	covers: Case.hasHTTPProxy,
	allows: func(c Case, direct, proxied observation) bool {
		errors := []string{"status 502", "status 503", "status 504"}
		if direct.key == responseKey && c.stage.sent[server] != silent {
			errors = []string{"status Internal"}
		}
		return (direct.key == responseKey || direct.key == closedPortKey) && direct.outcome != control.Complete &&
			direct.bytes == proxied.bytes && slices.Contains(errors, proxied.outcome)
	},
}

var lateCancel = difference{
	text: "An HTTP proxy takes up to 2 s to tell an HTTP/1.1 client that has left from one that has half-closed and " +
		"still wants its response. `onClientClose: Cancel` ends the request at once in both cases.",
	covers: Case.hasHTTPProxy,
}

var safeRetry = difference{
	text:   "An HTTP proxy retries when that is safe. A GET whose connection breaks can succeed, and can run up to three times.",
	covers: func(c Case) bool { return c.hasHTTPProxy() && c.stage.isGet },
	allows: func(_ Case, direct, proxied observation) bool {
		if direct.key == executionsKey {
			// These outcomes are always numbers.
			expected, _ := strconv.Atoi(direct.outcome)
			actual, _ := strconv.Atoi(proxied.outcome)
			return actual > expected && actual <= expected+maxRetries
		}
		return direct.key == responseKey && direct.outcome == control.Broken && proxied.outcome == control.Complete
	},
}

var silentTunnel = difference{
	text: "If the network forgets a tunnel, new work leaves it within 2 s of its next use. A request that an HTTP " +
		"proxy has sent into it is retried if that is safe, once the pod answers through a new tunnel. Any other " +
		"waits for up to five minutes, as on any pooled connection.",
	covers: Case.hasHTTPProxy,
}

var refusedAfterOutage = difference{
	text: "Once a connection to a meshed pod's IP has timed out after 30 s, `connect()` to that port is refused, so " +
		"that clients try their next host. This ends within 2 s of the network's recovery.",
	covers: func(c Case) bool { return c.Path == testbed.MeshPod && c.IsLong() },
}

var crossedGoAway = difference{
	text:   "An HTTP/2 request that crosses the server's GOAWAY is delivered on a second connection.",
	covers: func(c Case) bool { return c.Path.IsMesh() },
}

var listenerKeepalive = difference{
	text: "Outside the mesh, a listener's TCP keepalive closes a connection whose peer is unreachable for 15 to 45 s. " +
		"A TCP listener's `keepAlive` changes that.",
	covers: func(c Case) bool { return !c.Path.IsMesh() },
}

func isIntended(c Case, direct, proxied observation) bool {
	return slices.ContainsFunc(intended, func(d difference) bool {
		return d.allows != nil && d.covers(c) && d.allows(c, direct, proxied)
	})
}

// CheckManual fails unless a section of the page consists of exactly the intended differences.
func CheckManual(path string) error {
	const heading = "## Intended differences"
	page, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	_, section, _ := strings.Cut(string(page), heading)
	section, _, _ = strings.Cut(section, "\n#")
	var list strings.Builder
	for _, d := range intended {
		fmt.Fprintln(&list, "-", d.text)
	}
	if !slices.Equal(strings.Fields(section), strings.Fields(list.String())) {
		return fmt.Errorf("%s disagrees with failure/intended.go; put this under %q:\n%s", path, heading, &list)
	}
	return nil
}
