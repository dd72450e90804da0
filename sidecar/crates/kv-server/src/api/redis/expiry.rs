//! The commands that read and change TTLs.

use std::time::Duration;

use super::{
    call::{Arguments, Call, Outcome, integer},
    error::Error,
};

#[derive(Clone, Copy)]
pub(super) enum TimeFormat {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl TimeFormat {
    pub(super) fn from_option(option: &[u8]) -> Option<Self> {
        match option.to_ascii_lowercase().as_slice() {
            b"ex" => Some(Self::Seconds),
            b"px" => Some(Self::Millis),
            b"exat" => Some(Self::UnixSeconds),
            b"pxat" => Some(Self::UnixMillis),
            _ => None,
        }
    }

    pub(super) fn parse_positive(self, call: &Call<'_>, time: &[u8]) -> Result<Duration, Error> {
        if integer(time)? > 0 { self.parse(call, time) } else { Err(Error::ExpireTime(call.name)) }
    }

    /// Returns the time that is left, which is zero for a time in the past.
    fn parse(self, call: &Call<'_>, time: &[u8]) -> Result<Duration, Error> {
        let now = call.now.wall_millis.cast_signed();
        let (unit, start) = match self {
            Self::Seconds => (1000, now),
            Self::Millis => (1, now),
            Self::UnixSeconds => (1000, 0),
            Self::UnixMillis => (1, 0),
        };
        let deadline = integer(time)?.checked_mul(unit).and_then(|millis| millis.checked_add(start));
        let deadline = deadline.ok_or(Error::ExpireTime(call.name))?;
        Ok(Duration::from_millis(deadline.max(now).abs_diff(now)))
    }
}

pub(super) fn expire(call: &mut Call<'_>, arguments: Arguments<'_>, format: TimeFormat) -> Outcome {
    let key = arguments[0];
    let ttl = format.parse(call, arguments[1])?;
    let current = call.node.remaining_ttl(call.now, key);
    let is_allowed = match arguments[2..].join(&b' ').to_ascii_lowercase().as_slice() {
        b"" => true,
        b"nx" => current.is_none(),
        b"xx" => current.is_some(),
        b"gt" | b"xx gt" | b"gt xx" => current.is_some_and(|current| ttl > current),
        b"lt" => current.is_none_or(|current| ttl < current),
        b"xx lt" | b"lt xx" => current.is_some_and(|current| ttl < current),
        _ => return Err(Error::Invalid("unsupported or incompatible options; use NX, XX, GT or LT")),
    };
    if !is_allowed || !call.exists(key) {
        return call.reply_integer(0);
    }
    call.set_ttl(key, Some(ttl))?;
    call.reply_integer(1)
}

pub(super) fn persist(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    if call.node.remaining_ttl(call.now, arguments[0]).is_none() {
        return call.reply_integer(0);
    }
    call.set_ttl(arguments[0], None)?;
    call.reply_integer(1)
}

pub(super) fn get_and_expire(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let key = arguments[0];
    let current = call.node.remaining_ttl(call.now, key);
    let ttl = match arguments[1..] {
        [] => current,
        [option] if option.eq_ignore_ascii_case(b"persist") => None,
        [option, time] => {
            Some(TimeFormat::from_option(option).ok_or(Error::Syntax)?.parse_positive(call, time)?)
        }
        _ => return Err(Error::Syntax),
    };
    call.reply.value(call.node, key)?;
    if ttl != current && call.exists(key) { call.set_ttl(key, ttl) } else { Ok(()) }
}

pub(super) fn remaining<const UNIT_MILLIS: u128>(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    match call.node.remaining_ttl(call.now, arguments[0]) {
        Some(ttl) => call.reply_integer((ttl.as_millis() + UNIT_MILLIS / 2) / UNIT_MILLIS),
        None if call.exists(arguments[0]) => call.reply_integer(-1),
        None => call.reply_integer(-2),
    }
}
