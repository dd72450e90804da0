//! The table of commands, and the checks that all of them share.

use std::{borrow::Cow, ops::RangeInclusive};

use gossip::{
    Completeness, Node, WriteError,
    database::{self, RESERVED_PREFIX},
};

use super::{
    call::{Arguments, Call, Outcome},
    collection::Kind::{Hash, Set, SortedSet},
    error::Error,
    expiry::{self, TimeFormat, expire},
    handshake, hashes, info, keys, pubsub, scripts,
    sets::{
        self,
        Combination::{Difference, Intersection, Union},
    },
    sorted_sets::{self, By, count, range, remove_range},
    state::ServerState,
    strings::{self, set},
    subscribers::Topic,
    unsupported,
};
use crate::metrics::{
    Operation::{self, Delete, Get, List, Put},
    StoreStats,
};

type Handler = fn(&mut Call<'_>, Arguments<'_>) -> Outcome;

pub(super) struct Command {
    pub(super) name: &'static str,
    argument_count: RangeInclusive<usize>,
    keys: Keys,
    pub(super) access: Access,
    pub(super) operation: Option<Operation>,
    handler: Handler,
}

/// Which arguments are keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    None,
    First,
    FirstTwo,
    Each,
    Pairs,
}

/// What a command needs, which decides where it runs.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    /// Only the state of its client.
    #[default]
    Client,
    /// A store that is up to date.
    Read,
    /// The primary, but running it twice does no harm.
    Primary,
    Write,
}

const MANY: usize = usize::MAX;

