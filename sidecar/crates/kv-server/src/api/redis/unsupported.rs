//! The commands of Redis that the store lacks.

use super::error::Error;

/// Clients and exporters try these to learn about a server, and cope with an `ERR`.
const PROBES: &str = "cluster command config latency memory module role sentinel slowlog";

/// Only these names are reported, because other input may be a secret that was sent to the wrong port.
const DATA_COMMANDS: &str = "\
    append bitcount bitfield bitop bitpos blmove blmpop blpop brpop brpoplpush bzpopmax bzpopmin copy dump \
    expiretime fcall function geoadd geosearch getbit hexpire hrandfield lindex linsert llen lmove lmpop \
    lpop lpos lpush lpushx lrange lrem lset ltrim move object pexpiretime pfadd pfcount psubscribe publish \
    pubsub randomkey restore rpop rpoplpush rpush rpushx sadd scard sdiff setbit setrange sinter sismember \
    smembers smismember smove sort spop srandmember srem sscan subscribe sunion swapdb touch wait xack \
    xadd xgroup xlen xrange xread xreadgroup zadd zcard zcount zincrby zpopmax zpopmin zrange \
    zrangebyscore zrank zrem zremrangebyrank zremrangebyscore zrevrange zscan zscore";

/// Returns the error for a command that is not in the store's table.
pub(super) fn refuse(name: &[u8]) -> Error {
    let find =
        |names: &'static str| names.split(' ').find(|known| name.eq_ignore_ascii_case(known.as_bytes()));
    match find(PROBES) {
        Some(probe) => Error::UnknownProbe(probe),
        None => Error::Unknown {
            name: name[..name.len().min(32)].escape_ascii().to_string(),
            reported_as: find(DATA_COMMANDS).unwrap_or("an unknown command"),
        },
    }
}
