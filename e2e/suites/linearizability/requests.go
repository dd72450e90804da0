package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// form says how the commands of a request are sent.
type form string

const (
	plain              form = ""
	transaction        form = "MULTI: "
	watchedTransaction form = "MULTI after WATCH: "
	script             form = "EVAL: "
	scriptByDigest     form = "EVALSHA: "
	// httpCreation is a SETNX that is sent as a PUT with `If-None-Match: *`.
	httpCreation form = "HTTP: "
)

// scriptSource runs the commands in its argument, and so declares none of their keys.
const scriptSource = `local replies = {}
for index, command in ipairs(cjson.decode(ARGV[1])) do replies[index] = redis.pcall(unpack(command)) end
return replies`

// longSuffix stands for longPadding in a history. One such value makes the store keep a collection by field.
const longSuffix = "..."

var longPadding = strings.Repeat("x", 66_000)

var (
	keyNames   = [...]string{"a", "b", "c"}
	fieldNames = [...]string{"f", "g", "h", "i" + longSuffix}
)

// In these templates, generator.fill replaces the words in lower case.
var (
	readTemplates = strings.Split("GET key,GET key,GET key,MGET key key key,STRLEN key,GETRANGE key 1 4,"+
		"EXISTS key key,TYPE key,TTL key,PTTL key,PTTL key,DBSIZE,KEYS *,SCAN 0,HGET key field,HMGET key field field,"+
		"HGETALL key,HGETALL key,HKEYS key,HVALS key,HLEN key,HEXISTS key field,HSCAN key 0,"+
		"SMEMBERS key,SISMEMBER key member,SCARD key,ZRANGE key 0 -1,ZSCORE key member,ZCARD key", ",")
	stringTemplates = strings.Split("SET key value,SET key value NX,SET key value XX,SET key value GET,"+
		"SET key value NX PX millis,SET key value XX GET KEEPTTL,SET key value PX millis,SET key value EX seconds,"+
		"SET key value PXAT unixmillis,SETEX key seconds value,PSETEX key millis value,SETNX key value,"+
		"GETSET key value,GETDEL key,GETEX key PX millis,GETEX key PERSIST,MSET key value key value,"+
		"MSETNX key value key value,INCR key,INCR key,INCRBY key amount,DECR key,DECRBY key amount,"+
		"INCRBYFLOAT key 0.5", ",")
	hashTemplates = strings.Split("HSET key field value,HSET key field long,HSET key field value field value,"+
		"HMSET key field value field value,HSETNX key field value,HINCRBY key field amount,HINCRBY key field amount,"+
		"HINCRBYFLOAT key field 0.5,HDEL key field,HDEL key field field", ",")
	setTemplates = strings.Split("SADD key member,SADD key member member,SREM key member,ZADD key amount member,"+
		"ZADD key amount member,ZINCRBY key amount member,ZREM key member,ZREMRANGEBYSCORE key 0 amount,ZPOPMIN key", ",")
	keyTemplates = strings.Split("DEL key,DEL key,DEL key key,UNLINK key,RENAME key key,RENAMENX key key,"+
		"EXPIRE key seconds,PEXPIRE key millis,PEXPIRE key millis NX,PEXPIRE key millis XX,PEXPIRE key millis GT,"+
		"PEXPIRE key millis LT,PEXPIRE key 0,EXPIREAT key unixseconds,PEXPIREAT key unixmillis,PERSIST key", ",")
	flushTemplates = []string{"FLUSHDB", "FLUSHALL"}
)

var readNames = func() map[string]bool {
	names := map[string]bool{"WATCH": true}
	for _, template := range readTemplates {
		names[strings.Fields(template)[0]] = true
	}
	return names
}()

// request is what a client asks the store to do in one step.
type request struct {
	form     form
	commands [][]string
}

// isRead is true if the client's own pod may answer the request.
func (r request) isRead() bool {
	isWrite := func(command []string) bool { return !readNames[command[0]] }
	return (r.form == plain || r.form == transaction) && !slices.ContainsFunc(r.commands, isWrite)
}

// encode returns the commands to send. The reply to the last one is the request's.
func (r request) encode(digest string) [][]string {
	// Lists of strings always have an encoding.
	argument, _ := json.Marshal(r.commands)
	switch r.form {
	case transaction, watchedTransaction:
		return slices.Concat([][]string{{"MULTI"}}, r.commands, [][]string{{"EXEC"}})
	case script:
		return [][]string{{"EVAL", scriptSource, "0", string(argument)}}
	case scriptByDigest:
		return [][]string{{"EVALSHA", digest, "0", string(argument)}}
	}
	return r.commands
}

