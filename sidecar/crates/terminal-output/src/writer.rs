//! Escapes a stream of bytes.

use std::io::{self, Write};

use crate::escape::escape_text;

/// Escapes unsafe characters other than line endings and tabs. Bytes that are not UTF-8 are shown as `\xNN`.
#[derive(derive_ctor::ctor)]
pub struct EscapingWriter<W> {
    inner: W,
    /// The start of a character that the next write may complete.
    #[ctor(default)]
    incomplete: Vec<u8>,
}

impl<W: Write> Write for EscapingWriter<W> {
    /// Passes the result on in one call, so that the log lines of different threads do not interleave.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut input = std::mem::take(&mut self.incomplete);
        input.extend_from_slice(bytes);
        let mut output = Vec::with_capacity(input.len());
        let mut invalid: &[u8] = &[];
        for chunk in input.utf8_chunks() {
            output.extend(invalid.escape_ascii());
            output.extend_from_slice(escape_text(chunk.valid()).as_bytes());
            invalid = chunk.invalid();
        }
        self.incomplete = invalid.to_vec();
        self.inner.write_all(&output).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        write!(self.inner, "{}", std::mem::take(&mut self.incomplete).escape_ascii())?;
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_the_same_wherever_writes_are_split() {
        let input = ["é\t日本\n\x1b[2J\r\x7f\u{9b}\u{202e}\u{2066}\\".as_bytes(), b"\x9b!\xe2\x80"].concat();
        for size in 1..=input.len() {
            let mut writer = EscapingWriter::new(Vec::new());
            input.chunks(size).for_each(|chunk| writer.write_all(chunk).unwrap());
            writer.flush().unwrap();
            assert_eq!(
                String::from_utf8(writer.inner).unwrap(),
                concat!("é\t日本\n", r"\u001b[2J\r\u007f\u009b\u202e\u2066\\x9b!\xe2\x80")
            );
        }
    }
}
