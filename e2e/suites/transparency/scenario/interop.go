package scenario

import (
	"os/exec"
	"strconv"
)

// interop runs one of grpc-go's interop cases, which checks its own results.
func interop(r *run) {
	command := exec.CommandContext(r.ctx, r.bed.Programs.Runner,
		"interop", r.InteropCase, r.target.Address, strconv.FormatBool(r.TLS), r.bed.Directory)
	if output, err := command.CombinedOutput(); err != nil {
		r.fail("%v: %s", err, output)
	}
}
