package main

import (
	"cmp"
	"fmt"
	"slices"
)

func (e *execution) runOnSet(name, key string, value entry, arguments []string) any {
	switch name {
	case "SADD":
		return e.setMembers(key, value, arguments, "1")
	case "SREM":
		return e.setMembers(key, value, arguments, "")
	case "SISMEMBER":
		return oneIf(value.member(arguments[0]) != "")
	case "SCARD":
		return int64(len(value.members()))
	}
	return unordered{1, asReplies(value.members())}
}

func (e *execution) runOnSortedSet(name, key string, value entry, arguments []string) any {
	members := value.members()
	switch name {
	case "ZADD":
		return e.setMembers(key, value, arguments[1:], arguments[0])
	case "ZINCRBY":
		score := fmt.Sprint(integer(value.member(arguments[1])) + integer(arguments[0]))
		e.setMembers(key, value, arguments[1:], score)
		return score
	case "ZREM":
		return e.setMembers(key, value, arguments, "")
	case "ZREMRANGEBYSCORE":
		isKept := func(member string) bool { return integer(value.member(member)) > integer(arguments[1]) }
		return e.setMembers(key, value, slices.DeleteFunc(members, isKept), "")
	case "ZSCORE":
		return textOrNil(value.member(arguments[0]))
	case "ZCARD":
		return int64(len(members))
	case "ZPOPMIN":
		if len(members) == 0 {
			return []any{}
		}
		e.setMembers(key, value, members[:1], "")
		return []any{members[0], value.member(members[0])}
	}
	return asReplies(members)
}

// setMembers gives members a score, or removes them if it is empty. It returns by how many the set has grown or shrunk.
func (e *execution) setMembers(key string, value entry, members []string, score string) (count int64) {
	before := value
	for _, member := range members {
		count += oneIf((value.member(member) == "") != (score == ""))
		value.fields[slices.Index(fieldNames[:], member)] = score
	}
	if value != before {
		e.store(key, value)
	}
	return count
}

func (e entry) member(name string) string { return e.fields[slices.Index(fieldNames[:], name)] }

// members returns the names in the order of their scores.
func (e entry) members() []string {
	names := slices.DeleteFunc(slices.Clone(fieldNames[:]), func(name string) bool { return e.member(name) == "" })
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(integer(e.member(a)), integer(e.member(b))) })
	return names
}

func asReplies(names []string) []any {
	replies := []any{}
	for _, name := range names {
		replies = append(replies, name)
	}
	return replies
}