/// The most frequent commands come first.
static COMMANDS: &[Command] = &[
    data("get", 1..=1, Keys::First, Get, strings::get),
    data("set", 2..=MANY, Keys::First, Put, set),
    data("incr", 1..=1, Keys::First, Put, strings::increment::<1>),
    data("incrby", 2..=2, Keys::First, Put, strings::increment::<1>),
    data("decr", 1..=1, Keys::First, Put, strings::increment::<-1>),
    data("decrby", 2..=2, Keys::First, Put, strings::increment::<-1>),
    data("setex", 3..=3, Keys::First, Put, |call, args| set(call, &[args[0], args[2], b"ex", args[1]])),
    data("psetex", 3..=3, Keys::First, Put, |call, args| set(call, &[args[0], args[2], b"px", args[1]])),
    data("getset", 2..=2, Keys::First, Put, |call, args| set(call, &[args[0], args[1], b"get"])),
    data("setnx", 2..=2, Keys::First, Put, strings::set_if_all_absent),
    data("getdel", 1..=1, Keys::First, Delete, strings::get_and_delete),
    data("getex", 1..=MANY, Keys::First, Put, expiry::get_and_expire),
    data("incrbyfloat", 2..=2, Keys::First, Put, strings::increment_by_float),
    data("getrange", 3..=3, Keys::First, Get, strings::get_range),
    data("strlen", 1..=1, Keys::First, Get, strings::length),
    data("mget", 1..=MANY, Keys::Each, Get, strings::get_many),
    data("mset", 2..=MANY, Keys::Pairs, Put, strings::set_many),
    data("msetnx", 2..=MANY, Keys::Pairs, Put, strings::set_if_all_absent),
    data("del", 1..=MANY, Keys::Each, Delete, keys::delete),
    data("unlink", 1..=MANY, Keys::Each, Delete, keys::delete),
    data("exists", 1..=MANY, Keys::Each, Get, keys::exists),
    data("type", 1..=1, Keys::First, Get, keys::type_of),
    data("rename", 2..=2, Keys::Each, Put, keys::rename),
    data("renamenx", 2..=2, Keys::Each, Put, keys::rename_if_absent),
    data("expire", 2..=MANY, Keys::First, Put, |call, args| expire(call, args, TimeFormat::Seconds)),
    data("pexpire", 2..=MANY, Keys::First, Put, |call, args| expire(call, args, TimeFormat::Millis)),
    data("expireat", 2..=MANY, Keys::First, Put, |call, args| expire(call, args, TimeFormat::UnixSeconds)),
    data("pexpireat", 2..=MANY, Keys::First, Put, |call, args| expire(call, args, TimeFormat::UnixMillis)),
    data("persist", 1..=1, Keys::First, Put, expiry::persist),
    data("ttl", 1..=1, Keys::First, Get, expiry::remaining::<1000>),
    data("pttl", 1..=1, Keys::First, Get, expiry::remaining::<1>),
    data("hget", 2..=2, Keys::First, Get, hashes::get),
    data("hmget", 2..=MANY, Keys::First, Get, hashes::get_many),
    data("hgetall", 1..=1, Keys::First, Get, hashes::get_all),
    data("hkeys", 1..=1, Keys::First, Get, hashes::list::<0>),
    data("hvals", 1..=1, Keys::First, Get, hashes::list::<1>),
    data("hlen", 1..=1, Keys::First, Get, |call, args| keys::count_fields(call, args, Hash)),
    data("hexists", 2..=2, Keys::First, Get, |call, args| keys::has_field(call, args, Hash)),
    data("hset", 3..=MANY, Keys::First, Put, hashes::set),
    data("hmset", 3..=MANY, Keys::First, Put, hashes::set_many),
    data("hsetnx", 3..=3, Keys::First, Put, hashes::set_if_absent),
    data("hincrby", 3..=3, Keys::First, Put, hashes::increment),
    data("hincrbyfloat", 3..=3, Keys::First, Put, hashes::increment_by_float),
    data("hscan", 2..=MANY, Keys::First, Get, |call, args| keys::scan_fields(call, args, Hash)),
    data("hdel", 2..=MANY, Keys::First, Delete, |call, args| keys::remove_fields(call, args, Hash)),
    data("sadd", 2..=MANY, Keys::First, Put, sets::add),
    data("srem", 2..=MANY, Keys::First, Delete, |call, args| keys::remove_fields(call, args, Set)),
    data("smembers", 1..=1, Keys::First, Get, |call, args| sets::list(call, args, Union)),
    data("sismember", 2..=2, Keys::First, Get, |call, args| keys::has_field(call, args, Set)),
    data("scard", 1..=1, Keys::First, Get, |call, args| keys::count_fields(call, args, Set)),
    data("zadd", 3..=MANY, Keys::First, Put, sorted_sets::add),
    data("zrem", 2..=MANY, Keys::First, Delete, |call, args| keys::remove_fields(call, args, SortedSet)),
    data("zcard", 1..=1, Keys::First, Get, |call, args| keys::count_fields(call, args, SortedSet)),
    data("zscore", 2..=2, Keys::First, Get, sorted_sets::get),
    data("eval", 2..=MANY, Keys::None, Put, |call, args| scripts::eval(call, args, run_for_script)),
    data("evalsha", 2..=MANY, Keys::None, Put, |call, args| {
        scripts::eval_by_digest(call, args, run_for_script)
    }),
    data("eval_ro", 2..=MANY, Keys::None, Get, |call, args| scripts::eval(call, args, run_for_script))
        .on_primary(),
    data("evalsha_ro", 2..=MANY, Keys::None, Get, |call, args| {
        scripts::eval_by_digest(call, args, run_for_script)
    })
    .on_primary(),
    data("watch", 1..=MANY, Keys::Each, Get, keys::watch).on_primary(),
    data("scan", 1..=MANY, Keys::None, List, keys::scan),
    data("keys", 1..=1, Keys::None, List, keys::list),
    data("dbsize", 0..=0, Keys::None, List, keys::count),
    data("flushdb", 0..=1, Keys::None, Delete, |call, args| {
        keys::flush(call, args, Some(call.client.database))
    }),
    data("flushall", 0..=1, Keys::None, Delete, |call, args| keys::flush(call, args, None)),
    data("append", 2..=2, Keys::First, Put, strings::append),
    data("smismember", 2..=MANY, Keys::First, Get, sets::contains_each),
    data("smove", 3..=3, Keys::FirstTwo, Put, sets::move_member),
    data("spop", 1..=2, Keys::First, Delete, sets::pop),
    data("srandmember", 1..=2, Keys::First, Get, sets::pick),
    data("sscan", 2..=MANY, Keys::First, Get, |call, args| keys::scan_fields(call, args, Set)),
    data("sunion", 1..=MANY, Keys::Each, Get, |call, args| sets::list(call, args, Union)),
    data("sinter", 1..=MANY, Keys::Each, Get, |call, args| sets::list(call, args, Intersection)),
    data("sdiff", 1..=MANY, Keys::Each, Get, |call, args| sets::list(call, args, Difference)),
    data("sunionstore", 2..=MANY, Keys::Each, Put, |call, args| sets::store(call, args, Union)),
    data("sinterstore", 2..=MANY, Keys::Each, Put, |call, args| sets::store(call, args, Intersection)),
    data("sdiffstore", 2..=MANY, Keys::Each, Put, |call, args| sets::store(call, args, Difference)),
    data("zincrby", 3..=3, Keys::First, Put, |call, args| {
        sorted_sets::add(call, &[args[0], b"incr", args[1], args[2]])
    }),
    data("zmscore", 2..=MANY, Keys::First, Get, sorted_sets::get_many),
    data("zrank", 2..=2, Keys::First, Get, sorted_sets::rank::<false>),
    data("zrevrank", 2..=2, Keys::First, Get, sorted_sets::rank::<true>),
    data("zcount", 3..=3, Keys::First, Get, |call, args| count(call, args, By::Score)),
    data("zlexcount", 3..=3, Keys::First, Get, |call, args| count(call, args, By::Name)),
    data("zrange", 3..=MANY, Keys::First, Get, |call, args| range(call, args, By::Rank, false)),
    data("zrevrange", 3..=MANY, Keys::First, Get, |call, args| range(call, args, By::Rank, true)),
    data("zrangebyscore", 3..=MANY, Keys::First, Get, |call, args| range(call, args, By::Score, false)),
    data("zrevrangebyscore", 3..=MANY, Keys::First, Get, |call, args| range(call, args, By::Score, true)),
    data("zrangebylex", 3..=MANY, Keys::First, Get, |call, args| range(call, args, By::Name, false)),
    data("zrevrangebylex", 3..=MANY, Keys::First, Get, |call, args| range(call, args, By::Name, true)),
    data("zremrangebyrank", 3..=3, Keys::First, Delete, |call, args| remove_range(call, args, By::Rank)),
    data("zremrangebyscore", 3..=3, Keys::First, Delete, |call, args| remove_range(call, args, By::Score)),
    data("zremrangebylex", 3..=3, Keys::First, Delete, |call, args| remove_range(call, args, By::Name)),
    data("zpopmin", 1..=2, Keys::First, Delete, sorted_sets::pop::<false>),
    data("zpopmax", 1..=2, Keys::First, Delete, sorted_sets::pop::<true>),
    data("zscan", 2..=MANY, Keys::First, Get, |call, args| keys::scan_fields(call, args, SortedSet)),
    data("publish", 2..=2, Keys::None, Put, pubsub::publish),
    data("pubsub", 1..=MANY, Keys::None, Get, pubsub::inspect).on_primary(),
    control("subscribe", 1..=MANY, |call, args| pubsub::subscribe(call, args, Topic::Channel)),
    control("psubscribe", 1..=MANY, |call, args| pubsub::subscribe(call, args, Topic::Pattern)),
    control("unsubscribe", 0..=MANY, |call, args| pubsub::unsubscribe(call, args, Topic::Channel)),
    control("punsubscribe", 0..=MANY, |call, args| pubsub::unsubscribe(call, args, Topic::Pattern)),
    // The session handles these three where they are valid.
    control("multi", 0..=0, |_, _| Err(Error::Invalid("MULTI calls can not be nested"))),
    control("exec", 0..=0, |_, _| Err(Error::Invalid("EXEC without MULTI"))),
    control("discard", 0..=0, |_, _| Err(Error::Invalid("DISCARD without MULTI"))),
    control("unwatch", 0..=0, keys::unwatch),
    control("ping", 0..=1, handshake::ping),
    control("echo", 1..=1, handshake::ping),
    control("hello", 0..=MANY, handshake::hello),
    control("auth", 1..=2, handshake::authenticate),
    control("select", 1..=1, handshake::select),
    control("client", 1..=MANY, handshake::client),
    control("info", 0..=MANY, info::info),
    control("time", 0..=0, info::time),
    control("script", 1..=MANY, scripts::manage).on_primary(),
    control("quit", 0..=MANY, handshake::quit),
];

