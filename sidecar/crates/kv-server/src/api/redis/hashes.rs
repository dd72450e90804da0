//! The commands that read and change hashes.

use std::collections::{HashMap, HashSet};

use gossip::{Node, WriteError, parse_integer};

use super::{
    call::{Arguments, Call, Outcome, integer},
    error::Error,
    hash::{self, Field},
};

pub(super) fn get(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let value = find(call.node, arguments[0], arguments[1])?;
    call.server.record_lookup(value.is_some());
    call.reply.optional_string(value)
}

pub(super) fn get_many(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let values: HashMap<_, _> = fields(call.node, arguments[0])?.map(|[name, value]| (name, value)).collect();
    call.server.record_lookup(!values.is_empty());
    call.reply.array(arguments.len() - 1);
    arguments[1..].iter().try_for_each(|name| call.reply.optional_string(values.get(name).copied()))
}

pub(super) fn get_all(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let count = fields(call.node, arguments[0])?.count();
    call.server.record_lookup(count > 0);
    call.reply.map(count);
    fields(call.node, arguments[0])?.flatten().try_for_each(|bytes| call.reply.optional_string(Some(bytes)))
}

/// Lists the names of the fields if `PART` is 0, and their values if it is 1.
pub(super) fn list<const PART: usize>(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.reply.array(fields(call.node, arguments[0])?.count());
    fields(call.node, arguments[0])?.try_for_each(|field| call.reply.optional_string(Some(field[PART])))
}

pub(super) fn count(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let count = fields(call.node, arguments[0])?.count();
    call.reply_integer(count)
}

pub(super) fn exists(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.reply_integer(u8::from(find(call.node, arguments[0], arguments[1])?.is_some()))
}

pub(super) fn set(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let added = insert(call, arguments[0], &arguments[1..])?;
    call.reply_integer(added)
}

pub(super) fn set_many(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    insert(call, arguments[0], &arguments[1..])?;
    call.reply_ok()
}

pub(super) fn set_if_absent(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    if find(call.node, arguments[0], arguments[1])?.is_some() {
        call.reply_integer(0)
    } else {
        set(call, arguments)
    }
}

pub(super) fn increment(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let amount = integer(arguments[2])?;
    let number = find(call.node, arguments[0], arguments[1])?.map_or(Some(0), parse_integer);
    let number = number.ok_or(Error::Invalid("hash value is not an integer"))?;
    let total = number.checked_add(amount).ok_or(WriteError::Overflow)?;
    insert(call, arguments[0], &[arguments[1], itoa::Buffer::new().format(total).as_bytes()])?;
    call.reply_integer(total)
}

pub(super) fn delete(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let key = arguments[0];
    let names: HashSet<_> = arguments[1..].iter().copied().collect();
    let (removed, kept): (Vec<_>, Vec<_>) =
        fields(call.node, key)?.partition(|[name, _]| names.contains(name));
    let count = removed.len();
    if count > 0 && kept.is_empty() {
        call.delete(key)?;
    } else if count > 0 {
        let value = hash::encode(&kept);
        call.put(key, &value, call.node.remaining_ttl(call.now, key))?;
    }
    call.reply_integer(count)
}

/// Sets fields from alternating names and values, and returns how many are new.
fn insert(call: &mut Call<'_>, key: &[u8], words: Arguments<'_>) -> Result<usize, Error> {
    let (updates, []) = words.as_chunks::<2>() else { return Err(Error::Arity(call.name)) };
    let mut all: Vec<Field<'_>> = fields(call.node, key)?.collect();
    let previous_count = all.len();
    let mut positions: HashMap<_, _> =
        all.iter().enumerate().map(|(index, [name, _])| (*name, index)).collect();
    for update in updates {
        let position = *positions.entry(update[0]).or_insert(all.len());
        match all.get_mut(position) {
            Some(field) => *field = *update,
            None => all.push(*update),
        }
    }
    let added = all.len() - previous_count;
    let value = hash::encode(&all);
    call.put(key, &value, call.node.remaining_ttl(call.now, key))?;
    Ok(added)
}

fn fields<'a>(node: &'a Node, key: &[u8]) -> Result<impl Iterator<Item = Field<'a>> + use<'a>, Error> {
    hash::decode(node.get(key).map(|value| value.bytes))
}

fn find<'a>(node: &'a Node, key: &[u8], wanted: &[u8]) -> Result<Option<&'a [u8]>, Error> {
    Ok(fields(node, key)?.find(|[name, _]| *name == wanted).map(|[_, value]| value))
}
