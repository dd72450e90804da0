//! Converts between replies and Lua values, by the rules of Redis.

use gossip::parse_integer;
use mlua::{Lua, Value};

use crate::api::redis::{error::Error, reply::Replies};

const MAX_DEPTH: usize = 32;

/// Removes one RESP2 reply from `input`, which the store has written itself.
pub(super) fn read_reply(lua: &Lua, input: &mut &[u8]) -> mlua::Result<Value> {
    let length = memchr::memchr(b'\n', input).map_or(0, |end| end + 1);
    let line = input.split_off(..length).unwrap_or_default().trim_ascii_end();
    let Some((kind, text)) = line.split_first() else { return Ok(Value::Nil) };
    Ok(match (kind, parse_integer(text).unwrap_or_default()) {
        (b'+', _) => Value::Table(lua.create_table_from([("ok", lua.create_string(text)?)])?),
        (b'-', _) => Value::Table(lua.create_table_from([("err", lua.create_string(text)?)])?),
        (b':', number) => Value::Number(number as f64),
        (b'$', length @ 0..) => {
            let bytes = input.split_off(..length as usize + 2).unwrap_or_default();
            Value::String(lua.create_string(bytes.strip_suffix(b"\r\n").unwrap_or_default())?)
        }
        (b'*', count) => {
            let table = lua.create_table()?;
            (0..count).try_for_each(|_| table.raw_push(read_reply(lua, input)?))?;
            Value::Table(table)
        }
        _ => Value::Boolean(false),
    })
}

pub(super) fn write_reply(reply: &mut Replies, value: &Value, depth: usize) -> Result<(), Error> {
    reply.check_size()?;
    match value {
        Value::Boolean(true) => reply.integer(1),
        Value::Integer(number) => reply.integer(*number),
        Value::Number(number) => reply.integer(*number as i64),
        Value::String(text) => reply.string(&text.as_bytes()),
        Value::Table(_) if depth == MAX_DEPTH => {
            return Err(Error::Invalid("the script's result is nested too deeply"));
        }
        Value::Table(table) => match (text_field(value, "err"), text_field(value, "ok")) {
            (Some(error), _) => reply.error(&Error::FromScript(error)),
            (_, Some(status)) => reply.status(&status),
            _ => {
                let items = || table.sequence_values::<Value>().map_while(Result::ok);
                reply.array(items().count());
                items().try_for_each(|item| write_reply(reply, &item, depth + 1))?;
            }
        },
        _ => reply.null(),
    }
    Ok(())
}

pub(super) fn text_field(value: &Value, name: &str) -> Option<String> {
    let field: Value = value.as_table()?.raw_get(name).ok()?;
    Some(single_line(&field.as_string()?.to_string_lossy()))
}

/// A line break would let a script forge further replies.
pub(super) fn single_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

/// Converts an argument of `redis.call`.
pub(super) fn to_word(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(number.to_string().into()),
        _ => None,
    }
}
