//! The commands that load and run scripts. Like those of Redis, scripts are in Lua 5.1.

mod interpreter;
mod limits;
mod values;

use self::interpreter::{CommandRunner, Script, check_syntax};
use super::{
    call::{Arguments, Call, Outcome, integer},
    error::Error,
};

pub(super) fn eval(call: &mut Call<'_>, arguments: Arguments<'_>, run_command: CommandRunner) -> Outcome {
    let source = arguments[0];
    let (keys, arguments) = split_keys(arguments)?;
    call.server.scripts.borrow_mut().insert(source);
    Script { source, keys, arguments, run_command }.run(call)
}

pub(super) fn eval_by_digest(
    call: &mut Call<'_>,
    arguments: Arguments<'_>,
    run_command: CommandRunner,
) -> Outcome {
    let source = call.server.scripts.borrow().get(arguments[0]).ok_or(Error::NoScript)?;
    let (keys, arguments) = split_keys(arguments)?;
    Script { source: &source, keys, arguments, run_command }.run(call)
}

pub(super) fn manage(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let mut scripts = call.server.scripts.borrow_mut();
    match (arguments[0].to_ascii_lowercase().as_slice(), &arguments[1..]) {
        (b"load", [source]) => {
            check_syntax(source)?;
            call.reply.string(scripts.insert(source).as_bytes());
        }
        (b"exists", digests @ [_, ..]) => {
            call.reply.array(digests.len());
            digests.iter().for_each(|digest| call.reply.integer(u8::from(scripts.get(digest).is_some())));
        }
        (b"flush", [] | [_]) => {
            *scripts = Default::default();
            call.reply.status("OK");
        }
        _ => return Err(Error::Invalid("unknown subcommand; use LOAD, EXISTS or FLUSH")),
    }
    Ok(())
}

/// Splits the arguments of `EVAL` into the script's keys and its other arguments.
pub(super) fn split_keys(arguments: Arguments<'_>) -> Result<(Arguments<'_>, Arguments<'_>), Error> {
    let count = usize::try_from(integer(arguments[1])?)
        .map_err(|_| Error::Invalid("Number of keys can't be negative"))?;
    arguments[2..]
        .split_at_checked(count)
        .ok_or(Error::Invalid("Number of keys can't be greater than number of args"))
}
