package main

import (
	"errors"
	"fmt"
	"time"

	"sidecar.io/e2e/suites/s3-reads/testbed"
)

const (
	abortedBodies = "sidecar_http_cache_aborted_bodies_total"
	cachedBytes   = "sidecar_http_cache_bytes_total"
	groupBytes    = "sidecar_http_cache_group_received_bytes_total"

	// minReadsForHit is a number of reads among which a working cache is sure to serve one.
	minReadsForHit = 1000
	// countingTimeout allows for a sidecar that counts a body after it has closed the connection.
	countingTimeout = 10 * time.Second
)

// checkSidecars prints what each sidecar counted. It fails if one crashed, cached nothing, or hid an aborted body.
func checkSidecars(bed *testbed.Testbed, report *report) error {
	var problems []error
	deadline := time.Now().Add(countingTimeout)
	for _, sidecar := range bed.Sidecars {
		problems = append(problems, sidecar.Check(), checkCounters(sidecar, report.sidecars[sidecar], deadline))
	}
	return errors.Join(problems...)
}

func checkCounters(sidecar *testbed.Sidecar, seen traffic, deadline time.Time) error {
	aborted, err := sidecar.Counter(abortedBodies)
	for err == nil && aborted < seen.aborted && time.Now().Before(deadline) {
		time.Sleep(100 * time.Millisecond)
		aborted, err = sidecar.Counter(abortedBodies)
	}
	cached, cachedErr := sidecar.Counter(cachedBytes)
	fromGroup, groupErr := sidecar.Counter(groupBytes)
	if err := errors.Join(err, cachedErr, groupErr); err != nil {
		return err
	}
	fmt.Printf("%-9s %6d reads, %6d MiB; served %5d MiB from its cache and %5d from members; aborted %d bodies, counted %d\n",
		sidecar.Name, seen.reads, seen.bytes>>20, cached>>20, fromGroup>>20, seen.aborted, aborted)
	switch {
	case aborted < seen.aborted:
		return fmt.Errorf("sidecar %s aborted %d bodies, but %s is %d", sidecar.Name, seen.aborted, abortedBodies, aborted)
	case seen.reads >= minReadsForHit && cached+fromGroup == 0:
		return fmt.Errorf("sidecar %s served nothing from a cache, so its reads prove nothing", sidecar.Name)
	}
	return nil
}
