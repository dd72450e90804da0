//! Runs one script. Each run has its own Lua state, so scripts share nothing and hold no memory afterward.

use std::{cell::Cell, rc::Rc};

use mlua::{
    Function, HookTriggers, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value, VmState,
    chunk::ChunkMode,
};

use super::{
    limits::{INSTRUCTIONS_PER_CHECK, MAX_MEMORY_BYTES, Timer, is_pattern_affordable},
    values::{read_reply, single_line, text_field, to_word, write_reply},
};
use crate::api::redis::{
    call::{Arguments, Call, Outcome},
    error::Error,
    parser::MAX_COMMAND_BYTES,
    reply::Replies,
    script_cache::digest,
};

const OUT_OF_TIME: Error = Error::Refused {
    message: "the script was stopped after 200 ms, and its earlier writes remain; do less in one script",
    reported_as: "a script that takes too long",
};
const OUT_OF_MEMORY: Error = Error::Refused {
    message: "the script was stopped at 8 MiB of memory, and its earlier writes remain; do less in one script",
    reported_as: "a script that needs too much memory",
};
const COSTLY_PATTERN: Error = Error::Refused {
    message: "matching the script's pattern could take too long; use fewer repetitions or a shorter string",
    reported_as: "a script with a costly pattern",
};
const MISSING_LIBRARY: Error = Error::Refused {
    message: "the store's scripts have no cjson, cmsgpack, struct or bit; use a Redis server for this script",
    reported_as: "a script that needs cjson, cmsgpack, struct or bit",
};

/// Runs the command in the first argument for a script that has declared the keys in the second.
pub(in crate::api::redis) type CommandRunner = fn(&mut Call<'_>, Arguments<'_>, Arguments<'_>) -> Outcome;

pub(super) struct Script<'a> {
    pub(super) source: &'a [u8],
    pub(super) keys: Arguments<'a>,
    pub(super) arguments: Arguments<'a>,
    pub(super) run_command: CommandRunner,
}

pub(super) fn check_syntax(source: &[u8]) -> Outcome {
    new_state().and_then(|lua| compile(&lua, source)).map(drop).map_err(|error| describe(&error))
}

impl Script<'_> {
    pub(super) fn run(&self, call: &mut Call<'_>) -> Outcome {
        let lua = new_state().map_err(|error| describe(&error))?;
        let timer = Rc::new(Timer::start());
        let refusal = Cell::new(None);
        let result = self.evaluate(&lua, call, &timer, &refusal);
        match (result, refusal.take()) {
            _ if timer.has_expired() => Err(OUT_OF_TIME),
            (_, Some(refusal)) => Err(refusal),
            (Ok((true, value)), _) => write_reply(call.reply, &value, 0),
            (Ok((false, Value::Error(error))), _) => Err(describe(&error)),
            (Ok((false, Value::String(text))), _) if text == "not enough memory" => Err(OUT_OF_MEMORY),
            (Ok((false, value)), _) => {
                Err(Error::FromScript(text_field(&value, "err").unwrap_or_else(|| {
                    format!(
                        "ERR {}",
                        single_line(&value.as_string().map(LuaString::to_string_lossy).unwrap_or_default())
                    )
                })))
            }
            (Err(error), _) => Err(describe(&error)),
        }
    }

    /// Returns whether the script succeeded, and its result or error.
    fn evaluate(
        &self,
        lua: &Lua,
        call: &mut Call<'_>,
        timer: &Rc<Timer>,
        refusal: &Cell<Option<Error>>,
    ) -> mlua::Result<(bool, Value)> {
        let refuse = |error| {
            refusal.set(Some(error));
            Err::<(), _>(mlua::Error::runtime("refused"))
        };
        let script = compile(lua, self.source)?;
        lua.scope(|scope| {
            let helpers = (
                scope.create_function_mut(|lua, words: MultiValue| {
                    timer.check()?;
                    read_reply(lua, &mut self.call_store(call, &words).as_slice())
                })?,
                scope.create_function(|_, text: LuaString| Ok(digest(&text.as_bytes())))?,
                scope.create_function(|_, ()| timer.check())?,
                scope.create_function(
                    |_, (length, pattern, extra, is_plain): (usize, LuaString, usize, bool)| {
                        match is_pattern_affordable(length, &pattern.as_bytes(), extra, is_plain) {
                            true => timer.check(),
                            false => refuse(COSTLY_PATTERN),
                        }
                    },
                )?,
                scope.create_function(|_, ()| refuse(MISSING_LIBRARY))?,
            );
            let sandbox = lua.load(include_str!("sandbox.lua")).set_name("@sandbox");
            let (environment, protected_call): (Table, Function) = sandbox.call(helpers)?;
            for (name, words) in [("KEYS", self.keys), ("ARGV", self.arguments)] {
                let table = lua.create_table()?;
                words.iter().try_for_each(|word| table.raw_push(lua.create_string(word)?))?;
                environment.raw_set(name, table)?;
            }
            script.set_environment(environment)?;
            let timer = Rc::clone(timer);
            let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
            lua.set_hook(triggers, move |_, _| timer.check().map(|()| VmState::Continue))?;
            protected_call.call(&script)
        })
    }

    /// Runs a command, and returns its reply in RESP2.
    fn call_store(&self, call: &mut Call<'_>, words: &MultiValue) -> Vec<u8> {
        let mut reply = Replies::default();
        let Call { name, now, server, stats, .. } = *call;
        let outcome = to_words(words).and_then(|words| {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let mut inner =
                Call { name, node: call.node, now, client: call.client, reply: &mut reply, server, stats };
            (self.run_command)(&mut inner, &words, self.keys)
        });
        let bytes =
            outcome.and_then(|()| reply.output.to_vec(call.node, MAX_COMMAND_BYTES).ok_or(OUT_OF_MEMORY));
        bytes.unwrap_or_else(|error| {
            error.record(stats);
            format!("-{error}\r\n").into()
        })
    }
}

fn to_words(values: &MultiValue) -> Result<Vec<Vec<u8>>, Error> {
    let mut size = 0;
    let words = values.iter().map(|value| {
        let word = to_word(value).ok_or(Error::Invalid("Command arguments must be strings or integers"))?;
        size += word.len();
        if size > MAX_COMMAND_BYTES { Err(Error::TooLarge) } else { Ok(word) }
    });
    words.collect()
}

fn new_state() -> mlua::Result<Lua> {
    let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
    lua.set_memory_limit(MAX_MEMORY_BYTES)?;
    Ok(lua)
}

/// Accepts only text, because Lua does not verify bytecode.
fn compile(lua: &Lua, source: &[u8]) -> mlua::Result<Function> {
    lua.load(source).set_name("@user_script").set_mode(ChunkMode::Text).into_function()
}

fn describe(error: &mlua::Error) -> Error {
    match error {
        mlua::Error::MemoryError(_) => OUT_OF_MEMORY,
        mlua::Error::CallbackError { cause, .. } => describe(cause),
        _ => Error::FromScript(format!("ERR {}", single_line(&error.to_string()))),
    }
}
