//! The commands of Redis that the store lacks.

use super::{call::Arguments, error::Error};

/// Clients and exporters try these to learn about a server, and cope with an `ERR`.
const PROBES: &str = "cluster command config latency memory module role sentinel slowlog";

/// Only the names in these two lists are reported, because other input may be a secret that was sent to the wrong port.
const QUEUE_COMMANDS: &str = "\
    blmove blmpop blpop brpop brpoplpush bzpopmax bzpopmin lindex linsert llen lmove lmpop lpop lpos lpush lpushx \
    lrange lrem lset ltrim rpop rpoplpush rpush rpushx xack xadd xgroup xlen xrange xread xreadgroup";
const OTHER_COMMANDS: &str = "\
    bitcount bitfield bitop bitpos copy delex delifeq dump expiretime fcall function geoadd geosearch getbit hexpire \
    hgetdel hgetex hpersist hpexpire hpttl hrandfield hsetex hstrlen httl lcs msetex \
    move object pexpiretime pfadd pfcount randomkey restore setbit setrange sintercard sort spublish ssubscribe \
    swapdb touch wait zdiff zdiffstore zinter zinterstore zmpop zrandmember zrangestore zunion zunionstore";

/// Returns the error for a command that is not in the store's table.
pub(super) fn refuse(name: &[u8], arguments: Arguments<'_>) -> Error {
    let find =
        |names: &'static str| names.split(' ').find(|known| name.eq_ignore_ascii_case(known.as_bytes()));
    let is_about_notifications =
        arguments.get(1).is_some_and(|setting| *setting == b"notify-keyspace-events");
    match (find(PROBES), find(QUEUE_COMMANDS)) {
        (Some("config"), _) if is_about_notifications => Error::Refused {
            message: "the sidecar's key-value store has no keyspace notifications; turn off the feature that needs them",
            reported_as: "keyspace notifications",
        },
        (Some(probe), _) => Error::UnknownProbe(probe),
        (_, Some(command)) => Error::Queue(command),
        _ => Error::Unknown {
            name: name[..name.len().min(32)].escape_ascii().to_string(),
            reported_as: find(OTHER_COMMANDS).unwrap_or("an unknown command"),
        },
    }
}