/// Runs a command of a script.
fn run_for_script(call: &mut Call<'_>, words: Arguments<'_>, may_write: bool) -> Outcome {
    let [name, arguments @ ..] = words else {
        return Err(Error::Invalid("Please specify at least one argument for this call"));
    };
    let command = Command::find(name, arguments)?;
    let is_allowed = match command.access {
        Access::Client => matches!(command.name, "time" | "ping" | "echo" | "select" | "info"),
        Access::Primary => false,
        Access::Read | Access::Write => !command.name.starts_with("eval"),
    };
    is_allowed.ok_or(Error::Invalid("This Redis command is not allowed from script"))?;
    if !may_write && matches!(command.operation, Some(Put | Delete)) {
        return Err(Error::Invalid("Write commands are not allowed from read-only scripts."));
    }
    call.name = command.name;
    command.run(call, arguments)
}

const fn data(
    name: &'static str,
    argument_count: RangeInclusive<usize>,
    keys: Keys,
    operation: Operation,
    run: Handler,
) -> Command {
    Command {
        name,
        argument_count,
        keys,
        access: if matches!(operation, Put | Delete) { Access::Write } else { Access::Read },
        operation: Some(operation),
        handler: run,
    }
}

const fn control(name: &'static str, argument_count: RangeInclusive<usize>, run: Handler) -> Command {
    Command { name, argument_count, keys: Keys::None, access: Access::Client, operation: None, handler: run }
}