// lengthen returns a command as it is sent.
func lengthen(command []string) (words []string) {
	for _, word := range command {
		words = append(words, strings.ReplaceAll(word, longSuffix, longPadding))
	}
	return words
}

// shorten returns a reply as it is recorded.
func shorten(reply any) any {
	switch reply := reply.(type) {
	case string:
		return strings.Replace(reply, longPadding, longSuffix, 1)
	case []any:
		for index, item := range reply {
			reply[index] = shorten(item)
		}
	}
	return reply
}

// workload is what the clients of a history have in common.
type workload struct {
	seed     uint64
	database int
	writes   []string
	omitted  []string
	maxPause time.Duration
}

// newWorkload varies the mix, because a key's type or deadline rarely lasts long among all commands.
func newWorkload(seed uint64, omitted []string) workload {
	random := rand.New(rand.NewPCG(seed, 1))
	w := workload{seed: seed, database: random.IntN(3) / 2, omitted: omitted, writes: flushTemplates,
		maxPause: 8 * time.Millisecond}
	for _, templates := range [][]string{stringTemplates, hashTemplates, setTemplates, keyTemplates} {
		w.writes = slices.Concat(w.writes, slices.Repeat(templates, 1<<random.IntN(5)))
	}
	if w.database != 0 {
		w.omitted = slices.Concat(omitted, []string{"HTTP"})
	}
	return w
}

// generator makes the requests of one client.
type generator struct {
	workload
	client    int
	random    *rand.Rand
	onlyReads bool
	values    int
}

// next returns pipelines, each of which the client sends after the replies to the previous one.
func (g *generator) next() [][]request {
	switch draw := g.random.IntN(100); {
	case g.onlyReads:
		return [][]request{{g.single(readTemplates)}}
	case draw < 8 && g.allows("WATCH"):
		watch := request{plain, [][]string{g.fill("WATCH key")}}
		return [][]request{{watch, g.single(readTemplates)}, {{watchedTransaction, append(g.several(), g.command(g.writes))}}}
	case draw >= 8 && draw < 12 && g.allows("HTTP"):
		return [][]request{{{httpCreation, [][]string{g.fill("SETNX key value")}}}}
	case draw < 25:
		return [][]request{{g.request(), g.request(), g.request()}}
	}
	return [][]request{{g.request()}}
}

func (g *generator) request() request {
	switch draw := g.random.IntN(100); {
	case draw < 12 && g.allows("MULTI"):
		return request{transaction, g.several()}
	case draw >= 12 && draw < 20 && g.allows("EVAL"):
		return request{pick(g.random, []form{script, scriptByDigest}), g.several()}
	case draw < 55:
		return g.single(readTemplates)
	}
	return g.single(g.writes)
}

func (g *generator) single(templates []string) request {
	return request{plain, [][]string{g.command(templates)}}
}

func (g *generator) several() (commands [][]string) {
	for range 1 + g.random.IntN(3) {
		commands = append(commands, g.command(pick(g.random, [][]string{readTemplates, g.writes, g.writes})))
	}
	return commands
}

func (g *generator) command(templates []string) []string {
	for range len(templates) {
		if command := g.fill(pick(g.random, templates)); g.allows(command[0]) {
			return command
		}
	}
	return g.fill("GET key")
}

func (g *generator) allows(name string) bool { return !slices.Contains(g.omitted, name) }

func (g *generator) fill(template string) []string {
	words := strings.Fields(template)
	for index, word := range words {
		millis := int64(1 + g.random.IntN(pick(g.random, []int{20, 200, 5000})))
		switch word {
		case "key":
			words[index] = pick(g.random, keyNames[:])
		case "field":
			words[index] = pick(g.random, fieldNames[:3])
		case "member":
			words[index] = pick(g.random, fieldNames[:])
		case "value":
			words[index] = pick(g.random, []string{"", "", "", "v"}) + g.uniqueNumber()
		case "long":
			words[index] = g.uniqueNumber() + longSuffix
		case "amount":
			words[index] = fmt.Sprint(2 + g.random.IntN(8))
		case "millis":
			words[index] = fmt.Sprint(millis)
		case "seconds":
			words[index] = fmt.Sprint(1 + millis/1000)
		case "unixmillis":
			words[index] = fmt.Sprint(time.Now().UnixMilli() + millis)
		case "unixseconds":
			words[index] = fmt.Sprint(time.Now().Unix() + 1 + millis/1000)
		}
	}
	return words
}

// uniqueNumber names its write, even after some increments.
func (g *generator) uniqueNumber() string {
	g.values++
	return fmt.Sprintf("%d%04d500", g.client+1, g.values)
}

func pick[T any](random *rand.Rand, choices []T) T { return choices[random.IntN(len(choices))] }
