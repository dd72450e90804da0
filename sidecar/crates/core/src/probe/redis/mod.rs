//! The Redis health check: sends `AUTH` if there is a password, then `PING`, then `ROLE` if a role is
//! required. Parses only as much RESP as the check needs.

use bytes::{Buf, BufMut, BytesMut};
use crds::config::{RedisCheck, RedisRole};

use super::{
    Password, ProbeError, Result,
    session::{ProbeSession, SessionStep, sanitize_message},
};

/// Maximum length of a reply line. Redis's error messages are shorter.
const MAX_LINE_LEN: usize = 4 << 10;

/// Prefix of the error that Redis returns at its connection limit. The rest of the message varies.
const MAX_CLIENTS_ERROR: &[u8] = b"ERR max number of clients";

/// Why a Redis health check failed. Users see these messages.
#[derive(Debug, thiserror::Error)]
pub enum RedisProbeError {
    #[error("Redis replied to {command}: {reply}")]
    ServerError { command: &'static str, reply: String },
    #[error("Redis has no free connection for the role check; raise maxclients")]
    TooManyConnections,
    #[error("Redis requires a password; configure one for the check")]
    PasswordRequired,
    #[error("Redis rejected the check's user or password; correct them")]
    LoginRejected,
    #[error("Redis has no password configured, but the check sends one; remove it, or set requirepass")]
    UnexpectedPassword,
    #[error("invalid Redis response; correct the port or the check type")]
    InvalidResponse,
}

/// The client state of one Redis health check.
pub(super) struct RedisSession<'a> {
    settings: &'a RedisCheck,
    password: Option<&'a Password>,
    last_command: RedisCommand,
}

/// A command that the check sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RedisCommand {
    Auth,
    Ping,
    Role,
}

/// The first element of a RESP reply.
#[derive(Debug, PartialEq, Eq)]
enum RespReply {
    /// A simple string, or the first bulk string of an array.
    Text(Vec<u8>),
    Error(Vec<u8>),
}

impl ProbeSession for RedisSession<'_> {
    fn opening_message(&mut self) -> Result<BytesMut> {
        let Some(password) = self.password else { return Ok(encode_command(&[b"PING"])) };
        Ok(match &self.settings.user {
            Some(user) => encode_command(&[b"AUTH", user.as_bytes(), &password.0]),
            None => encode_command(&[b"AUTH", &password.0]),
        })
    }

    fn receive(&mut self, received: &mut BytesMut) -> Result<SessionStep> {
        let reply = match self.last_command {
            RedisCommand::Auth | RedisCommand::Ping => parse_simple_reply(received)?,
            RedisCommand::Role => parse_first_element(received)?,
        };
        let Some(reply) = reply else { return Ok(SessionStep::Read) };
        match (self.last_command, reply) {
            // Redis sends the "max number of clients" error as soon as it accepts the connection, so it can
            // appear as the reply to whichever command is first.
            (RedisCommand::Auth | RedisCommand::Ping, RespReply::Error(error))
                if error.starts_with(MAX_CLIENTS_ERROR) =>
            {
                Err(RedisProbeError::TooManyConnections.into())
            }
            (RedisCommand::Auth, RespReply::Text(text)) if text == b"OK" => {
                self.last_command = RedisCommand::Ping;
                Ok(SessionStep::Send(encode_command(&[b"PING"])))
            }
            (RedisCommand::Auth, RespReply::Error(error)) => Err(self.auth_error(&error).into()),
            (RedisCommand::Ping, RespReply::Text(text)) if text == b"PONG" => {
                if self.settings.role.is_none() {
                    return Ok(SessionStep::Healthy);
                }
                self.last_command = RedisCommand::Role;
                Ok(SessionStep::Send(encode_command(&[b"ROLE"])))
            }
            (RedisCommand::Ping, RespReply::Error(error)) if error.starts_with(b"NOAUTH") => {
                Err(RedisProbeError::PasswordRequired.into())
            }
            (RedisCommand::Ping | RedisCommand::Role, RespReply::Error(error)) => {
                Err(self.server_error(&error).into())
            }
            (RedisCommand::Role, RespReply::Text(text)) => self.validate_role(&text),
            (RedisCommand::Auth | RedisCommand::Ping, RespReply::Text(_)) => {
                Err(RedisProbeError::InvalidResponse.into())
            }
        }
    }
}

impl<'a> RedisSession<'a> {
    pub(super) fn new(settings: &'a RedisCheck, password: Option<&'a Password>) -> Self {
        Self {
            settings,
            password,
            last_command: if password.is_some() { RedisCommand::Auth } else { RedisCommand::Ping },
        }
    }

