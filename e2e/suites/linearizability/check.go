package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	checkTimeout = 30 * time.Second
	// explainTimeout applies to each of the searches that narrow down a failure.
	explainTimeout     = 5 * time.Second
	operationsToReport = 60
)

var (
	errUndecided = fmt.Errorf("the search for an order took over %v", checkTimeout)
	errNoOrder   = errors.New("no order of the writes explains this reply")
)

// check fails unless one Redis server could have given the replies of the history.
func check(h *history) error {
	var checked []*operation
	for _, o := range h.operations {
		if o.outcome != answered && !h.isDisturbed(o.called, o.returned) {
			return fmt.Errorf("a request failed in a healthy group:\n  %v", o)
		}
		if o.outcome != refused && !(o.isRead() && (o.outcome == unknown || isExempt(h, o))) {
			checked = append(checked, o)
		}
	}
	switch search(h, checked, h.now(), checkTimeout) {
	case porcupine.Illegal:
		return explain(h, checked)
	case porcupine.Unknown:
		return errUndecided
	}
	return nil
}

// search looks for an order of the operations, with only the replies that had arrived by the time `until`.
func search(h *history, operations []*operation, until, timeout time.Duration) porcupine.CheckResult {
	m, writes := newModel(h, slices.DeleteFunc(slices.Clone(operations), func(o *operation) bool { return o.called > until }))
	var steps []porcupine.Operation
	for _, write := range writes {
		returned := int64(write.returned)
		if write.outcome == unknown || write.returned > until {
			// Running after the end is the same as not running.
			returned = math.MaxInt64
		}
		steps = append(steps, porcupine.Operation{Input: write, Call: int64(write.called), Return: returned})
	}
	end := &step{operation: &operation{called: until + 1}, isEnd: true}
	steps = append(steps, porcupine.Operation{Input: end, Call: int64(end.called), Return: int64(end.called)})
	return porcupine.CheckOperationsTimeout(m.forPorcupine(), steps, timeout)
}

// isExempt is true for the reads of a pod that its peers may have skipped. That includes reads from just before
// the fault, which may have seen a write that the fault then undid before it was acknowledged.
func isExempt(h *history, read *operation) bool {
	for _, d := range h.disturbances {
		isUndone := func(o *operation) bool { return o.called <= read.returned && o.returned >= d.start && !o.isRead() }
		if d.pod == read.pod && read.called <= d.end && (read.returned >= d.start || slices.ContainsFunc(h.operations, isUndone)) {
			return true
		}
	}
	return false
}

// explain finds the first reply that is impossible, and lists the operations before it.
func explain(h *history, operations []*operation) error {
	byReturn := slices.Clone(operations)
	slices.SortStableFunc(byReturn, func(a, b *operation) int { return cmp.Compare(a.returned, b.returned) })
	// An order that exists is usually found quickly, so a search that takes too long counts as a failure here.
	caveat := ""
	wrong := byReturn[sort.Search(len(byReturn)-1, func(index int) bool {
		result := search(h, operations, byReturn[index].returned, explainTimeout)
		if result == porcupine.Unknown {
			caveat = ", or perhaps a later one"
		}
		return result != porcupine.Ok
	})]
	var lines []string
	for _, o := range byReturn {
		if o.called <= wrong.returned {
			lines = append(lines, "  "+o.String())
		}
	}
	lines = lines[max(0, len(lines)-operationsToReport):]
	return fmt.Errorf("%w%s:\n  %v\nThe last operations that were called before it returned:\n%s",
		errNoOrder, caveat, wrong, strings.Join(lines, "\n"))
}
