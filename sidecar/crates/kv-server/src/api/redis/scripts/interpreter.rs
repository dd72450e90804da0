//! Runs scripts. They share one Lua state, in which `sandbox.lua` lets them change nothing that outlasts them.

use std::{
    cell::{Cell, RefCell},
    mem,
};

use mlua::{
    BString, HookTriggers, Lua, LuaOptions, LuaString, MultiValue, ObjectLike, StdLib, Table, Value, VmState,
};

use super::{
    limits::{self, OUT_OF_MEMORY},
    patterns,
    values::{ResultWriter, read_reply, single_line, to_words},
};
use crate::api::redis::{
    call::{Arguments, Call, Outcome},
    error::Error,
    handshake::REDIS_VERSION,
    parser::MAX_COMMAND_BYTES,
    reply::Replies,
    script_cache::{ScriptCache, digest},
};

const INSTRUCTIONS_PER_CHECK: u32 = 100;
/// A state that holds more compiled scripts and garbage than this is replaced.
const MAX_RETAINED_BYTES: usize = 2 << 20;

const MISSING_FEATURE: Error = Error::Refused {
    message: "the store's scripts lack this part of Lua, such as cmsgpack, struct or bit; use a Redis server for it",
    reported_as: "a script that needs a missing part of Lua, such as cmsgpack, struct or bit",
};

/// Runs a script's command, given whether it may write.
pub(in crate::api::redis) type CommandRunner = fn(&mut Call<'_>, Arguments<'_>, bool) -> Outcome;

pub(super) struct Script<'a> {
    pub(super) source: &'a [u8],
    pub(super) digest: &'a str,
    pub(super) keys: Arguments<'a>,
    pub(super) arguments: Arguments<'a>,
    pub(super) run_command: CommandRunner,
}

pub(super) fn compile(cache: &RefCell<ScriptCache>, source: &[u8]) -> Outcome {
    with_interpreter(cache, |_, runner| {
        runner.call_function("compile", (digest(source), BString::from(source)))
    })
}

impl Script<'_> {
    pub(super) fn run(&self, call: &mut Call<'_>) -> Outcome {
        let caller = (call.name, call.client.database);
        let outcome = with_interpreter(&call.server.scripts, |lua, runner| self.evaluate(lua, runner, call));
        (call.name, call.client.database) = caller;
        outcome
    }

    /// Writes the script's result, or returns the text of its error.
    fn evaluate(&self, lua: &Lua, runner: Table, call: &mut Call<'_>) -> mlua::Result<Option<BString>> {
        let to_table =
            |words: Arguments<'_>| lua.create_sequence_from(words.iter().copied().map(BString::from));
        let is_read_only = call.name.ends_with("_ro");
        let mode = Cell::new((false, false));
        let call = RefCell::new(call);
        let call_store = |words: MultiValue| {
            limits::check(lua).map(|()| self.call_store(&mut call.borrow_mut(), &words, mode.get()))
        };
        let (failure, result): (Option<BString>, Value) = lua.scope(|scope| {
            let call = scope.create_function(|lua, words| {
                read_reply(lua, &mut call_store(words)?.map_err(mlua::Error::external)?.as_slice())
            })?;
            let pcall = scope.create_function(|lua, words| {
                let reply = call_store(words)?.unwrap_or_else(|error| format!("-{error}\r\n").into());
                read_reply(lua, &mut reply.as_slice())
            })?;
            let configure = scope.create_function(|_, new_mode| Ok(mode.replace(new_mode)))?;
            let source = lua.create_string(self.source)?;
            let (keys, arguments) = (to_table(self.keys)?, to_table(self.arguments)?);
            runner.call_function(
                "run",
                (self.digest, source, is_read_only, keys, arguments, call, pcall, configure),
            )
        })?;
        if failure.is_none() {
            let (_, has_booleans) = mode.get();
            ResultWriter { lua, reply: call.into_inner().reply, has_booleans }.write(&result, 0)?;
        }
        Ok(failure)
    }

    /// Runs a command, and returns its encoded reply.
    fn call_store(
        &self,
        call: &mut Call<'_>,
        words: &MultiValue,
        (may_write, is_resp3): (bool, bool),
    ) -> Result<Vec<u8>, Error> {
        let client_replies = mem::replace(call.reply, Replies { is_resp3, ..Replies::default() });
        let outcome = to_words(words).and_then(|words| {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            (self.run_command)(call, &words, may_write)
        });
        let reply = mem::replace(call.reply, client_replies);
        outcome
            .and_then(|()| reply.output.to_vec(call.node, MAX_COMMAND_BYTES).ok_or(OUT_OF_MEMORY))
            .inspect_err(|error| error.record(call.stats))
    }
}

