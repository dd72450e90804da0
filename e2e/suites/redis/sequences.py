"""Generates lines of the form `scan|PATTERN`, `pipeline|COMMAND|...` or `multi|COMMAND|...` from a seed."""

import random
import re

COMMANDS = [
    *(f"{name} <key>" for name in ["GET", "GETDEL", "GETEX", "STRLEN", "TYPE", "INCR", "DECR", "PERSIST"]),
    *(f"{name} <key> <value>" for name in ["SET", "SETNX", "GETSET", "INCRBY", "DECRBY"]),
    *(f"{name} <key> <key>" for name in ["MGET", "DEL", "UNLINK", "EXISTS", "RENAME", "RENAMENX"]),
    *(f"{name} <key> <value> <key> <value>" for name in ["MSET", "MSETNX"]),
    "SET <key> <value><option><option>",
    "SET <key> <value> EX <ttl><option>",
    "SET <key> <value><option> PX <ttl>000",
    "SET <key> <value> EXAT 1",
    "SET <key> <value> EX <invalid>",
    "SETEX <key> <ttl> <value>",
    "SETEX <key> <invalid> <value>",
    "PSETEX <key> <ttl>000 <value>",
    "GETEX <key> EX <ttl>",
    "GETEX <key> PERSIST",
    "EXPIRE <key> <ttl><condition>",
    "PEXPIRE <key> <ttl>000<condition>",
    "EXPIRE <key> <invalid>",
    "EXPIREAT <key> 1<condition>",
    "MSET <key> <value> <key>",
    "ECHO <value>",
    "GETRANGE <key> <offset> <offset>",
    *(f"{name} <key> <field> <value>" for name in ["HSET", "HMSET", "HSETNX", "HINCRBY"]),
    *(f"{name} <key> <field>" for name in ["HGET", "HEXISTS", "HDEL"]),
    "HMGET <key> <field> <field>",
    "HLEN <key>",
    *(f"EVAL return(redis.pcall('{name}',KEYS[1])) 1 <key>" for name in ["get", "del", "type", "hlen"]),
    "EVAL return{redis.call('set',KEYS[1],ARGV[1],'nx'),#ARGV[1]/2,redis.sha1hex(ARGV[1])} 1 <key> <value>",
    "APPEND <key> <value>",
    *(f"{name} <set> <member> <member>" for name in ["SADD", "SADD", "SREM", "SMISMEMBER"]),
    "SISMEMBER <set> <member>",
    "SCARD <set>",
    "SMOVE <set> <set> <member>",
    *(f"{name} <set> <set> <set>" for name in ["SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"]),
    "EVAL return(function(s)table.sort(s)return(s)end)(redis.pcall('sunion',KEYS[1],KEYS[2])) 2 <set> <set>",
    *["ZADD <zset> <score> <member> <score> <member>"] * 3,
    "ZADD <zset><flag><flag> <score> <member>",
    "ZINCRBY <zset> <score> <member>",
    *(f"{name} <zset> <member>" for name in ["ZREM", "ZSCORE", "ZMSCORE", "ZRANK", "ZREVRANK"]),
    *(f"{name} <zset>" for name in ["ZCARD", "ZPOPMIN", "TYPE"]),
    "ZPOPMAX <zset> <offset>",
    *(f"{name} <zset> <offset> <offset><range>" for name in ["ZRANGE", "ZREVRANGE"]),
    *(f"{name} <zset> <bound> <bound><range>" for name in ["ZRANGEBYSCORE", "ZREVRANGEBYSCORE"]),
    "ZRANGE <zset> <bound> <bound> BYSCORE<range><range>",
    *(f"{name} <zset> <bound> <bound>" for name in ["ZCOUNT", "ZREMRANGEBYSCORE"]),
    "ZREMRANGEBYRANK <zset> <offset> <offset>",
    "ZADD words 0 <member> 0 <member>",
    *(f"{name} words <word> <word>" for name in ["ZRANGEBYLEX", "ZREVRANGEBYLEX", "ZLEXCOUNT", "ZREMRANGEBYLEX"]),
    "PUBLISH <key> <value>",
    "PING",
    "SELECT <database>",
    "DBSIZE",
]
CHOICES = {
    "key": ["a", "b", "c", "a:1", "a*", "ключ"],
    "value": ["0", "1", "-7", "42", "", "text", "01", "+1", "-0", "1.5", str(2**63 - 1), str(-(2**63)), "x" * 3000],
    "offset": ["0", "1", "3", "-1", "-2", "5000", "x"],
    "database": ["0", "0", "1", "15"],
    "field": ["x", "y", "поле"],
    "set": ["s", "s", "t", "t", "a"],
    "zset": ["z", "z", "z", "y", "s"],
    # The long member makes a set large.
    "member": ["a", "b", "ab", "c", "d", "e", "", "7", "m" * 2100],
    "score": ["0", "1", "1", "-2.5", "0.125", "1800000000000", "inf", "-inf", "x"],
    "flag": ["", " NX", " XX", " GT", " lt", " CH", " INCR"],
    "bound": ["-inf", "+inf", "0", "(0", "1", "(1", "-2.5", "(inf", "x"],
    "word": ["-", "+", "[a", "(a", "[c", "(d", "[", "x"],
    "range": ["", "", " WITHSCORES", " REV", " LIMIT 1 2", " LIMIT 0 -1"],
    "option": ["", " NX", " xx", " GET", " KEEPTTL", " NOPE"],
    "condition": ["", " NX", " XX", " gt", " LT"],
    "invalid": ["0", "-1", "soon", str(2**63 - 1)],
}
PATTERNS = ["*", "?", "a*", "a\\*", "[a-b]", "[^af]*", "*:?", "f*1*2", "*ч"]


def generate(seed: int, count: int) -> list[str]:
    rng = random.Random(seed)
    # TTLs are far apart, so that the time a run takes changes only their last three digits.
    ttls = [f"{thousands}900" for thousands in rng.sample(range(1, 100_000), 8 * count)]

    def fill(template: str) -> str:
        return re.sub(
            r"<(\w+)>", lambda name: ttls.pop() if name[1] == "ttl" else rng.choice(CHOICES[name[1]]), template
        )

    lines = ["pipeline|FLUSHALL|SELECT 0|MSET " + " ".join(f"f{number} 1" for number in range(2000)) + "|DBSIZE"]
    for step in range(count):
        lines.append(fill("|".join([rng.choice(["pipeline", "multi"]), *rng.choices(COMMANDS, k=rng.randint(1, 8))])))
        lines.append(fill("pipeline|TTL <key>"))
        if step % 20 == 0:
            lines.append("scan|" + rng.choice(PATTERNS))
    return lines


def normalize(line: str, reply: str) -> str:
    return re.sub(r"\d{3}\b", "", reply) if line.startswith("pipeline|TTL") else reply
