//! The commands that load and run scripts. Like those of Redis, scripts are in Lua 5.1.

mod interpreter;
mod limits;
mod patterns;
mod values;

use self::interpreter::{CommandRunner, Script, compile};
use super::{
    call::{Arguments, Call, Outcome, integer},
    error::Error,
};

pub(super) fn eval(call: &mut Call<'_>, arguments: Arguments<'_>, run_command: CommandRunner) -> Outcome {
    let source = arguments[0];
    let (keys, arguments) = split_keys(arguments)?;
    let digest = &call.server.scripts.borrow_mut().insert(source);
    Script { source, digest, keys, arguments, run_command }.run(call)
}

pub(super) fn eval_by_digest(
    call: &mut Call<'_>,
    arguments: Arguments<'_>,
    run_command: CommandRunner,
) -> Outcome {
    let source = &call.server.scripts.borrow().get(arguments[0]).ok_or(Error::NoScript)?;
    let digest = &String::from_utf8_lossy(arguments[0]).to_ascii_lowercase();
    let (keys, arguments) = split_keys(arguments)?;
    Script { source, digest, keys, arguments, run_command }.run(call)
}

pub(super) fn manage(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let scripts = &call.server.scripts;
    match (arguments[0].to_ascii_lowercase().as_slice(), &arguments[1..]) {
        (b"load", [source]) => {
            compile(scripts, source)?;
            call.reply.string(scripts.borrow_mut().insert(source).as_bytes());
        }
        (b"exists", digests @ [_, ..]) => {
            call.reply.array(digests.len());
            let scripts = scripts.borrow();
            digests.iter().for_each(|digest| call.reply.integer(u8::from(scripts.get(digest).is_some())));
        }
        (b"flush", [] | [_]) => {
            scripts.take();
            call.reply.status("OK");
        }
        _ => return Err(Error::Invalid("unknown subcommand; use LOAD, EXISTS or FLUSH")),
    }
    Ok(())
}

/// Splits the arguments of `EVAL` into the script's keys and its other arguments.
fn split_keys(arguments: Arguments<'_>) -> Result<(Arguments<'_>, Arguments<'_>), Error> {
    let count = usize::try_from(integer(arguments[1])?)
        .map_err(|_| Error::Invalid("Number of keys can't be negative"))?;
    arguments[2..]
        .split_at_checked(count)
        .ok_or(Error::Invalid("Number of keys can't be greater than number of args"))
}
