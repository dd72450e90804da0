//! Reads past a command that is too large to hold, so that the cached values that it would replace can be invalidated.

use super::{
    commands::Command,
    error::Error,
    parser::{MAX_ARGUMENTS, parse_length},
};

/// The limit of Redis. A longer word ends the connection.
const MAX_WORD_BYTES: usize = 512 << 20;

/// A longer word is no key.
const MAX_KEY_BYTES: usize = 1024;

pub(super) struct Oversized {
    pub(super) command: &'static Command,
    word_count: usize,
    next_word: usize,
    /// What is left of the word that is being skipped.
    skipped_bytes: usize,
}

impl Oversized {
    /// Consumes the header of the command in `input`, whose first `words` have been parsed.
    pub(super) fn begin(input: &mut &[u8], words: &[&[u8]]) -> Option<Self> {
        let command = Command::find_by_name(words.first()?)?;
        let mut offset = 0;
        let word_count = parse_length(input, &mut offset, MAX_ARGUMENTS).ok()??;
        *input = &input[offset..];
        Some(Self { command, word_count, next_word: 0, skipped_bytes: 0 })
    }

    /// Consumes input, and passes on the keys in it. Returns how many bytes are needed to go on, or 0 at the end.
    pub(super) fn skip(&mut self, input: &mut &[u8], mut on_key: impl FnMut(&[u8])) -> Result<usize, Error> {
        loop {
            let skipped = self.skipped_bytes.min(input.len());
            *input = &input[skipped..];
            self.skipped_bytes -= skipped;
            if self.skipped_bytes > 0 || self.next_word == self.word_count {
                return Ok(self.skipped_bytes.min(1));
            }
            let mut start = 0;
            let Some(length) = parse_length(input, &mut start, MAX_WORD_BYTES)? else {
                return Ok(input.len() + 1);
            };
            if self.next_word > 0 && self.command.is_key_at(self.next_word - 1) && length <= MAX_KEY_BYTES {
                let Some(key) = input.get(start..start + length) else { return Ok(start + length) };
                on_key(key);
            }
            self.skipped_bytes = start + length + 2;
            self.next_word += 1;
        }
    }
}
