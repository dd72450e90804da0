//! The table of commands, and the checks that all of them share.

use std::{borrow::Cow, ops::RangeInclusive};

use gossip::{
    Completeness, Node,
    database::{self, RESERVED_PREFIX},
};

use super::{
    call::{Arguments, Call, Outcome},
    error::Error,
    expiry::{self, TimeFormat, expire},
    handshake,
    hash::is_hash,
    hashes, info, keys, scripts,
    strings::{self, set},
    unsupported,
};
use crate::metrics::Operation::{self, Delete, Get, List, Put};

type Handler = fn(&mut Call<'_>, Arguments<'_>) -> Outcome;

pub(super) struct Command {
    pub(super) name: &'static str,
    argument_count: RangeInclusive<usize>,
    keys: Keys,
    conditional: Conditional,
    pub(super) operation: Option<Operation>,
    handler: Handler,
}

/// Which arguments are keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    None,
    First,
    Each,
    Pairs,
    /// As many as the second argument says. The handler gets them as the client sent them.
    Declared,
}

/// When a command's writes depend on what it reads, so that only one pod at a time may run it for a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Conditional {
    Never,
    Always,
    /// With `NX`, `XX` or `GET`.
    WithOption,
    /// For the keys that hold a hash, because a change to a field writes the whole hash and its TTL again.
    ForHashes,
}

const MANY: usize = usize::MAX;

