//! Encodes replies in the protocol version that the client has chosen.

use gossip::Node;

use super::{collection::Kind, error::Error};
use crate::api::output::Output;

const MAX_COPIED_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(super) struct Replies {
    pub(super) output: Output,
    pub(super) is_resp3: bool,
    /// Whether the replies go to another store, so that values cannot be sent straight from this one.
    pub(super) copies_values: bool,
}

impl Replies {
    pub(super) fn status(&mut self, text: &str) {
        self.line(b'+', text);
    }

    pub(super) fn error(&mut self, error: &Error) {
        self.line(b'-', &error.to_string());
    }

    pub(super) fn integer(&mut self, number: impl itoa::Integer) {
        self.number(b':', number);
    }

    pub(super) fn null(&mut self) {
        if self.is_resp3 { self.line(b'_', "") } else { self.line(b'$', "-1") }
    }

    pub(super) fn null_array(&mut self) {
        if self.is_resp3 { self.null() } else { self.line(b'*', "-1") }
    }

    pub(super) fn array(&mut self, length: usize) {
        self.number(b'*', length);
    }

    pub(super) fn map(&mut self, length: usize) {
        if self.is_resp3 { self.number(b'%', length) } else { self.array(2 * length) }
    }

    pub(super) fn set(&mut self, length: usize) {
        self.number(if self.is_resp3 { b'~' } else { b'*' }, length);
    }

    /// Starts a message that the client has not asked for.
    pub(super) fn push(&mut self, length: usize) {
        self.number(if self.is_resp3 { b'>' } else { b'*' }, length);
    }

    pub(super) fn double(&mut self, text: &str) {
        if self.is_resp3 { self.line(b',', text) } else { self.string(text.as_bytes()) }
    }

    pub(super) fn strings(&mut self, strings: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        strings.iter().try_for_each(|bytes| self.optional_string(Some(bytes.as_ref())))
    }

    pub(super) fn string(&mut self, bytes: &[u8]) {
        self.number(b'$', bytes.len());
        self.output.bytes.extend_from_slice(bytes);
        self.output.bytes.extend_from_slice(b"\r\n");
    }

    /// Copies a string that cannot be sent straight from the store, or writes null.
    pub(super) fn optional_string(&mut self, bytes: Option<&[u8]>) -> Result<(), Error> {
        self.check_size()?;
        match bytes {
            Some(bytes) => self.string(bytes),
            None => self.null(),
        }
        Ok(())
    }

    /// Fails if a short command has caused too much to be copied.
    pub(super) fn check_size(&self) -> Result<(), Error> {
        let message = "the replies exceed 8 MiB; request less at a time, and read each reply";
        match self.output.bytes.len() {
            ..MAX_COPIED_BYTES => Ok(()),
            _ => Err(Error::Refused { message, reported_as: "an oversized reply" }),
        }
    }

    /// Writes the string in `key`, or null. Returns whether there is one.
    pub(super) fn value(&mut self, node: &Node, key: &[u8]) -> Result<bool, Error> {
        let Some(value) = node.get(key) else {
            self.null();
            return Ok(false);
        };
        Kind::of(value.bytes).is_none().ok_or(Error::WrongType)?;
        if self.copies_values {
            return self.optional_string(Some(value.bytes)).map(|()| true);
        }
        self.number(b'$', value.bytes.len());
        self.output.push_value(node, key, value.bytes);
        self.output.bytes.extend_from_slice(b"\r\n");
        Ok(true)
    }

    fn number(&mut self, kind: u8, number: impl itoa::Integer) {
        self.line(kind, itoa::Buffer::new().format(number));
    }

    fn line(&mut self, kind: u8, text: &str) {
        self.output.bytes.push(kind);
        self.output.bytes.extend_from_slice(text.as_bytes());
        self.output.bytes.extend_from_slice(b"\r\n");
    }
}
