//! The commands that find, list, watch, rename and delete keys, and the fields of any collection.

use gossip::{
    Generation, Node, WatchToken,
    database::{self, RESERVED_PREFIX},
};

use super::{
    call::{Arguments, Call, Outcome, integer},
    collection::{Collection, Kind},
    error::Error,
    glob,
    parser::MAX_COMMAND_BYTES,
    reply::Replies,
    score,
};

/// Matching takes time in proportion to the lengths of both the pattern and the key.
const MAX_PATTERN_BYTES: usize = 1024;

/// A client's watches travel with each of its requests to the primary.
const MAX_WATCHED_BYTES: usize = 1 << 20;

/// The scan of a collection returns at most about this much at a time, whatever its `COUNT`.
const MAX_PAGE_BYTES: usize = 512 * 1024;

/// The arguments of `SCAN`, and those that follow the key in the scan of a collection.
struct ScanOptions<'a> {
    cursor: u64,
    pattern: &'a [u8],
    count: usize,
    wanted_type: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    fn parse(arguments: Arguments<'a>) -> Result<Self, Error> {
        let cursor = str::from_utf8(arguments[0]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or(Error::Invalid("invalid cursor"))?;
        let (words, []) = arguments[1..].as_chunks::<2>() else { return Err(Error::Syntax) };
        let mut options = Self { cursor, pattern: b"*", count: 10, wanted_type: None };
        for [option, value] in words {
            match option.to_ascii_lowercase().as_slice() {
                b"match" => options.pattern = check_pattern(value)?,
                b"type" => options.wanted_type = Some(value),
                b"count" if integer(value)? > 0 => options.count = integer(value)? as usize,
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }
}

pub(super) fn watch(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    let bytes: usize = keys.iter().map(|key| key.len() + 2 * size_of::<WatchToken>()).sum();
    if call.client.watched_bytes() + bytes > MAX_WATCHED_BYTES {
        return Err(Error::Refused {
            message: "the watched keys exceed 1 MiB; watch fewer at a time",
            reported_as: "a watch of too many keys",
        });
    }
    for key in keys {
        call.client.watches.entry(Box::from(*key)).or_insert_with(|| call.node.begin_watch(call.now, key));
    }
    call.reply_ok()
}

pub(super) fn unwatch(call: &mut Call<'_>, _: Arguments<'_>) -> Outcome {
    call.client.watches.clear();
    call.reply_ok()
}

pub(super) fn exists(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    call.reply_integer(keys.iter().filter(|key| call.exists(key)).count())
}

pub(super) fn type_of(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.reply.status(type_name(call.node, arguments[0]));
    Ok(())
}

fn type_name(node: &Node, key: &[u8]) -> &'static str {
    node.get(key).map_or("none", |value| Kind::of(value.bytes).map_or("string", Kind::name))
}

pub(super) fn delete(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    let mut count = 0;
    for key in keys {
        count += usize::from(call.exists(key));
        call.delete(key)?;
    }
    call.reply_integer(count)
}

pub(super) fn rename(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    move_value(call, keys[0], keys[1])?;
    call.reply_ok()
}

pub(super) fn rename_if_absent(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    if call.exists(keys[0]) && call.exists(keys[1]) {
        return call.reply_integer(0);
    }
    move_value(call, keys[0], keys[1])?;
    call.reply_integer(1)
}

fn move_value(call: &mut Call<'_>, from: &[u8], to: &[u8]) -> Outcome {
    let value = call.node.get(from).ok_or(Error::Invalid("no such key"))?.bytes.to_vec();
    if from == to {
        return Ok(());
    }
    call.put(to, &value, call.node.remaining_ttl(call.now, from))?;
    call.delete(from)
}

pub(super) fn count(call: &mut Call<'_>, _: Arguments<'_>) -> Outcome {
    let count = |prefix: &[u8]| call.node.keys_with_prefix(prefix).count();
    let reserved =
        || call.node.keys_with_prefix(RESERVED_PREFIX).filter(|key| !Generation::is_member_key(key)).count();
    let plain = if call.client.database == 0 { call.node.key_count() - reserved() } else { 0 };
    call.reply_integer(plain + count(&database::encode(call.client.database, b"")))
}

/// Empties the database `only`, or all of them.
pub(super) fn flush(call: &mut Call<'_>, arguments: Arguments<'_>, only: Option<u8>) -> Outcome {
    if !arguments.iter().all(|mode| mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async"))
    {
        return Err(Error::Syntax);
    }
    let is_flushed =
        |key: &&[u8]| database::decode(key).is_some_and(|(number, _)| only.is_none_or(|only| only == number));
    let mut cursor = 0;
    loop {
        let (keys, next) = call.node.scan_keys(cursor);
        let keys: Vec<Box<[u8]>> = keys.filter(is_flushed).map(Box::from).collect();
        cursor = next;
        keys.iter().try_for_each(|key| call.delete(key))?;
        if cursor == 0 {
            return call.reply_ok();
        }
    }
}

pub(super) fn list(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let mut cursor = 0;
    let mut keys = Vec::new();
    loop {
        keys.extend(next_page(call.node, call.client.database, &mut cursor, check_pattern(arguments[0])?));
        call.server.keep_alive.pulse();
        if cursor == 0 {
            return write_keys(call.reply, &keys);
        }
    }
}

pub(super) fn scan(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    // The count is only a hint.
    let ScanOptions { mut cursor, pattern, wanted_type, .. } = ScanOptions::parse(arguments)?;
    let mut keys = next_page(call.node, call.client.database, &mut cursor, pattern);
    if let Some(wanted) = wanted_type {
        let type_of = |key| type_name(call.node, &database::stored_key(call.client.database, key));
        keys.retain(|key| wanted.eq_ignore_ascii_case(type_of(key).as_bytes()));
    }
    call.reply.array(2);
    call.reply.string(cursor.to_string().as_bytes());
    write_keys(call.reply, &keys)
}

pub(super) fn scan_fields(call: &mut Call<'_>, arguments: Arguments<'_>, kind: Kind) -> Outcome {
    let options = ScanOptions::parse(&arguments[1..])?;
    let collection = Collection::open(call.node, kind, arguments[0])?;
    options.wanted_type.is_none().ok_or(Error::Syntax)?;
    let (mut fields, next) = collection.page(options.cursor, options.count, MAX_PAGE_BYTES);
    fields.retain(|[name, _]| glob::matches(options.pattern, name));
    call.reply.array(2);
    call.reply.string(next.to_string().as_bytes());
    call.reply.array(if kind == Kind::Set { 1 } else { 2 } * fields.len());
    for [name, value] in fields {
        call.reply.optional_string(Some(name))?;
        match kind {
            Kind::Hash => call.reply.string(value),
            Kind::Set => {}
            Kind::SortedSet => call.reply.string(score::format(score::decode(value)).as_bytes()),
        }
    }
    Ok(())
}

pub(super) fn count_fields(call: &mut Call<'_>, arguments: Arguments<'_>, kind: Kind) -> Outcome {
    call.reply_integer(Collection::open(call.node, kind, arguments[0])?.len())
}

pub(super) fn has_field(call: &mut Call<'_>, arguments: Arguments<'_>, kind: Kind) -> Outcome {
    call.reply_integer(u8::from(Collection::open(call.node, kind, arguments[0])?.get(arguments[1]).is_some()))
}

pub(super) fn remove_fields(call: &mut Call<'_>, arguments: Arguments<'_>, kind: Kind) -> Outcome {
    let count = call.edit(kind, arguments[0]).remove(&arguments[1..])?;
    call.reply_integer(count)
}

pub(super) fn check_pattern(pattern: &[u8]) -> Result<&[u8], Error> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Error::Invalid("the pattern exceeds 1024 bytes; use a shorter one"));
    }
    Ok(pattern)
}

fn next_page<'a>(node: &'a Node, selected: u8, cursor: &mut u64, pattern: &[u8]) -> Vec<&'a [u8]> {
    let (keys, next) = node.scan_keys(*cursor);
    *cursor = next;
    let keys = keys.filter_map(database::decode).filter(|(number, _)| *number == selected);
    keys.map(|(_, key)| key).filter(|key| glob::matches(pattern, key)).collect()
}

fn write_keys(reply: &mut Replies, keys: &[&[u8]]) -> Outcome {
    if reply.output.bytes.len() + keys.iter().map(|key| key.len()).sum::<usize>() > MAX_COMMAND_BYTES {
        return Err(Error::Refused {
            message: "the reply exceeds 4 MiB; use SCAN, and read each reply",
            reported_as: "an oversized list of keys",
        });
    }
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.string(key));
    Ok(())
}
