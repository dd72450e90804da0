package main

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sidecar.io/e2e/testkit/harness/stores"
)

// run returns Redis's reply to a command. It knows only the forms that the templates have.
func (e *execution) run(name string, arguments []string) any {
	switch name {
	case "WATCH":
		return ok
	case "DBSIZE", "KEYS", "SCAN", "FLUSHDB", "FLUSHALL":
		return e.runOnDatabase(name)
	case "EXISTS", "DEL", "UNLINK", "MGET", "MSET", "MSETNX", "RENAME", "RENAMENX":
		return e.runOnKeys(name, arguments)
	}
	key, arguments := arguments[0], arguments[1:]
	value := e.lookUp(key)
	switch name {
	case "TYPE":
		return typeOf(value)
	case "TTL", "PTTL":
		return e.timeLeft(value, name == "TTL")
	case "EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT":
		option := map[string]string{"EXPIRE": "EX", "PEXPIRE": "PX", "EXPIREAT": "EXAT", "PEXPIREAT": "PXAT"}[name]
		return oneIf(e.expire(key, option, arguments[0], strings.Join(arguments[1:], "")))
	case "PERSIST":
		return oneIf(e.persist(key))
	case "SET":
		return e.set(key, arguments[0], arguments[1:]...)
	case "SETEX":
		return e.set(key, arguments[1], "EX", arguments[0])
	case "PSETEX":
		return e.set(key, arguments[1], "PX", arguments[0])
	case "GETSET":
		return e.set(key, arguments[0], "GET")
	case "SETNX":
		return oneIf(e.set(key, arguments[0], "NX") != nil)
	}
	kind := name[0]
	if !strings.ContainsRune("HSZ", rune(kind)) || name == "STRLEN" {
		kind = 0
	}
	if value.exists() && value.kind != kind {
		return wrongType
	}
	switch value.kind = kind; kind {
	case 'H':
		return e.runOnHash(name, key, value, arguments)
	case 'S':
		return e.runOnSet(name, key, value, arguments)
	case 'Z':
		return e.runOnSortedSet(name, key, value, arguments)
	}
	return e.runOnString(name, key, value, arguments)
}

func (e *execution) runOnDatabase(name string) any {
	var keys []any
	for _, key := range keyNames {
		if e.lookUp(key).exists() {
			keys = append(keys, key)
		}
	}
	switch name {
	case "DBSIZE":
		// Redis counts expired keys until it gets to remove them.
		expired := slices.DeleteFunc(slices.Clone(e.hasExpired[:]), func(hasExpired bool) bool { return !hasExpired })
		return integerRange{int64(len(keys)), int64(len(keys) + len(expired))}
	case "KEYS":
		return unordered{1, keys}
	case "SCAN":
		return firstPage{1, keys}
	}
	for _, key := range keyNames {
		e.remove(key)
	}
	return ok
}

func (e *execution) runOnKeys(name string, arguments []string) any {
	var count int64
	switch name {
	case "EXISTS":
		for _, key := range arguments {
			count += oneIf(e.lookUp(key).exists())
		}
	case "DEL", "UNLINK":
		for _, key := range arguments {
			count += oneIf(e.remove(key))
		}
	case "MGET":
		var values []any
		for _, key := range arguments {
			values = append(values, textOrNil(e.lookUp(key).text))
		}
		return values
	case "MSET":
		for pair := range slices.Chunk(arguments, 2) {
			e.store(pair[0], entry{text: pair[1]})
		}
		return ok
	case "MSETNX":
		if count = oneIf(!e.lookUp(arguments[0]).exists() && !e.lookUp(arguments[2]).exists()); count == 1 {
			e.runOnKeys("MSET", arguments)
		}
	default:
		return e.rename(arguments[0], arguments[1], name == "RENAME")
	}
	return count
}

func (e *execution) rename(from, to string, mayReplace bool) any {
	value := e.lookUp(from)
	if !value.exists() {
		return invalid
	}
	isMoved := from != to && (mayReplace || !e.lookUp(to).exists())
	if isMoved {
		e.remove(from)
		e.store(to, value)
	}
	if mayReplace {
		return ok
	}
	return oneIf(isMoved)
}

func (e *execution) set(key, text string, options ...string) any {
	old := e.lookUp(key)
	has := func(option string) bool { return slices.Contains(options, option) }
	if has("GET") && old.isCollection() {
		return wrongType
	}
	var reply any
	if isAllowed := !(has("NX") && old.exists()) && !(has("XX") && !old.exists()); isAllowed {
		reply = ok
		value := entry{text: text}
		if has("KEEPTTL") {
			value.deadline = old.deadline
		}
		e.store(key, value)
		if has("EX") || has("PX") || has("PXAT") {
			e.expire(key, options[len(options)-2], options[len(options)-1], "")
		}
	}
	if has("GET") {
		return textOrNil(old.text)
	}
	return reply
}

func (e *execution) runOnString(name, key string, value entry, arguments []string) any {
	switch name {
	case "STRLEN":
		return int64(len(value.text))
	case "GETRANGE":
		length := int64(len(value.text))
		return value.text[min(length, integer(arguments[0])):min(length, integer(arguments[1])+1)]
	case "GETDEL":
		e.remove(key)
	case "GETEX":
		if arguments[0] == "PERSIST" {
			e.persist(key)
		} else {
			e.expire(key, arguments[0], arguments[1], "")
		}
	case "INCRBYFLOAT":
		if incrementByFloat(&value.text, arguments[0]) == invalid {
			return invalid
		}
		e.store(key, value)
	case "INCR", "INCRBY", "DECR", "DECRBY":
		amount := integer(cmp.Or(strings.Join(arguments, ""), "1"))
		if name[0] == 'D' {
			amount = -amount
		}
		reply := increment(&value.text, amount)
		if reply != invalid {
			e.store(key, value)
		}
		return reply
	}
	return textOrNil(value.text)
}

