//! The commands that read and write values.

use super::{
    call::{Arguments, Call, Outcome, integer},
    error::Error,
    expiry::TimeFormat,
};

pub(super) fn get(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    for key in arguments {
        let is_hit = call.reply.value(call.node, key);
        call.server.record_lookup(is_hit);
    }
    Ok(())
}

pub(super) fn get_many(call: &mut Call<'_>, keys: Arguments<'_>) -> Outcome {
    call.reply.array(keys.len());
    get(call, keys)
}

pub(super) fn get_and_delete(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.reply.value(call.node, arguments[0]);
    call.delete(arguments[0])
}

pub(super) fn length(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.reply_integer(call.node.get(arguments[0]).map_or(0, |value| value.bytes.len()))
}

pub(super) fn set(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let key = arguments[0];
    let options = SetOptions::parse(&arguments[2..]).ok_or(Error::Syntax)?;
    let ttl = match options.expiry {
        Some((format, time)) => Some(format.parse_positive(call, time)?),
        None if options.keeps_ttl => call.node.remaining_ttl(call.now, key),
        None => None,
    };
    let is_allowed = options.must_exist.is_none_or(|must_exist| call.exists(key) == must_exist);
    match (options.returns_previous, is_allowed) {
        (true, _) => _ = call.reply.value(call.node, key),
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
    call.node.put_all(call.now, pairs)?;
    pairs.iter().for_each(|[key, _]| call.record_write(key));
    Ok(())
}

pub(super) fn increment<const SIGN: i64>(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let amount = arguments.get(1).map_or(Ok(1), |amount| integer(amount))?;
    let amount = amount.checked_mul(SIGN).ok_or(Error::Invalid("decrement would overflow"))?;
    let total = call.node.increment(call.now, arguments[0], amount)?;
    call.reply_integer(total)
}
