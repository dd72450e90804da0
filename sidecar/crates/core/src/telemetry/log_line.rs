//! Formats an access log line field by field. Does not allocate once the buffer has grown.
//!
//! Both formats have the same fields in the same order. A missing value is `null` in JSON and `-` in text.

use std::{fmt::Display, io::Write as _, time::Duration};

use crds::config::AccessLogFormat;
use terminal_output::EscapingWriter;

/// An access log line under construction. Call [`finish`](AccessLogLine::finish) to terminate it.
pub struct AccessLogLine<'a> {
    out: &'a mut Vec<u8>,
    is_json: bool,
    is_first_field: bool,
}

/// Writes a quoted value in several parts, escaping each one.
pub struct QuotedValueWriter<'a>(&'a mut Vec<u8>);

impl<'a> AccessLogLine<'a> {
    /// Starts a line at the end of `out`.
    pub fn new(out: &'a mut Vec<u8>, format: AccessLogFormat) -> Self {
        Self { out, is_json: format == AccessLogFormat::Json, is_first_field: true }
    }

    fn write_key(&mut self, name: &str) {
        match (self.is_json, std::mem::replace(&mut self.is_first_field, false)) {
            (true, true) => self.out.extend_from_slice(b"{\""),
            (true, false) => self.out.extend_from_slice(b",\""),
            (false, true) => {}
            (false, false) => self.out.push(b' '),
        }
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(if self.is_json { b"\":" } else { b"=" });
    }

    pub fn finish(self) {
        self.out.extend_from_slice(if self.is_json { b"}\n" } else { b"\n" });
    }

    fn write_null(&mut self) {
        self.out.extend_from_slice(if self.is_json { b"null" } else { b"-" });
    }

    /// Writes a value that the sidecar generated itself and that needs no escaping.
    pub fn write_unescaped(&mut self, name: &str, value: Option<&[u8]>) {
        self.write_key(name);
        let Some(value) = value else { return self.write_null() };
        let quote = self.is_json.then_some(b'"');
        self.out.extend(quote);
        self.out.extend_from_slice(value);
        self.out.extend(quote);
    }

    /// Writes an untrusted string, quoting and escaping it as needed.
    pub fn write_text(&mut self, name: &str, value: Option<&[u8]>) {
        self.write_key(name);
        let Some(value) = value else { return self.write_null() };
        if !self.is_json && is_safe_unquoted(value) {
            return self.out.extend_from_slice(value);
        }
        self.out.push(b'"');
        write_escaped(self.out, value);
        self.out.push(b'"');
    }

    /// Writes an untrusted string that `write` supplies in parts. The value is always quoted.
    pub fn write_text_with(&mut self, name: &str, write: Option<impl FnOnce(&mut QuotedValueWriter<'_>)>) {
        self.write_key(name);
        let Some(write) = write else { return self.write_null() };
        self.out.push(b'"');
        write(&mut QuotedValueWriter(self.out));
        self.out.push(b'"');
    }

    /// Writes a value with its `Display` implementation. The output must not need escaping.
    pub fn write_display(&mut self, name: &str, value: Option<&impl Display>) {
        self.write_key(name);
        let Some(value) = value else { return self.write_null() };
        let quote = if self.is_json { "\"" } else { "" };
        // Writing to a Vec cannot fail.
        let _ = write!(self.out, "{quote}{value}{quote}");
    }

    pub fn write_number(&mut self, name: &str, value: Option<u64>) {
        self.write_key(name);
        match value {
            Some(value) => self.out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes()),
            None => self.write_null(),
        }
    }

    pub fn write_seconds(&mut self, name: &str, value: Option<Duration>) {
        self.write_number(name, value.map(|value| value.as_secs()));
        let Some(value) = value else { return };
        self.out.push(b'.');
        // Zero-pad to six digits by adding a leading 1 and slicing it off.
        let micros = 1_000_000 + value.subsec_micros();
        self.out.extend_from_slice(&itoa::Buffer::new().format(micros).as_bytes()[1..]);
    }
}

impl QuotedValueWriter<'_> {
    pub fn push(&mut self, piece: &[u8]) {
        write_escaped(self.0, piece);
    }
}

/// Returns `true` if `value` contains no delimiters and cannot be mistaken for a missing value.
fn is_safe_unquoted(value: &[u8]) -> bool {
    !value.is_empty()
        && value != b"-"
        && value.iter().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\' | b'='))
}

/// Appends `value` with JSON escaping, without quotes. Invalid UTF-8 becomes the replacement character.
fn write_escaped(out: &mut Vec<u8>, value: &[u8]) {
    if value.iter().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\')) {
        return out.extend_from_slice(value);
    }
    let start = out.len();
    // Serializing a string into a `Vec` cannot fail.
    let _ = serde_json::to_writer(EscapingWriter::new(&mut *out), String::from_utf8_lossy(value).as_ref());
    out.pop();
    out.remove(start);
}
