//! Limits the work of Lua's pattern matching, which no hook can interrupt. Each match is first rehearsed here, with
//! the steps of `lstrlib.c`. If that ends within the limits, Lua repeats it and produces the result or the error.

#[cfg(test)]
mod tests;

use mlua::{Lua, LuaString, Result};

use super::limits;
use crate::api::redis::error::Error;

const MAX_STEPS: usize = 100_000_000;
const STEPS_PER_CHECK: usize = 4096;
/// Lua recurses for each repetition and parenthesis, without a limit of its own.
const MAX_DEPTH: usize = 200;

const COSTLY_PATTERN: Error = Error::Refused {
    message: "the script was stopped in a match with over 100 million steps or 200 repetitions; simplify its pattern",
    reported_as: "a script with a costly pattern",
};

/// Finds up to `limit` matches from position `start`, which counts from 1. Returns the end of the last one.
pub(super) fn rehearse(
    lua: &Lua,
    (text, pattern, start, mut limit, steps_per_match): (LuaString, LuaString, usize, usize, usize),
) -> Result<Option<usize>> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut matcher = Matcher { lua, text: &text, captures: Vec::new(), steps: 0 };
    let mut at = start - 1;
    // In Lua 5.1, a NUL ends the pattern.
    let (pattern, last_start) = match &pattern[..memchr::memchr(0, &pattern).unwrap_or(pattern.len())] {
        [b'^', rest @ ..] => (rest, at),
        pattern => (pattern, text.len()),
    };
    let mut last_end = None;
    while at <= last_start && limit > 0 {
        let end = matcher.match_at(at, pattern, 0)?;
        if end.is_some() {
            matcher.spend(steps_per_match)?;
            limit -= 1;
            last_end = end;
        }
        at = end.unwrap_or(at).max(at + 1);
    }
    Ok(last_end)
}

/// Replaces Lua's search for plain text, which can take quadratic time.
pub(super) fn find_plain(
    _: &Lua,
    (text, part, start): (LuaString, LuaString, usize),
) -> Result<Option<usize>> {
    Ok(memchr::memmem::find(&text.as_bytes()[start - 1..], &part.as_bytes()).map(|offset| start + offset))
}

/// Treats a malformed item as a mismatch. Lua stops with an error there, and so does less work.
struct Matcher<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    /// The start of each capture, and its end once it is closed.
    captures: Vec<(usize, Option<usize>)>,
    steps: usize,
}

impl Matcher<'_> {
    /// Returns the end of the match that starts at `at`.
    fn match_at(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Result<Option<usize>> {
        self.spend(if depth > MAX_DEPTH { MAX_STEPS } else { 1 })?;
        loop {
            let text = &self.text[at..];
            let (length, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok(text.is_empty().then_some(at)),
                [b'(', rest @ ..] => {
                    // A back reference never matches the capture of a position.
                    self.captures.push((if rest.starts_with(b")") { usize::MAX } else { at }, None));
                    let end = self.match_at(at, rest, depth + 1);
                    self.captures.pop();
                    return end;
                }
                [b')', rest @ ..] => {
                    let Some(open) = self.captures.iter().rposition(|(_, end)| end.is_none()) else {
                        return Ok(None);
                    };
                    self.captures[open].1 = Some(at);
                    let end = self.match_at(at, rest, depth + 1);
                    self.captures[open].1 = None;
                    return end;
                }
                [b'%', b'b', open, close, rest @ ..] => (self.match_balanced(text, *open, *close)?, rest),
                [b'%', b'f', rest @ ..] => {
                    let (set, rest) = split_class(rest);
                    self.spend(set.len())?;
                    let is_in_set = |byte: Option<&u8>| contains(set, *byte.unwrap_or(&0));
                    ((!is_in_set(self.text[..at].last()) && is_in_set(text.first())).then_some(0), rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    let capture = self.captures.get(usize::from(digit.wrapping_sub(b'1')));
                    let captured = capture.and_then(|(start, end)| self.text.get(*start..(*end)?));
                    self.spend(1 + captured.map_or(0, <[u8]>::len) / 16)?;
                    (captured.filter(|captured| text.starts_with(captured)).map(<[u8]>::len), rest)
                }
                _ => match split_class(pattern) {
                    (class, [kind @ (b'*' | b'+' | b'-' | b'?'), rest @ ..]) => {
                        return self.match_repetition(at, class, *kind, rest, depth + 1);
                    }
                    (class, rest) => (self.accepts(class, at)?.then_some(1), rest),
                },
            };
            let Some(length) = length else { return Ok(None) };
            at += length;
            pattern = rest;
        }
    }

    fn match_repetition(
        &mut self,
        start: usize,
        class: &[u8],
        kind: u8,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        self.spend(class.len())?;
        let mut at = start;
        loop {
            if kind == b'-'
                && let Some(end) = self.match_at(at, rest, depth)?
            {
                return Ok(Some(end));
            } else if kind == b'?' && at > start || !self.accepts(class, at)? {
                break;
            }
            at += 1;
        }
        let mut greedy_starts = (start + usize::from(kind == b'+')..=at).rev().take_while(|_| kind != b'-');
        greedy_starts.find_map(|at| self.match_at(at, rest, depth).transpose()).transpose()
    }

    fn match_balanced(&mut self, text: &[u8], open: u8, close: u8) -> Result<Option<usize>> {
        let Some(inside) = text.strip_prefix(&[open]) else { return Ok(None) };
        let mut level = 1;
        let end = inside.iter().position(|byte| {
            level += if *byte == close { -1 } else { i32::from(*byte == open) };
            level == 0
        });
        self.spend(1 + end.unwrap_or(inside.len()))?;
        Ok(end.map(|end| end + 2))
    }

    fn accepts(&mut self, class: &[u8], at: usize) -> Result<bool> {
        self.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| contains(class, *byte)))
    }

    fn spend(&mut self, steps: usize) -> Result<()> {
        self.steps += steps;
        if self.steps >= MAX_STEPS {
            return Err(limits::stop(self.lua, COSTLY_PATTERN));
        }
        if self.steps % STEPS_PER_CHECK < steps { limits::check(self.lua) } else { Ok(()) }
    }
}

/// Splits a pattern after its first character, escape or set.
fn split_class(pattern: &[u8]) -> (&[u8], &[u8]) {
    let mut last =
        usize::from(matches!(pattern, [b'%' | b'[', ..])) + usize::from(pattern.starts_with(b"[^"));
    while pattern.starts_with(b"[") && last < pattern.len() {
        last += if pattern[last] == b'%' { 2 } else { 1 };
        if pattern.get(last) == Some(&b']') {
            break;
        }
    }
    pattern.split_at(pattern.len().min(last + 1))
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => is_in_named_class(*name, byte),
        [b'[', b'^', members @ .., b']'] => !is_in_set(members, byte),
        [b'[', members @ .., b']'] => is_in_set(members, byte),
        _ => class == [byte],
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        members = match members {
            [] => return false,
            // After a range such as `a-%`, Lua takes the closing bracket for the escaped character.
            [b'%'] => return byte == b']',
            [b'%', name, rest @ ..] if !is_in_named_class(*name, byte) => rest,
            [b'%', ..] => return true,
            [low, b'-', high, rest @ ..] if !(*low..=*high).contains(&byte) => rest,
            [_, b'-', _, ..] => return true,
            [member, rest @ ..] if *member != byte => rest,
            _ => return true,
        };
    }
}

fn is_in_named_class(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member == name.is_ascii_lowercase()
}