/// The most frequent commands come first.
static COMMANDS: &[Command] = &[
    data("get", 1..=1, Keys::First, Get, strings::get),
    data("set", 2..=MANY, Keys::First, Put, set).when(Conditional::WithOption),
    data("incr", 1..=1, Keys::First, Put, strings::increment::<1>),
    data("incrby", 2..=2, Keys::First, Put, strings::increment::<1>),
    data("decr", 1..=1, Keys::First, Put, strings::increment::<-1>),
    data("decrby", 2..=2, Keys::First, Put, strings::increment::<-1>),
    data("setex", 3..=3, Keys::First, Put, |call, args| set(call, &[args[0], args[2], b"ex", args[1]])),
    data("psetex", 3..=3, Keys::First, Put, |call, args| set(call, &[args[0], args[2], b"px", args[1]])),
    data("getset", 2..=2, Keys::First, Put, |call, args| set(call, &[args[0], args[1], b"get"]))
        .when(Conditional::Always),
    data("setnx", 2..=2, Keys::First, Put, strings::set_if_all_absent).when(Conditional::Always),
    data("getdel", 1..=1, Keys::First, Delete, strings::get_and_delete).when(Conditional::Always),
    data("getex", 1..=MANY, Keys::First, Put, expiry::get_and_expire),
    data("strlen", 1..=1, Keys::First, Get, strings::length),
    data("mget", 1..=MANY, Keys::Each, Get, strings::get_many),
    data("mset", 2..=MANY, Keys::Pairs, Put, strings::set_many),
    data("msetnx", 2..=MANY, Keys::Pairs, Put, strings::set_if_all_absent).when(Conditional::Always),
    data("del", 1..=MANY, Keys::Each, Delete, keys::delete).when(Conditional::ForHashes),
    data("unlink", 1..=MANY, Keys::Each, Delete, keys::delete).when(Conditional::ForHashes),
    data("exists", 1..=MANY, Keys::Each, Get, keys::exists),
    data("type", 1..=1, Keys::First, Get, keys::type_of),
    data("rename", 2..=2, Keys::Each, Put, keys::rename).when(Conditional::Always),
    data("renamenx", 2..=2, Keys::Each, Put, keys::rename_if_absent).when(Conditional::Always),
    data("expire", 2..=MANY, Keys::First, Put, |call, args| expire(call, args, TimeFormat::Seconds))
        .when(Conditional::ForHashes),
    data("pexpire", 2..=MANY, Keys::First, Put, |call, args| expire(call, args, TimeFormat::Millis))
        .when(Conditional::ForHashes),
    data("expireat", 2..=MANY, Keys::First, Put, |call, args| expire(call, args, TimeFormat::UnixSeconds))
        .when(Conditional::ForHashes),
    data("pexpireat", 2..=MANY, Keys::First, Put, |call, args| expire(call, args, TimeFormat::UnixMillis))
        .when(Conditional::ForHashes),
    data("persist", 1..=1, Keys::First, Put, expiry::persist).when(Conditional::ForHashes),
    data("ttl", 1..=1, Keys::First, Get, expiry::remaining::<1000>),
    data("pttl", 1..=1, Keys::First, Get, expiry::remaining::<1>),
    data("hget", 2..=2, Keys::First, Get, hashes::get),
    data("hmget", 2..=MANY, Keys::First, Get, hashes::get_many),
    data("hgetall", 1..=1, Keys::First, Get, hashes::get_all),
    data("hkeys", 1..=1, Keys::First, Get, hashes::list::<0>),
    data("hvals", 1..=1, Keys::First, Get, hashes::list::<1>),
    data("hlen", 1..=1, Keys::First, Get, hashes::count),
    data("hexists", 2..=2, Keys::First, Get, hashes::exists),
    data("hset", 3..=MANY, Keys::First, Put, hashes::set).when(Conditional::Always),
    data("hmset", 3..=MANY, Keys::First, Put, hashes::set_many).when(Conditional::Always),
    data("hsetnx", 3..=3, Keys::First, Put, hashes::set_if_absent).when(Conditional::Always),
    data("hincrby", 3..=3, Keys::First, Put, hashes::increment).when(Conditional::Always),
    data("hdel", 2..=MANY, Keys::First, Delete, hashes::delete).when(Conditional::Always),
    data("eval", 2..=MANY, Keys::Declared, Put, |call, args| scripts::eval(call, args, run_for_script))
        .when(Conditional::Always),
    data("evalsha", 2..=MANY, Keys::Declared, Put, |call, args| {
        scripts::eval_by_digest(call, args, run_for_script)
    })
    .when(Conditional::Always),
    data("scan", 1..=MANY, Keys::None, List, keys::scan),
    data("keys", 1..=1, Keys::None, List, keys::list),
    data("dbsize", 0..=0, Keys::None, List, keys::count),
    data("flushdb", 0..=1, Keys::None, Delete, |call, args| {
        keys::flush(call, args, Some(call.client.database))
    }),
    data("flushall", 0..=1, Keys::None, Delete, |call, args| keys::flush(call, args, None)),
    // The session handles these three where they are valid.
    control("multi", 0..=0, |_, _| Err(Error::Invalid("MULTI calls can not be nested"))),
    control("exec", 0..=0, |_, _| Err(Error::Invalid("EXEC without MULTI"))),
    control("discard", 0..=0, |_, _| Err(Error::Invalid("DISCARD without MULTI"))),
    control("ping", 0..=1, handshake::ping),
    control("echo", 1..=1, handshake::ping),
    control("hello", 0..=MANY, handshake::hello),
    control("auth", 1..=2, |_, _| Err(handshake::NO_PASSWORD)),
    control("select", 1..=1, handshake::select),
    control("client", 1..=MANY, handshake::client),
    control("info", 0..=MANY, info::info),
    control("time", 0..=0, info::time),
    control("script", 1..=MANY, scripts::manage),
    control("quit", 0..=MANY, handshake::quit),
];

/// Runs a command of a script. The script has a turn only with the keys that it has declared.
fn run_for_script(
    call: &mut Call<'_>,
    words: Arguments<'_>,
    declared: Arguments<'_>,
    may_write: bool,
) -> Outcome {
    let [name, arguments @ ..] = words else {
        return Err(Error::Invalid("Please specify at least one argument for this call"));
    };
    let command = Command::find(name, arguments)?;
    if matches!(command.keys, Keys::None | Keys::Declared) && command.name != "time"
        || !command.keys_in(arguments).all(|key| declared.contains(&key))
    {
        return Err(Error::Refused {
            message: "a script can only run commands on the keys that it declares; pass each key in KEYS",
            reported_as: "a script that reaches beyond its declared keys",
        });
    }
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
        conditional: Conditional::Never,
        operation: Some(operation),
        handler: run,
    }
}