func (e *execution) runOnHash(name, key string, value entry, arguments []string) any {
	field := func(name string) *string { return &value.fields[slices.Index(fieldNames[:], name)] }
	var reply any
	var count int64
	switch name {
	case "HSET", "HMSET", "HSETNX":
		if name == "HSETNX" && *field(arguments[0]) != "" {
			return count
		}
		for pair := range slices.Chunk(arguments, 2) {
			count += oneIf(*field(pair[0]) == "")
			*field(pair[0]) = pair[1]
		}
		if reply = count; name == "HMSET" {
			reply = ok
		}
	case "HDEL":
		for _, name := range arguments {
			count += oneIf(*field(name) != "")
			*field(name) = ""
		}
		if reply = count; count == 0 {
			return reply
		}
	case "HINCRBY":
		if reply = increment(field(arguments[0]), integer(arguments[1])); reply == invalid {
			return reply
		}
	case "HINCRBYFLOAT":
		if reply = incrementByFloat(field(arguments[0]), arguments[1]); reply == invalid {
			return reply
		}
	case "HGET":
		return textOrNil(*field(arguments[0]))
	case "HMGET":
		return []any{textOrNil(*field(arguments[0])), textOrNil(*field(arguments[1]))}
	case "HEXISTS":
		return oneIf(*field(arguments[0]) != "")
	default:
		return listHash(name, value)
	}
	e.store(key, value)
	return reply
}

func listHash(name string, value entry) any {
	var names, texts, pairs []any
	for index, text := range value.fields {
		if text != "" {
			names, texts, pairs = append(names, fieldNames[index]), append(texts, text), append(pairs, fieldNames[index], text)
		}
	}
	switch name {
	case "HLEN":
		return int64(len(names))
	case "HKEYS":
		return unordered{1, names}
	case "HVALS":
		return unordered{1, texts}
	case "HSCAN":
		return firstPage{2, pairs}
	}
	return unordered{2, pairs}
}

// expire sets a deadline in the format of one of SET's options, if the condition NX, XX, GT or LT holds.
func (e *execution) expire(key, option, amount, condition string) bool {
	value := e.lookUp(key)
	duration := time.Duration(integer(amount)) * time.Millisecond
	if option[0] == 'E' {
		duration *= 1000
	}
	transit := e.history.transit
	deadline := span{e.now.earliest + transit + duration, e.now.latest - transit + duration}
	isAbsolute := strings.HasSuffix(option, "AT")
	if isAbsolute {
		at := time.Unix(0, int64(duration)).Sub(e.history.started)
		deadline = span{at, at}
	}
	for _, d := range e.history.disturbances {
		if d.overlaps(e.now.earliest, deadline.latest+transit) {
			deadline.latest += d.transit
		}
	}
	if !value.exists() || !e.meets(condition, value, deadline) {
		return false
	}
	value.deadline = deadline
	if duration == 0 || isAbsolute && e.decide(deadline.earliest <= e.now.latest, deadline.latest >= e.now.earliest) {
		value, e.hasPastDeadline[keyIndex(key)] = entry{}, isAbsolute
	}
	e.store(key, value)
	return true
}

func (e *execution) meets(condition string, value entry, deadline span) bool {
	mayBeLater := deadline.latest+e.history.transit >= value.deadline.earliest
	mayBeEarlier := deadline.earliest-e.history.transit <= value.deadline.latest
	switch condition {
	case "NX":
		return !value.hasDeadline()
	case "XX":
		return value.hasDeadline()
	case "GT":
		return value.hasDeadline() && e.decide(mayBeLater, mayBeEarlier)
	case "LT":
		return !value.hasDeadline() || e.decide(mayBeEarlier, mayBeLater)
	}
	return true
}

func (e *execution) persist(key string) bool {
	value := e.lookUp(key)
	if !value.hasDeadline() {
		return false
	}
	value.deadline = span{}
	e.store(key, value)
	return true
}

func (e *execution) timeLeft(value entry, isInSeconds bool) any {
	if !value.hasDeadline() {
		return oneIf(value.exists()) - 2
	}
	lowest := max(0, (value.deadline.earliest - e.now.latest).Milliseconds())
	highest := (value.deadline.latest - e.now.earliest).Milliseconds()
	if isInSeconds {
		return integerRange{(lowest + 500) / 1000, (highest + 500) / 1000}
	}
	return integerRange{lowest, highest}
}

func typeOf(value entry) stores.Status {
	switch {
	case value.isCollection():
		return map[byte]stores.Status{'H': "hash", 'S': "set", 'Z': "zset"}[value.kind]
	case value.exists():
		return "string"
	}
	return "none"
}

func increment(text *string, amount int64) any {
	number, err := strconv.ParseInt(cmp.Or(*text, "0"), 10, 64)
	if err != nil {
		return invalid
	}
	*text = strconv.FormatInt(number+amount, 10)
	return number + amount
}

// incrementByFloat is exact for the halves that the generator adds.
func incrementByFloat(text *string, amountText string) any {
	number, err := strconv.ParseFloat(cmp.Or(*text, "0"), 64)
	if err != nil {
		return invalid
	}
	amount, _ := strconv.ParseFloat(amountText, 64)
	*text = strconv.FormatFloat(number+amount, 'f', -1, 64)
	return *text
}

// integer parses a number that the generator has written.
func integer(text string) int64 {
	number, _ := strconv.ParseInt(text, 10, 64)
	return number
}