    fn validate_role(&self, role: &[u8]) -> Result<SessionStep> {
        let actual = match role {
            b"master" => Some(RedisRole::Master),
            b"slave" | b"replica" => Some(RedisRole::Replica),
            b"sentinel" => None,
            _ => return Err(RedisProbeError::InvalidResponse.into()),
        };
        match self.settings.role {
            Some(expected) if actual != Some(expected) => Err(ProbeError::wrong_role(
                actual.map_or("a sentinel", describe_role),
                describe_role(expected),
            )),
            _ => Ok(SessionStep::Healthy),
        }
    }

    /// Classifies an error reply to `AUTH`. For an unrecognized error, only its prefix is reported, because
    /// some servers echo the password.
    fn auth_error(&self, error: &[u8]) -> RedisProbeError {
        let has = |text: &[u8]| memchr::memmem::find(error, text).is_some();
        if error.starts_with(b"WRONGPASS") || has(b"invalid password") {
            return RedisProbeError::LoginRejected;
        }
        if has(b"without any password") || has(b"no password is set") {
            return RedisProbeError::UnexpectedPassword;
        }
        let known_prefixes = ["ERR", "NOPERM", "NOAUTH", "DENIED", "LOADING", "BUSY", "MASTERDOWN"];
        let kind = known_prefixes.into_iter().find(|kind| error.starts_with(kind.as_bytes()));
        let reply = kind.map_or("another error".to_owned(), |kind| format!("an error, {kind}"));
        RedisProbeError::ServerError { command: "AUTH", reply }
    }

    fn server_error(&self, error: &[u8]) -> RedisProbeError {
        let command = if self.last_command == RedisCommand::Role { "ROLE" } else { "PING" };
        RedisProbeError::ServerError {
            command,
            reply: sanitize_message(error, self.password.map(|password| &*password.0)),
        }
    }
}

fn describe_role(role: RedisRole) -> &'static str {
    match role {
        RedisRole::Master => "the master",
        RedisRole::Replica => "a replica",
    }
}

/// Encodes a command as a RESP array of bulk strings.
fn encode_command(args: &[&[u8]]) -> BytesMut {
    let mut bytes = BytesMut::new();
    bytes.put_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        bytes.put_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.put_slice(arg);
        bytes.put_slice(b"\r\n");
    }
    bytes
}

/// Consumes a single-line reply, or returns `None` if it is incomplete.
fn parse_simple_reply(received: &mut BytesMut) -> Result<Option<RespReply>, RedisProbeError> {
    match received.first() {
        None => return Ok(None),
        Some(b'+' | b'-') => {}
        Some(_) => return Err(RedisProbeError::InvalidResponse),
    }
    let Some((line, length)) = line_at(received, 0)? else { return Ok(None) };
    let text = line[1..].to_vec();
    let reply = if line[0] == b'+' { RespReply::Text(text) } else { RespReply::Error(text) };
    received.advance(length);
    Ok(Some(reply))
}

/// Parses an error or the first string of an array, ignoring the remaining elements. Returns `None` if more
/// input is needed.
fn parse_first_element(received: &mut BytesMut) -> Result<Option<RespReply>, RedisProbeError> {
    if matches!(received.first(), None | Some(b'-')) {
        return parse_simple_reply(received);
    }
    let Some((count, offset)) = line_at(received, 0)? else { return Ok(None) };
    parse_length(count, b'*').filter(|count| *count > 0).ok_or(RedisProbeError::InvalidResponse)?;
    let Some((length, start)) = line_at(received, offset)? else { return Ok(None) };
    let length = parse_length(length, b'$')
        .filter(|length| *length <= MAX_LINE_LEN)
        .ok_or(RedisProbeError::InvalidResponse)?;
    match received.get(start..start + length + 2) {
        None => Ok(None),
        Some(text) if text.ends_with(b"\r\n") => Ok(Some(RespReply::Text(text[..length].to_vec()))),
        Some(_) => Err(RedisProbeError::InvalidResponse),
    }
}

/// Returns the line at `offset` without its CRLF, and the offset of the next line. Returns `None` if the line
/// is incomplete.
fn line_at(received: &[u8], offset: usize) -> Result<Option<(&[u8], usize)>, RedisProbeError> {
    let rest = &received[offset..];
    match memchr::memmem::find(rest, b"\r\n") {
        Some(end) if end <= MAX_LINE_LEN => Ok(Some((&rest[..end], offset + end + 2))),
        None if rest.len() <= MAX_LINE_LEN => Ok(None),
        _ => Err(RedisProbeError::InvalidResponse),
    }
}

/// Parses the length that follows the type byte `marker`.
fn parse_length(line: &[u8], type_byte: u8) -> Option<usize> {
    let (first, digits) = line.split_first()?;
    let digits = (*first == type_byte && digits.iter().all(u8::is_ascii_digit)).then_some(digits)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;
