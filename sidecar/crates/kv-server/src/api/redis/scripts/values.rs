//! Converts between replies and Lua values, by the rules of Redis.

use gossip::parse_integer;
use mlua::{Lua, MultiValue, Table, Value};

use super::limits;
use crate::api::redis::{error::Error, parser::MAX_COMMAND_BYTES, reply::Replies, score};

const MAX_DEPTH: usize = 32;
const TOO_DEEP: Error = Error::Invalid("the script's result is nested too deeply");

/// Converts the arguments of `redis.call`.
pub(super) fn to_words(values: &MultiValue) -> Result<Vec<Vec<u8>>, Error> {
    let mut size = 0;
    let words = values.iter().map(|value| {
        let word = match value {
            Value::String(text) => text.as_bytes().to_vec(),
            _ => number_text(value)
                .ok_or(Error::Invalid("Command arguments must be strings or integers"))?
                .into(),
        };
        size += word.len();
        if size > MAX_COMMAND_BYTES { Err(Error::TooLarge) } else { Ok(word) }
    });
    words.collect()
}

/// Removes one reply from `input`, which the store has written itself.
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
            (1..=count).try_for_each(|index| table.raw_set(index, read_reply(lua, input)?))?;
            Value::Table(table)
        }
        (b'%', count) => {
            let map = lua.create_table()?;
            (0..count).try_for_each(|_| map.raw_set(read_reply(lua, input)?, read_reply(lua, input)?))?;
            Value::Table(lua.create_table_from([("map", map)])?)
        }
        (b'~', count) => {
            let set = lua.create_table()?;
            (0..count).try_for_each(|_| set.raw_set(read_reply(lua, input)?, true))?;
            Value::Table(lua.create_table_from([("set", set)])?)
        }
        (b',', _) => Value::Table(lua.create_table_from([("double", score::parse(text).ok())])?),
        (b'_', _) => Value::Nil,
        _ => Value::Boolean(false),
    })
}

/// Writes what a script has returned.
pub(super) struct ResultWriter<'a> {
    pub(super) lua: &'a Lua,
    pub(super) reply: &'a mut Replies,
    /// Whether the script has chosen RESP3, in which `false` is not null.
    pub(super) has_booleans: bool,
}

impl ResultWriter<'_> {
    pub(super) fn write(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.reply.check_size().map_err(|error| limits::stop(self.lua, error))?;
        match value {
            Value::Boolean(is_true) if self.has_booleans && self.reply.is_resp3 => {
                self.write_line('#', if *is_true { "t" } else { "f" });
            }
            Value::Boolean(is_true) if self.has_booleans || *is_true => {
                self.reply.integer(u8::from(*is_true))
            }
            Value::Integer(number) => self.reply.integer(*number),
            Value::Number(number) => self.reply.integer(*number as i64),
            Value::String(text) => self.reply.string(&text.as_bytes()),
            Value::Table(_) if depth == MAX_DEPTH => return Err(limits::stop(self.lua, TOO_DEEP)),
            Value::Table(table) => self.write_table(table, depth + 1)?,
            _ => self.reply.null(),
        }
        Ok(())
    }

    fn write_table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        limits::check(self.lua)?;
        if let Value::String(error) = table.raw_get("err")? {
            self.reply.error(&Error::FromScript(single_line(&error.as_bytes())));
        } else if let Value::String(status) = table.raw_get("ok")? {
            self.reply.status(&single_line(&status.as_bytes()));
        } else if let Some(number) = number_text(&table.raw_get("double")?) {
            self.write_number(',', &number);
        } else if let Value::String(number) = table.raw_get("big_number")? {
            self.write_number('(', &single_line(&number.as_bytes()));
        } else if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            self.write_verbatim(&format.as_bytes(), &text.as_bytes());
        } else if let Value::Table(map) = table.raw_get("map")? {
            self.reply.map(map.pairs::<Value, Value>().count());
            map.for_each(|key, value| self.write(&key, depth).and_then(|()| self.write(&value, depth)))?;
        } else if let Value::Table(set) = table.raw_get("set")? {
            self.reply.set(set.pairs::<Value, Value>().count());
            set.for_each(|member, _: Value| self.write(&member, depth))?;
        } else {
            self.reply.array(table.sequence_values::<Value>().count());
            table.sequence_values().try_for_each(|item| self.write(&item?, depth))?;
        }
        Ok(())
    }

    fn write_number(&mut self, kind: char, number: &str) {
        if self.reply.is_resp3 { self.write_line(kind, number) } else { self.reply.string(number.as_bytes()) }
    }

    fn write_verbatim(&mut self, format: &[u8], text: &[u8]) {
        if !self.reply.is_resp3 {
            return self.reply.string(text);
        }
        self.write_line('=', &(text.len() + 4).to_string());
        self.reply
            .output
            .bytes
            .extend(format.iter().chain(b"   ").take(3).chain(b":").chain(text).chain(b"\r\n"));
    }

    fn write_line(&mut self, kind: char, text: &str) {
        self.reply.output.bytes.extend(format!("{kind}{text}\r\n").bytes());
    }
}

/// A line break would let a script forge further replies.
pub(super) fn single_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}

fn number_text(value: &Value) -> Option<String> {
    match value {
        Value::Integer(number) => Some(number.to_string()),
        Value::Number(number) => Some(number.to_string().to_ascii_lowercase()),
        _ => None,
    }
}
