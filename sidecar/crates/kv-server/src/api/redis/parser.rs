//! Parses commands in place. A command is a flat array of strings, so this needs none of the recursion and
//! allocation of a general RESP codec, and can reject a length before its data arrives.

use super::error::Error;

pub(super) const MAX_COMMAND_BYTES: usize = 4 << 20;
pub(super) const MAX_ARGUMENTS: usize = 1 << 18;
const MAX_INLINE_BYTES: usize = 4096;
const MAX_LENGTH_DIGITS: usize = 19;

pub(super) enum Parsed {
    /// The command has this length.
    Complete(usize),
    /// Parsing again is pointless until the input has this length.
    Needs(usize),
}

/// Replaces `words` with the name and arguments of the first command in `input`.
pub(super) fn parse<'a>(input: &'a [u8], words: &mut Vec<&'a [u8]>) -> Result<Parsed, Error> {
    words.clear();
    if input.first() != Some(&b'*') {
        return parse_inline(input, words);
    }
    let mut offset = 0;
    let Some(count) = parse_length(input, &mut offset, MAX_ARGUMENTS)? else { return needs(input.len() + 1) };
    for _ in 0..count {
        if input.get(offset).is_some_and(|byte| *byte != b'$') {
            return Err(Error::Protocol("expected '$'; send an array of bulk strings"));
        }
        let Some(length) = parse_length(input, &mut offset, MAX_COMMAND_BYTES)? else {
            return needs(input.len() + 1);
        };
        let end = offset + length + 2;
        let Some(line) = input.get(offset..end) else { return needs(end) };
        let word = line
            .strip_suffix(b"\r\n")
            .ok_or(Error::Protocol("a bulk string does not have its declared length"))?;
        words.push(word);
        offset = end;
    }
    Ok(Parsed::Complete(offset))
}

fn needs(length: usize) -> Result<Parsed, Error> {
    if length > MAX_COMMAND_BYTES { Err(Error::TooLarge) } else { Ok(Parsed::Needs(length)) }
}

/// Parses a line such as `$5`, and moves `offset` past it.
pub(super) fn parse_length(input: &[u8], offset: &mut usize, max: usize) -> Result<Option<usize>, Error> {
    let mut rest = input.get(*offset + 1..).unwrap_or_default();
    let mut length = 0;
    for digit_count in 0..=MAX_LENGTH_DIGITS {
        match rest {
            _ if length > max => return Err(Error::TooLarge),
            [digit @ b'0'..=b'9', tail @ ..] => {
                length = length * 10 + usize::from(digit - b'0');
                rest = tail;
            }
            [b'\r', b'\n', ..] if digit_count > 0 => {
                *offset += digit_count + 3;
                return Ok(Some(length));
            }
            [] | [b'\r'] => return Ok(None),
            _ => break,
        }
    }
    Err(Error::Protocol("invalid length"))
}

/// Parses a line of words, as health checks send it.
fn parse_inline<'a>(input: &'a [u8], words: &mut Vec<&'a [u8]>) -> Result<Parsed, Error> {
    let end = memchr::memchr(b'\n', input);
    let line = &input[..end.unwrap_or(input.len())];
    let is_plain = |byte: &u8| !matches!(byte, 0..=8 | 14..=31 | b'"' | b'\'');
    if line.len() > MAX_INLINE_BYTES || !line.iter().all(is_plain) {
        return Err(Error::Protocol(
            "expected RESP or a short line without quotes; use a Redis client, without TLS",
        ));
    }
    let Some(end) = end else { return needs(input.len() + 1) };
    words.extend(line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()));
    // A web page or a forged request could otherwise pass commands in its headers or body.
    if words.last().is_some_and(|word| word.starts_with(b"HTTP/")) {
        return Err(Error::Protocol("this port is for Redis clients; send HTTP requests to kv.port"));
    }
    Ok(Parsed::Complete(end + 1))
}
