package main

import (
	"slices"
	"strings"

	"sidecar.io/e2e/testkit/harness/stores"
)

// Errors are compared by their first word.
const (
	ok        = stores.Status("OK")
	invalid   = stores.ErrorReply("ERR")
	wrongType = stores.ErrorReply("WRONGTYPE")
)

// Besides the replies of stores.Client, the model can expect these.
type (
	integerRange struct{ lowest, highest int64 }
	// unordered is a list whose items come in groups, such as a field and its value, in any order.
	unordered struct {
		groupSize int
		items     []any
	}
	// firstPage is the reply to a scan from cursor 0, which has all items only if it ends the scan.
	firstPage unordered
)

func matches(expected, actual any) bool {
	items, isList := actual.([]any)
	switch expected := expected.(type) {
	case stores.ErrorReply:
		text, _ := actual.(stores.ErrorReply)
		return strings.HasPrefix(string(text), string(expected)+" ")
	case integerRange:
		number, isInteger := actual.(int64)
		return isInteger && expected.lowest <= number && number <= expected.highest
	case []any:
		return isList && slices.EqualFunc(expected, items, matches)
	case unordered:
		return isList && len(items) == len(expected.items) && expected.includes(items)
	case firstPage:
		if len(items) != 2 {
			return false
		}
		page, isList := items[1].([]any)
		return isList && unordered(expected).includes(page) && (items[0] != "0" || len(page) == len(expected.items))
	}
	return !isList && expected == actual
}

func (u unordered) includes(items []any) bool {
	groups := slices.Collect(slices.Chunk(u.items, u.groupSize))
	for group := range slices.Chunk(items, u.groupSize) {
		index := slices.IndexFunc(groups, func(expected []any) bool { return matches(expected, group) })
		if index < 0 {
			return false
		}
		groups = slices.Delete(groups, index, index+1)
	}
	return true
}

func textOrNil(text string) any {
	if text == "" {
		return nil
	}
	return text
}

func oneIf(condition bool) int64 {
	if condition {
		return 1
	}
	return 0
}