impl Command {
    const fn on_primary(mut self) -> Self {
        self.access = Access::Primary;
        self
    }

    pub(super) fn find_by_name(name: &[u8]) -> Option<&'static Self> {
        COMMANDS.iter().find(|command| name.eq_ignore_ascii_case(command.name.as_bytes()))
    }

    /// Looks up a command, and checks its keys and the number of its arguments.
    pub(super) fn find(name: &[u8], arguments: Arguments<'_>) -> Result<&'static Self, Error> {
        let command = Self::find_by_name(name).ok_or_else(|| unsupported::refuse(name, arguments))?;
        command.argument_count.contains(&arguments.len()).ok_or(Error::Arity(command.name))?;
        command.all_keys(arguments, |key| !key.starts_with(RESERVED_PREFIX)).ok_or(Error::ReservedKey)?;
        Ok(command)
    }

    /// Runs the command. Its handler gets the keys in the form in which they are stored.
    pub(super) fn run(&self, call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
        call.server.keep_alive.pulse();
        let database = call.client.database;
        if self.all_keys(arguments, |key| database::is_plain(database, key)) {
            return self.run_with_stored_keys(call, arguments);
        }
        let keys: Vec<Cow<'_, [u8]>> =
            self.keys_in(arguments).map(|key| database::stored_key(database, key)).collect();
        let mut arguments = arguments.to_vec();
        let step = if self.keys == Keys::Pairs { 2 } else { 1 };
        for (argument, key) in arguments.iter_mut().step_by(step).zip(&keys) {
            *argument = key;
        }
        self.run_with_stored_keys(call, &arguments)
    }

    fn run_with_stored_keys(&self, call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
        (self.handler)(call, arguments).inspect_err(|error| {
            if matches!(
                error,
                Error::Full(WriteError::Full { .. }) | Error::Write(WriteError::ValueTooLarge(_))
            ) {
                self.keys_in(arguments).for_each(|key| call.node.invalidate_cached_value(call.now, key));
            }
        })
    }

    pub(super) fn count(&self, stats: &StoreStats, server: &ServerState) {
        self.operation.inspect(|operation| stats.record_request(*operation));
        server.commands.update(|count| count + 1);
    }

    pub(super) fn selected_database(&self, arguments: Arguments<'_>) -> Option<u8> {
        handshake::parse_database(arguments.first().filter(|_| self.name == "select")?)
    }

    /// Returns `false` if the result may depend on keys that the store has yet to receive.
    pub(super) fn can_run(&self, node: &Node, database: u8, arguments: Arguments<'_>) -> bool {
        let completeness = node.completeness();
        if completeness == Completeness::Complete || self.operation.is_none() {
            return true;
        }
        match (self.name, arguments) {
            ("mset" | "setex" | "psetex", _) | ("set", [_, _]) => completeness == Completeness::Partial,
            ("set", [_, _, option, _]) if TimeFormat::from_option(option).is_some() => {
                completeness == Completeness::Partial
            }
            _ => {
                self.keys != Keys::None
                    && self
                        .keys_in(arguments)
                        .all(|key| node.can_answer_for(&database::stored_key(database, key)))
            }
        }
    }

    pub(super) fn is_key_at(&self, index: usize) -> bool {
        match self.keys {
            Keys::None => false,
            Keys::First => index == 0,
            Keys::FirstTwo => index < 2,
            Keys::Each => true,
            Keys::Pairs => index.is_multiple_of(2),
        }
    }

    /// Tests each key, with a shortcut for the most frequent commands.
    fn all_keys(&self, arguments: Arguments<'_>, test: impl Fn(&[u8]) -> bool) -> bool {
        match self.keys {
            Keys::First => test(arguments[0]),
            _ => self.keys_in(arguments).all(test),
        }
    }

    pub(super) fn keys_in<'a>(&self, arguments: Arguments<'a>) -> impl Iterator<Item = &'a [u8]> {
        let (keys, step) = match self.keys {
            Keys::None => (&arguments[..0], 1),
            Keys::First => (&arguments[..1], 1),
            Keys::FirstTwo => (&arguments[..2], 1),
            Keys::Each => (arguments, 1),
            Keys::Pairs => (arguments, 2),
        };
        keys.iter().copied().step_by(step)
    }
}