const fn control(name: &'static str, argument_count: RangeInclusive<usize>, run: Handler) -> Command {
    Command {
        name,
        argument_count,
        keys: Keys::None,
        conditional: Conditional::Never,
        operation: None,
        handler: run,
    }
}

impl Command {
    const fn when(mut self, conditional: Conditional) -> Self {
        self.conditional = conditional;
        self
    }

    /// Looks up a command, and checks its keys and the number of its arguments.
    pub(super) fn find(name: &[u8], arguments: Arguments<'_>) -> Result<&'static Self, Error> {
        let command = COMMANDS.iter().find(|command| name.eq_ignore_ascii_case(command.name.as_bytes()));
        let command = command.ok_or_else(|| unsupported::refuse(name))?;
        if !command.argument_count.contains(&arguments.len()) {
            return Err(Error::Arity(command.name));
        }
        if !command.all_keys(arguments, |key| !key.starts_with(RESERVED_PREFIX)) {
            return Err(Error::ReservedKey);
        }
        Ok(command)
    }

    /// Runs the command. Its handler gets the keys in the form in which they are stored.
    pub(super) fn run(&self, call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
        let database = call.client.database;
        if self.all_keys(arguments, |key| database::is_plain(database, key)) || self.keys == Keys::Declared {
            return (self.handler)(call, arguments);
        }
        let keys: Vec<Cow<'_, [u8]>> =
            self.keys_in(arguments).map(|key| database::stored_key(database, key)).collect();
        let mut arguments = arguments.to_vec();
        let step = if self.keys == Keys::Pairs { 2 } else { 1 };
        for (argument, key) in arguments.iter_mut().step_by(step).zip(&keys) {
            *argument = key;
        }
        (self.handler)(call, &arguments)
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

    /// Adds the stored keys for which the command needs a turn.
    #[inline]
    pub(super) fn add_contested_keys(
        &self,
        node: &Node,
        database: u8,
        arguments: Arguments<'_>,
        keys: &mut Vec<Vec<u8>>,
    ) {
        let is_condition =
            |word: &&[u8]| [&b"nx"[..], b"xx", b"get"].iter().any(|name| word.eq_ignore_ascii_case(name));
        match self.conditional {
            Conditional::Never => {}
            Conditional::WithOption if !arguments[2..].iter().any(is_condition) => {}
            conditional => {
                let stored = self.keys_in(arguments).map(|key| database::stored_key(database, key));
                let contested = stored.filter(|key| {
                    conditional != Conditional::ForHashes
                        || node.get(key).is_some_and(|value| is_hash(value.bytes))
                });
                keys.extend(contested.map(Cow::into_owned));
            }
        }
    }

    /// Tests each key, with a shortcut for the most frequent commands.
    fn all_keys(&self, arguments: Arguments<'_>, test: impl Fn(&[u8]) -> bool) -> bool {
        match self.keys {
            Keys::First => test(arguments[0]),
            _ => self.keys_in(arguments).all(test),
        }
    }

    fn keys_in<'a>(&self, arguments: Arguments<'a>) -> impl Iterator<Item = &'a [u8]> {
        let (keys, step) = match self.keys {
            Keys::None => (&arguments[..0], 1),
            Keys::First => (&arguments[..1], 1),
            Keys::Each => (arguments, 1),
            Keys::Pairs => (arguments, 2),
            Keys::Declared => (scripts::split_keys(arguments).unwrap_or_default().0, 1),
        };
        keys.iter().copied().step_by(step)
    }
}
