package scenario

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"sidecar.io/e2e/suites/transparency/control"
)

// Result is everything that the client and the server observed in one run.
type Result struct {
	// Failure describes the first step that did not go as the script expects, or is empty.
	Failure string
	// Observations are keyed by call, side and operation.
	Observations map[string]control.Reply
}

// ignoredFields are hop-by-hop, differ between any two runs, or name the caller in a mesh.
var ignoredFields = []string{
	"connection", "keep-alive", "te", "trailer", "transfer-encoding", "date", control.CallHeader,
	"sidecar-client-id",
}

func normalize(reply control.Reply) control.Reply {
	reply.Headers = normalizeFields(reply.Headers)
	reply.Trailers = normalizeFields(reply.Trailers)
	return reply
}

// normalizeFields removes the differences that a proxy may introduce: case, hop-by-hop fields, and whether
// the values of a repeated field are combined.
func normalizeFields(fields control.Fields) control.Fields {
	normalized := control.Fields{}
	for name, values := range fields {
		name = strings.ToLower(name)
		if len(values) > 0 && !slices.Contains(ignoredFields, name) {
			normalized[name] = []string{strings.Join(values, ", ")}
		}
	}
	return normalized
}

func containsFields(received, sent control.Fields) bool {
	received = normalizeFields(received)
	for name, values := range normalizeFields(sent) {
		if !slices.Equal(received[name], values) {
			return false
		}
	}
	return true
}

// Differences returns the keys of the observations that are not the same in both results. Those that both
// runs made come first, because a run that fails lacks all later ones.
func (r Result) Differences(other Result) []string {
	all := maps.Clone(r.Observations)
	maps.Copy(all, other.Observations)
	var changed, missing []string
	for _, key := range slices.Sorted(maps.Keys(all)) {
		ours, inOurs := r.Observations[key]
		theirs, inTheirs := other.Observations[key]
		if !inOurs || !inTheirs {
			missing = append(missing, key)
		} else if !reflect.DeepEqual(ours, theirs) {
			changed = append(changed, key)
		}
	}
	return append(changed, missing...)
}

var longString = regexp.MustCompile(`[^"]{300,}`)

// Describe returns one observation as JSON, with long strings shortened.
func (r Result) Describe(key string) string {
	reply, ok := r.Observations[key]
	if !ok {
		return "not reached"
	}
	text, err := json.Marshal(reply)
	if err != nil {
		return err.Error()
	}
	return longString.ReplaceAllStringFunc(string(text), func(long string) string {
		return fmt.Sprintf("%.100s... (%d bytes)", long, len(long))
	})
}
