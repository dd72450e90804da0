//! The commands that read and change hashes.

use std::collections::HashMap;

use gossip::{WriteError, parse_integer};

use super::{
    call::{Arguments, Call, Outcome, integer},
    collection::{Collection, Kind::Hash},
    decimal,
    error::Error,
};

pub(super) fn get(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let value = Collection::open(call.node, Hash, arguments[0])?.get(arguments[1]);
    call.server.record_lookup(value.is_some());
    call.reply.optional_string(value)
}

pub(super) fn get_many(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let hash = Collection::open(call.node, Hash, arguments[0])?;
    let is_small = matches!(hash, Collection::Small(_));
    let index: Option<HashMap<_, _>> =
        is_small.then(|| hash.fields().map(|[name, value]| (name, value)).collect());
    call.server.record_lookup(call.exists(arguments[0]));
    call.reply.array(arguments.len() - 1);
    arguments[1..].iter().try_for_each(|name| {
        call.reply
            .optional_string(index.as_ref().map_or_else(|| hash.get(name), |index| index.get(name).copied()))
    })
}

pub(super) fn get_all(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let hash = Collection::open(call.node, Hash, arguments[0])?;
    let count = hash.fields().count();
    call.server.record_lookup(count > 0);
    call.reply.map(count);
    hash.fields().flatten().try_for_each(|bytes| call.reply.optional_string(Some(bytes)))
}

/// Lists the names of the fields if `PART` is 0, and their values if it is 1.
pub(super) fn list<const PART: usize>(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let hash = Collection::open(call.node, Hash, arguments[0])?;
    call.reply.array(hash.fields().count());
    hash.fields().try_for_each(|field| call.reply.optional_string(Some(field[PART])))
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
    if Collection::open(call.node, Hash, arguments[0])?.get(arguments[1]).is_some() {
        call.reply_integer(0)
    } else {
        set(call, arguments)
    }
}

pub(super) fn increment(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let amount = integer(arguments[2])?;
    let number =
        Collection::open(call.node, Hash, arguments[0])?.get(arguments[1]).map_or(Some(0), parse_integer);
    let number = number.ok_or(Error::Invalid("hash value is not an integer"))?;
    let total = number.checked_add(amount).ok_or(WriteError::Overflow)?;
    insert(call, arguments[0], &[arguments[1], itoa::Buffer::new().format(total).as_bytes()])?;
    call.reply_integer(total)
}

pub(super) fn increment_by_float(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let amount = decimal::parse(arguments[2]).ok_or(decimal::NOT_A_FLOAT)?;
    let number =
        decimal::parse(Collection::open(call.node, Hash, arguments[0])?.get(arguments[1]).unwrap_or(b"0"));
    let total = decimal::add(number.ok_or(Error::Invalid("hash value is not a float"))?, amount)?;
    insert(call, arguments[0], &[arguments[1], total.as_bytes()])?;
    call.reply.optional_string(Some(total.as_bytes()))
}

/// Sets fields from alternating names and values, and returns how many are new.
fn insert(call: &mut Call<'_>, key: &[u8], words: Arguments<'_>) -> Result<usize, Error> {
    let (updates, []) = words.as_chunks::<2>() else { return Err(Error::Arity(call.name)) };
    call.edit(Hash, key).set(updates)
}
