//! The commands that find, list and delete keys.

use gossip::Node;

use super::{
    call::{Arguments, Call, Outcome, RESERVED_PREFIX, integer},
    error::Error,
    glob,
    parser::MAX_COMMAND_BYTES,
    reply::Replies,
};

/// Matching takes time in proportion to the lengths of both the pattern and the key.
const MAX_PATTERN_BYTES: usize = 1024;

pub(super) fn exists(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    call.reply_integer(keys.iter().filter(|key| call.exists(key)).count())
}

pub(super) fn type_of(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.reply.status(if call.exists(arguments[0]) { "string" } else { "none" });
    Ok(())
}

pub(super) fn delete(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    let count = call.node.key_count();
    keys.iter().try_for_each(|key| call.delete(key))?;
    call.reply_integer(count - call.node.key_count())
}

pub(super) fn count(call: &mut Call<'_>, _: Arguments<'_>) -> Outcome {
    let reserved = call.node.list_keys(RESERVED_PREFIX, None, usize::MAX).keys.len();
    call.reply_integer(call.node.key_count() - reserved)
}

pub(super) fn flush(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    if !arguments.iter().all(|mode| mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async"))
    {
        return Err(Error::Syntax);
    }
    let mut cursor = 0;
    loop {
        let keys: Vec<Box<[u8]>> =
            next_page(call.node, &mut cursor, b"*")?.into_iter().map(Box::from).collect();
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
        keys.extend(next_page(call.node, &mut cursor, arguments[0])?);
        if cursor == 0 {
            return write_keys(call.reply, &keys);
        }
    }
}

pub(super) fn scan(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let cursor = str::from_utf8(arguments[0]).ok().and_then(|text| text.parse().ok());
    let mut cursor = cursor.ok_or(Error::Invalid("invalid cursor"))?;
    let (options, []) = arguments[1..].as_chunks::<2>() else { return Err(Error::Syntax) };
    let mut pattern = &b"*"[..];
    let mut wants_strings = true;
    for [option, value] in options {
        match option.to_ascii_lowercase().as_slice() {
            b"match" => pattern = value,
            b"type" => wants_strings = value.eq_ignore_ascii_case(b"string"),
            // The count is only a hint.
            b"count" if integer(value)? > 0 => {}
            _ => return Err(Error::Syntax),
        }
    }
    let keys = next_page(call.node, &mut cursor, pattern)?;
    call.reply.array(2);
    call.reply.string(cursor.to_string().as_bytes());
    write_keys(call.reply, if wants_strings { &keys } else { &[] })
}

fn next_page<'a>(node: &'a Node, cursor: &mut u64, pattern: &[u8]) -> Result<Vec<&'a [u8]>, Error> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Error::Invalid("the pattern exceeds 1024 bytes; use a shorter one"));
    }
    let (keys, next) = node.scan_keys(*cursor);
    *cursor = next;
    Ok(keys.filter(|key| !key.starts_with(RESERVED_PREFIX) && glob::matches(pattern, key)).collect())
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
