//! The commands that read, change and combine sets.

use std::collections::HashSet;

use super::{
    call::{Arguments, Call, Outcome, integer},
    collection::{Collection, Field, Kind::Set},
    error::Error,
};
use crate::api::words;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Combination {
    Union,
    Intersection,
    Difference,
}

pub(super) fn add(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let added = insert(call, arguments[0], &arguments[1..])?;
    call.reply_integer(added)
}

pub(super) fn contains_each(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let set = Collection::open(call.node, Set, arguments[0])?;
    call.reply.array(arguments.len() - 1);
    arguments[1..].iter().for_each(|name| call.reply.integer(u8::from(set.get(name).is_some())));
    Ok(())
}

pub(super) fn move_member(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let (source, target, name) = (arguments[0], arguments[1], &arguments[2..]);
    if !call.exists(source) {
        return call.reply_integer(0);
    }
    Collection::open(call.node, Set, target)?;
    let is_member = Collection::open(call.node, Set, source)?.get(name[0]).is_some();
    if is_member && source != target {
        insert(call, target, name)?;
        call.edit(Set, source).remove(name)?;
    }
    call.reply_integer(u8::from(is_member))
}

pub(super) fn pop(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let count = arguments.get(1).map(|count| positive_count(count)).transpose()?;
    let names = Collection::open(call.node, Set, arguments[0])?.sample(count.unwrap_or(1));
    let names: Vec<Vec<u8>> = names.into_iter().map(Vec::from).collect();
    // The reply can fail, and must not lose members then.
    if count.is_some() {
        call.reply.set(names.len());
        call.reply.strings(&names)?;
    } else {
        call.reply.optional_string(names.first().map(Vec::as_slice))?;
    }
    call.edit(Set, arguments[0]).remove(&names).map(drop)
}

/// A negative count lets members repeat.
pub(super) fn pick(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let count = arguments.get(1).map(|count| integer(count)).transpose()?;
    let wanted = count.map_or(1, |count| count.unsigned_abs() as usize);
    let names = Collection::open(call.node, Set, arguments[0])?.sample(wanted);
    match count {
        None => call.reply.optional_string(names.first().copied()),
        Some(..0) if !names.is_empty() => {
            call.reply.array(wanted);
            (0..wanted).try_for_each(|_| call.reply.optional_string(fastrand::choice(&names).copied()))
        }
        Some(_) => {
            call.reply.array(names.len());
            call.reply.strings(&names)
        }
    }
}

pub(super) fn list(call: &mut Call<'_>, keys: Arguments<'_>, combination: Combination) -> Outcome {
    let sets = keys.iter().map(|key| Collection::open(call.node, Set, key));
    let names = combine(sets.collect::<Result<_, _>>()?, combination, &|| call.server.keep_alive.pulse());
    call.reply.set(names.len());
    call.reply.strings(&names)
}

pub(super) fn store(call: &mut Call<'_>, keys: Arguments<'_>, combination: Combination) -> Outcome {
    let sets = keys[1..].iter().map(|key| Collection::open(call.node, Set, key));
    let names = combine(sets.collect::<Result<_, _>>()?, combination, &|| call.server.keep_alive.pulse());
    let (count, fields) = (names.len(), words::encode(names.into_iter().flat_map(|name| [name, b""])));
    call.edit(Set, keys[0]).replace(fields, None)?;
    call.reply_integer(count)
}

pub(super) fn positive_count(argument: &[u8]) -> Result<usize, Error> {
    let count = integer(argument).ok().and_then(|count| count.try_into().ok());
    count.ok_or(Error::Invalid("value is out of range, must be positive"))
}

/// Writes only the members that are new, so that adding the others cancels no transaction.
fn insert(call: &mut Call<'_>, key: &[u8], names: Arguments<'_>) -> Result<usize, Error> {
    let set = Collection::open(call.node, Set, key)?;
    let new = names.iter().filter(|name| set.get(name).is_none());
    let fields: Vec<Field<'_>> = new.map(|name| [*name, b""]).collect();
    call.edit(Set, key).set(&fields)
}

fn combine<'a>(mut sets: Vec<Collection<'a>>, combination: Combination, pulse: &dyn Fn()) -> Vec<&'a [u8]> {
    if combination == Combination::Intersection {
        sets.sort_by_cached_key(|set| set.len());
    }
    let mut names: Vec<_> = sets[0].fields().map(|[name, _]| name).collect();
    let mut seen = HashSet::new();
    for set in &sets[1..] {
        pulse();
        if combination == Combination::Union {
            seen.extend(names[seen.len()..].iter().copied());
            names.extend(set.fields().map(|[name, _]| name).filter(|name| seen.insert(*name)));
        } else {
            names.retain(|name| set.get(name).is_some() == (combination == Combination::Intersection));
        }
    }
    names
}
