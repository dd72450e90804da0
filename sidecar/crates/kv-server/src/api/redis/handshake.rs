//! The commands with which clients set up, check and close a connection.

use gossip::database::DATABASE_COUNT;

use super::{
    call::{Arguments, Call, Outcome, integer},
    error::Error,
};

/// Clients choose their commands by this version, whose options for strings and expiry the store has.
pub(super) const REDIS_VERSION: &str = "7.0.0";

const MAX_CLIENT_NAME_BYTES: usize = 256;

const NO_PASSWORD: Error = Error::Invalid(
    "AUTH called without any password configured; remove the password from the client's settings",
);

pub(super) fn hello(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let is_resp3 = match arguments.first().copied() {
        None => call.reply.is_resp3,
        Some(b"2") => false,
        Some(b"3") => true,
        Some(_) => return Err(Error::ProtocolVersion),
    };
    let mut options = arguments.get(1..).unwrap_or_default();
    while let [option, rest @ ..] = options {
        options = match (option.to_ascii_lowercase().as_slice(), rest) {
            (b"setname", [name, rest @ ..]) => set_name(call, name).map(|()| rest)?,
            (b"auth", [user, _, rest @ ..]) => check_user(user).map(|()| rest)?,
            _ => return Err(Error::Syntax),
        };
    }
    let reply = &mut *call.reply;
    reply.is_resp3 = is_resp3;
    reply.map(7);
    for word in ["server", "redis", "version", REDIS_VERSION, "proto"] {
        reply.string(word.as_bytes());
    }
    reply.integer(if is_resp3 { 3 } else { 2 });
    reply.string(b"id");
    reply.integer(call.client.id);
    for word in ["mode", "standalone", "role", "master", "modules"] {
        reply.string(word.as_bytes());
    }
    reply.array(0);
    Ok(())
}

pub(super) fn authenticate(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let [user, _] = arguments else { return Err(NO_PASSWORD) };
    check_user(user)?;
    call.reply_ok()
}

/// Admits the default user with any password, as Redis does if it has none.
fn check_user(user: &[u8]) -> Outcome {
    if user == b"default" { Ok(()) } else { Err(NO_PASSWORD) }
}

pub(super) fn client(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    match (arguments[0].to_ascii_lowercase().as_slice(), &arguments[1..]) {
        (b"setinfo", [_, _]) => call.reply.status("OK"),
        (b"setname", [name]) => {
            set_name(call, name)?;
            call.reply.status("OK");
        }
        (b"getname", []) if call.client.name.is_empty() => call.reply.null(),
        (b"getname", []) => call.reply.string(&call.client.name),
        (b"id", []) => call.reply.integer(call.client.id),
        (b"setinfo" | b"setname" | b"getname" | b"id", _) => return Err(Error::Arity("client")),
        _ => return Err(Error::UnknownSubcommand("ID, GETNAME, SETNAME or SETINFO")),
    }
    Ok(())
}

fn set_name(call: &mut Call<'_>, name: &[u8]) -> Outcome {
    if name.len() > MAX_CLIENT_NAME_BYTES {
        return Err(Error::Invalid("the client name exceeds 256 bytes; use a shorter one"));
    }
    call.client.name = name.to_vec();
    Ok(())
}

pub(super) fn select(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    integer(arguments[0])?;
    let database = parse_database(arguments[0]);
    // Some clients ignore the error, and would carry on in the wrong database.
    call.client.has_quit = database.is_none();
    call.client.database = database.ok_or(Error::Refused {
        message: "DB index is out of range; use a database from 0 to 15",
        reported_as: "select of a database above 15",
    })?;
    call.reply_ok()
}

pub(super) fn parse_database(argument: &[u8]) -> Option<u8> {
    u8::try_from(integer(argument).ok()?).ok().filter(|number| *number < DATABASE_COUNT)
}

pub(super) fn ping(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    match arguments.first() {
        message if call.client.only_listens(call.reply) => {
            call.reply.array(2);
            call.reply.strings(&[b"pong", message.copied().unwrap_or_default()])?;
        }
        Some(message) => call.reply.string(message),
        None => call.reply.status("PONG"),
    }
    Ok(())
}

pub(super) fn quit(call: &mut Call<'_>, _: Arguments<'_>) -> Outcome {
    call.client.has_quit = true;
    call.reply_ok()
}
