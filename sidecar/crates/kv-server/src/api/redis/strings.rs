//! The commands that read and write values.

use gossip::Node;

use super::{
    call::{Arguments, Call, Outcome, integer},
    collection::Kind,
    collection::is_reserved,
    decimal,
    error::Error,
    expiry::TimeFormat,
};

pub(super) fn get(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.server.record_lookup(call.reply.value(call.node, arguments[0])?);
    Ok(())
}

pub(super) fn get_many(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    call.reply.array(keys.len());
    for key in keys {
        match get(call, &[key]) {
            Err(Error::WrongType) => call.reply.null(),
            other => other?,
        }
    }
    Ok(())
}

pub(super) fn get_and_delete(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    if call.reply.value(call.node, arguments[0])? { call.delete(arguments[0]) } else { Ok(()) }
}

pub(super) fn get_range(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let (start, end) = (integer(arguments[1])?, integer(arguments[2])?);
    let value = get_string(call.node, arguments[0])?.unwrap_or_default();
    let index = |offset: i64| {
        if offset < 0 { value.len().saturating_sub(offset.unsigned_abs() as usize) } else { offset as usize }
    };
    let range = value.get(index(start)..value.len().min(index(end).saturating_add(1)));
    call.reply.optional_string(Some(range.filter(|_| !(end < start && start < 0)).unwrap_or_default()))
}

pub(super) fn length(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.reply_integer(get_string(call.node, arguments[0])?.map_or(0, <[u8]>::len))
}

pub(super) fn append(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let key = arguments[0];
    let value = [get_string(call.node, key)?.unwrap_or_default(), arguments[1]].concat();
    check_string(&value)?;
    call.put(key, &value, call.node.remaining_ttl(call.now, key))?;
    call.reply_integer(value.len())
}

pub(super) fn set(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let key = arguments[0];
    check_string(arguments[1])?;
    let options = SetOptions::parse(&arguments[2..]).ok_or(Error::Syntax)?;
    let ttl = match options.expiry {
        Some((format, time)) => Some(format.parse_positive(call, time)?),
        None if options.keeps_ttl => call.node.remaining_ttl(call.now, key),
        None => None,
    };
    let is_allowed = options.must_exist.is_none_or(|must_exist| call.exists(key) == must_exist);
    match (options.returns_previous, is_allowed) {
        (true, _) => _ = call.reply.value(call.node, key)?,
        (false, true) => call.reply.status("OK"),
        (false, false) => call.reply.null(),
    }
    if is_allowed { call.put(key, arguments[1], ttl) } else { Ok(()) }
}

#[derive(Default)]
struct SetOptions<'a> {
    must_exist: Option<bool>,
    returns_previous: bool,
    keeps_ttl: bool,
    expiry: Option<(TimeFormat, &'a [u8])>,
}

impl<'a> SetOptions<'a> {
    fn parse(mut words: Arguments<'a>) -> Option<Self> {
        let mut options = Self::default();
        while let Some(word) = words.split_off_first() {
            match word.to_ascii_lowercase().as_slice() {
                b"nx" if options.must_exist != Some(true) => options.must_exist = Some(false),
                b"xx" if options.must_exist != Some(false) => options.must_exist = Some(true),
                b"get" => options.returns_previous = true,
                _ if options.expiry.is_some() => return None,
                b"keepttl" => options.keeps_ttl = true,
                _ if options.keeps_ttl => return None,
                _ => options.expiry = Some((TimeFormat::from_option(word)?, words.split_off_first()?)),
            }
        }
        Some(options)
    }
}

pub(super) fn set_many(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let (pairs, []) = arguments.as_chunks() else { return Err(Error::Arity(call.name)) };
    put_all(call, pairs)?;
    call.reply_ok()
}

pub(super) fn set_if_all_absent(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let (pairs, []) = arguments.as_chunks::<2>() else { return Err(Error::Arity(call.name)) };
    if pairs.iter().any(|[key, _]| call.exists(key)) {
        return call.reply_integer(0);
    }
    put_all(call, pairs)?;
    call.reply_integer(1)
}

fn put_all(call: &mut Call<'_>, pairs: &[[&[u8]; 2]]) -> Outcome {
    pairs.iter().try_for_each(|[_, value]| check_string(value))?;
    call.node.put_all(call.now, pairs)?;
    Ok(())
}

pub(super) fn increment<const SIGN: i64>(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let amount = arguments.get(1).map_or(Ok(1), |amount| integer(amount))?;
    let amount = amount.checked_mul(SIGN).ok_or(Error::Invalid("decrement would overflow"))?;
    match call.node.increment(call.now, arguments[0], amount) {
        Ok(total) => call.reply_integer(total),
        Err(_) if get_string(call.node, arguments[0]).is_err() => Err(Error::WrongType),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn increment_by_float(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let key = arguments[0];
    let number = decimal::parse(get_string(call.node, key)?.unwrap_or(b"0"));
    let (number, amount) = number.zip(decimal::parse(arguments[1])).ok_or(decimal::NOT_A_FLOAT)?;
    let total = decimal::add(number, amount)?;
    call.put(key, total.as_bytes(), call.node.remaining_ttl(call.now, key))?;
    call.reply.string(total.as_bytes());
    Ok(())
}

/// Returns the value of a key, or an error if the key holds a collection.
fn get_string<'a>(node: &'a Node, key: &[u8]) -> Result<Option<&'a [u8]>, Error> {
    match node.get(key) {
        Some(value) if Kind::of(value.bytes).is_some() => Err(Error::WrongType),
        value => Ok(value.map(|value| value.bytes)),
    }
}

fn check_string(value: &[u8]) -> Outcome {
    if is_reserved(value) {
        return Err(Error::Invalid(
            "the value ends with the 16 bytes that mark the store's hashes and sets; encode it differently",
        ));
    }
    Ok(())
}