/// Calls `work` with the functions of `runner.lua`. It returns the text of an error reply if the script fails.
fn with_interpreter(
    cache: &RefCell<ScriptCache>,
    work: impl FnOnce(&Lua, Table) -> mlua::Result<Option<BString>>,
) -> Outcome {
    let (lua, runner) = cache.borrow_mut().interpreter.take().map_or_else(new_state, Ok).map_err(describe)?;
    let result = limits::start(&lua).and_then(|()| work(&lua, runner.clone()));
    // A script that was stopped can have interrupted the sandbox's own code, so its state is not kept.
    limits::take_reason_for_stop(&lua).map_or(Ok(()), Err)?;
    let failure = result.map_err(describe)?;
    cache.borrow_mut().interpreter = (lua.used_memory() < MAX_RETAINED_BYTES).then_some((lua, runner));
    failure.map_or(Ok(()), |text| Err(Error::FromScript(single_line(&text))))
}

fn new_state() -> mlua::Result<(Lua, Table)> {
    let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
    let native = lua.create_table_from([
        ("catch", lua.create_function(catch)?),
        ("find_plain", lua.create_function(patterns::find_plain)?),
        ("rehearse", lua.create_function(patterns::rehearse)?),
        ("refuse", lua.create_function(|lua, ()| Err::<(), _>(limits::stop(lua, MISSING_FEATURE)))?),
        ("sha1hex", lua.create_function(|_, text: LuaString| Ok(digest(&text.as_bytes())))?),
    ])?;
    let load = |source: &'static str| lua.load(source).set_name("@sandbox");
    let cjson: Table = load(include_str!("cjson.lua")).call(Value::NULL)?;
    let sandbox: MultiValue = load(include_str!("sandbox.lua")).call((&native, cjson, REDIS_VERSION))?;
    let runner = load(include_str!("runner.lua")).call((native, sandbox))?;
    let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
    lua.set_hook(triggers, |lua, _| limits::check(lua).map(|()| VmState::Continue))?;
    Ok((lua, runner))
}

/// Turns an error into the value that a script gets in Redis, or fails if scripts may not catch it.
fn catch(lua: &Lua, failure: Value) -> mlua::Result<Value> {
    limits::check(lua)?;
    match (failure.as_error().map(root_cause), failure.as_string()) {
        (Some(mlua::Error::MemoryError(_)), _) => Err(limits::stop(lua, OUT_OF_MEMORY)),
        (_, Some(text)) if *text == "not enough memory" => Err(limits::stop(lua, OUT_OF_MEMORY)),
        (Some(mlua::Error::ExternalError(reply)), _) => {
            lua.pack(lua.create_table_from([("err", reply.to_string())])?)
        }
        (Some(mlua::Error::RuntimeError(text)), _) => lua.pack(text.as_str()),
        (Some(error), _) => lua.pack(error.to_string()),
        (None, _) => Ok(failure),
    }
}

fn root_cause(error: &mlua::Error) -> &mlua::Error {
    match error {
        mlua::Error::CallbackError { cause, .. } => root_cause(cause),
        _ => error,
    }
}

fn describe(error: mlua::Error) -> Error {
    match root_cause(&error) {
        mlua::Error::MemoryError(_) => OUT_OF_MEMORY,
        cause => Error::FromScript(format!("ERR {}", single_line(cause.to_string().as_bytes()))),
    }
}
