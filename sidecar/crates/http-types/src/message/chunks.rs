//! A byte-by-byte parser for the chunked transfer coding. Each chunk is `size [; extension] CRLF data CRLF`.
//! The last one has size 0 and is followed by the trailers.
//!
//! The parser buffers nothing: callers forward either the raw bytes or only the data. Any deviation from the
//! grammar is an error, because the next hop might disagree about where the body ends. To support legacy
//! servers, spaces after a size and bare line feeds are [repaired](ChunkDefect) in responses.

use super::trailers::{self, MAX_TRAILERS_BYTES};

/// Maximum length of a chunk size line, including extensions. Extensions are unused in practice, so a long
/// one indicates an attack.
const MAX_SIZE_LINE_LEN: u32 = 256;

/// An incremental parser for a chunked body.
#[derive(Debug, Clone, Default, getset::CopyGetters)]
pub struct ChunkParser {
    state: ChunkState,
    /// Whether to repair a [`ChunkDefect`] instead of rejecting it.
    lenient: bool,
    /// The chunk size parsed so far or, within chunk data, the number of bytes remaining.
    size: u64,
    /// The body length so far, including all of the current chunk.
    #[getset(get_copy = "pub")]
    declared_len: u64,
    /// Bytes consumed of the current size line, or of the whole trailer section.
    size_line_or_trailers_len: u32,
    /// Lowercase prefix of the current trailer's name.
    trailer_name: [u8; 18],
    trailer_name_len: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum ChunkState {
    /// Expects the first digit of a chunk size.
    #[default]
    Start,
    Size,
    /// Whitespace after a chunk size.
    Padding,
    Extension,
    SizeLf,
    Data,
    DataCr,
    DataLf,
    /// Expects a trailer or the final empty line.
    Trailer,
    TrailerName,
    TrailerValue,
    TrailerLf,
    FinalLf,
    /// Parsing has failed and cannot resume, because body data could be mistaken for the next message.
    Failed,
}

/// The kind and length of a run of bytes at the start of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkSegment {
    /// Body data.
    Data(usize),
    /// Chunk framing or trailers.
    Framing(usize),
    /// Framing that ends the body.
    End(usize),
}

/// A deviation from the chunked grammar that lenient parsing can repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkDefect {
    /// The next byte is a stray space or tab.
    StrayWhitespace,
    /// The next byte is a line feed without a preceding carriage return.
    BareLineFeed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    #[error("the body has malformed chunks")]
    Malformed,
    #[error("a chunk extension or the trailers of the body are too large")]
    TooLarge,
    #[error("a chunk does not match its signature")]
    WrongSignature,
}

impl ChunkParser {
    /// Creates a parser for a response body, which tolerates each [`ChunkDefect`].
    pub fn lenient() -> Self {
        Self { lenient: true, ..Self::default() }
    }

    /// Returns the defect, if any, that must be repaired before consuming `next`.
    pub fn framing_defect_at(&self, next_byte: Option<&u8>) -> Option<ChunkDefect> {
        if !self.lenient {
            return None;
        }
        match (self.state, next_byte?) {
            (ChunkState::Size | ChunkState::Padding, b' ' | b'\t') => Some(ChunkDefect::StrayWhitespace),
            (
                ChunkState::Size
                | ChunkState::Padding
                | ChunkState::Extension
                | ChunkState::DataCr
                | ChunkState::Trailer
                | ChunkState::TrailerValue,
                b'\n',
            ) => Some(ChunkDefect::BareLineFeed),
            _ => None,
        }
    }

    /// Advances past a defect after the caller has dropped the whitespace or inserted the carriage return.
    pub fn repair(&mut self, defect: ChunkDefect) -> Result<(), ChunkError> {
        let next = match defect {
            ChunkDefect::StrayWhitespace => {
                self.count_metadata_byte(MAX_SIZE_LINE_LEN).map(|()| ChunkState::Padding)
            }
            ChunkDefect::BareLineFeed => self.next_state(b'\r'),
        };
        self.set_state(next)
    }

    /// Returns the number of data bytes left in the current chunk, or 0 if framing comes next.
    pub fn data_remaining(&self) -> u64 {
        if self.state == ChunkState::Data { self.size } else { 0 }
    }

    /// Returns `true` once the last chunk has been read.
    pub fn is_in_trailers(&self) -> bool {
        matches!(
            self.state,
            ChunkState::Trailer
                | ChunkState::TrailerName
                | ChunkState::TrailerValue
                | ChunkState::TrailerLf
                | ChunkState::FinalLf
        )
    }

    /// Returns `true` if a chunk size line comes next.
    pub fn is_at_chunk_boundary(&self) -> bool {
        self.state == ChunkState::Start
    }

    /// Consumes the longest segment of one kind from the start of `bytes`, stopping at a
    /// [defect](Self::framing_defect_at). `bytes` must not be empty or start with a defect.
    pub fn parse_segment(&mut self, bytes: &[u8]) -> Result<ChunkSegment, ChunkError> {
        if self.state == ChunkState::Data {
            let length = usize::try_from(self.size).unwrap_or(usize::MAX).min(bytes.len());
            self.size -= length as u64;
            if self.size == 0 {
                self.state = ChunkState::DataCr;
            }
            return Ok(ChunkSegment::Data(length));
        }
        for (index, byte) in bytes.iter().enumerate() {
            if self.framing_defect_at(Some(byte)).is_some() {
                return Ok(ChunkSegment::Framing(index));
            }
            let previous = self.state;
            let next = self.next_state(*byte);
            self.set_state(next)?;
            match self.state {
                ChunkState::Data => return Ok(ChunkSegment::Framing(index + 1)),
                ChunkState::Trailer if previous == ChunkState::SizeLf => {
                    return Ok(ChunkSegment::Framing(index + 1));
                }
                ChunkState::FinalLf if *byte == b'\n' => return Ok(ChunkSegment::End(index + 1)),
                _ => {}
            }
        }
        Ok(ChunkSegment::Framing(bytes.len()))
    }

    /// Consumes the prefix of `bytes` that belongs to this body, including framing. Returns its length and
    /// whether the body is complete.
    pub fn scan(&mut self, bytes: &[u8]) -> Result<(usize, bool), ChunkError> {
        let mut length = 0;
        while length < bytes.len() && self.framing_defect_at(bytes.get(length)).is_none() {
            match self.parse_segment(&bytes[length..])? {
                ChunkSegment::Data(len) | ChunkSegment::Framing(len) => length += len,
                ChunkSegment::End(len) => return Ok((length + len, true)),
            }
        }
        Ok((length, false))
    }

    fn set_state(&mut self, next: Result<ChunkState, ChunkError>) -> Result<(), ChunkError> {
        self.state = next.unwrap_or(ChunkState::Failed);
        next.map(drop)
    }

    fn next_state(&mut self, byte: u8) -> Result<ChunkState, ChunkError> {
        match (self.state, byte) {
            (ChunkState::Start, _) if byte.is_ascii_hexdigit() => {
                (self.size, self.size_line_or_trailers_len) = (u64::from(hex_value(byte)), 1);
                Ok(ChunkState::Size)
            }
            (ChunkState::Size, _) if byte.is_ascii_hexdigit() => {
                self.count_metadata_byte(MAX_SIZE_LINE_LEN)?;
                (self.size >> 58 == 0 && self.size_line_or_trailers_len <= 16)
                    .ok_or(ChunkError::Malformed)?;
                self.size = self.size << 4 | u64::from(hex_value(byte));
                Ok(ChunkState::Size)
            }
            (ChunkState::Size | ChunkState::Padding, b';') => Ok(ChunkState::Extension),
            (ChunkState::Extension, b'\t' | b' '..=b'~' | 0x80..) => {
                self.count_metadata_byte(MAX_SIZE_LINE_LEN)?;
                Ok(ChunkState::Extension)
            }
            (ChunkState::Size | ChunkState::Padding | ChunkState::Extension, b'\r') => Ok(ChunkState::SizeLf),
            (ChunkState::SizeLf, b'\n') if self.size == 0 => {
                self.size_line_or_trailers_len = 0;
                Ok(ChunkState::Trailer)
            }
            (ChunkState::SizeLf, b'\n') => {
                self.declared_len = self.declared_len.saturating_add(self.size);
                Ok(ChunkState::Data)
            }
            (ChunkState::DataCr, b'\r') => Ok(ChunkState::DataLf),
            (ChunkState::DataLf, b'\n') => Ok(ChunkState::Start),
            (ChunkState::Trailer, b'\r') => Ok(ChunkState::FinalLf),
            (ChunkState::Trailer, _) if is_token_char(byte) => {
                self.trailer_name_len = 0;
                self.push_trailer_name(byte)
            }
            (ChunkState::TrailerName, b':') if !self.is_forbidden_trailer() => Ok(ChunkState::TrailerValue),
            (ChunkState::TrailerName, _) if is_token_char(byte) => self.push_trailer_name(byte),
            (ChunkState::TrailerValue, b'\r') => Ok(ChunkState::TrailerLf),
            (ChunkState::TrailerValue, b'\t' | b' '..=b'~' | 0x80..) => {
                self.count_metadata_byte(MAX_TRAILERS_BYTES)?;
                Ok(ChunkState::TrailerValue)
            }
            (ChunkState::TrailerLf, b'\n') => {
                // Count the colon and the CRLF toward the trailer size limit.
                self.size_line_or_trailers_len += 3;
                Ok(ChunkState::Trailer)
            }
            (ChunkState::FinalLf, b'\n') => Ok(ChunkState::FinalLf),
            _ => Err(ChunkError::Malformed),
        }
    }

    fn push_trailer_name(&mut self, byte: u8) -> Result<ChunkState, ChunkError> {
        self.count_metadata_byte(MAX_TRAILERS_BYTES)?;
        if let Some(slot) = self.trailer_name.get_mut(self.trailer_name_len) {
            *slot = byte.to_ascii_lowercase();
        }
        self.trailer_name_len += 1;
        Ok(ChunkState::TrailerName)
    }

    fn is_forbidden_trailer(&self) -> bool {
        let name = self.trailer_name.get(..self.trailer_name_len).unwrap_or_default();
        trailers::is_forbidden_trailer_name(name) || !self.lenient && trailers::is_reserved_for_sidecar(name)
    }

    fn count_metadata_byte(&mut self, limit: u32) -> Result<(), ChunkError> {
        self.size_line_or_trailers_len += 1;
        if self.size_line_or_trailers_len > limit { Err(ChunkError::TooLarge) } else { Ok(()) }
    }
}

fn hex_value(byte: u8) -> u8 {
    match byte {
        b'0'..=b'9' => byte - b'0',
        _ => (byte | 0x20) - b'a' + 10,
    }
}

fn is_token_char(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rejects_ambiguous_chunk_framing() {
        for body in [
            "\r\n",
            "g\r\n",
            "-1\r\n",
            "+1\r\na\r\n0\r\n\r\n",
            "0x1\r\na\r\n",
            " 1\r\na\r\n",
            "1 \r\na\r\n",
            "1\na\r\n",
            "1\r\na\n",
            "1\r\nab\r\n",
            "1;x\ny\r\na\r\n",
            "1;x\ry\r\na\r\n",
            "0\r\nx\r\n\r\n",
            "0\r\n x: 1\r\n\r\n",
            "0\r\nx : 1\r\n\r\n",
            "0\r\nx: 1\n\r\n",
            "0\r\nContent-Length: 1\r\n\r\n",
            "0\r\ntransfer-encoding: chunked\r\n\r\n",
            "0\r\n\n",
            "11111111111111111\r\n",
            "ffffffffffffffff\r\n",
        ] {
            let mut chunks = ChunkParser::default();
            assert_eq!(chunks.scan(body.as_bytes()), Err(ChunkError::Malformed), "{body:?}");
        }
        let oversized = format!("1;{}", "x".repeat(400));
        assert_eq!(ChunkParser::default().scan(oversized.as_bytes()), Err(ChunkError::TooLarge));
    }

    proptest! {
        #[test]
        fn errors_are_final(
            parts in prop::collection::vec(
                prop::sample::select(&["0", "5", "a", "hello", ";", ": ", " ", "\r", "\n", "\r\n", "\x01", "\r\n0\r\n\r\n"][..]),
                1..20,
            ),
            is_response in any::<bool>(),
        ) {
            let mut chunks = if is_response { ChunkParser::lenient() } else { ChunkParser::default() };
            let mut scanned = parts.iter().map(|part| chunks.scan(part.as_bytes()));
            if scanned.any(|read| read.is_err()) {
                prop_assert!(scanned.all(|read| read.is_err()));
            }
        }

        #[test]
        fn finds_body_end_across_any_split(
            data in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..50), 0..8),
            trailers in prop::collection::vec("[a-z]{1,20}", 0..3),
            extension in prop::option::of("[a-z=]{0,9}"),
            next in prop::collection::vec(any::<u8>(), 0..20),
            cuts in prop::collection::vec(1usize..30, 1..60),
        ) {
            let extension = extension.map(|text| format!(";{text}")).unwrap_or_default();
            let mut body = Vec::new();
            for chunk in &data {
                body.extend_from_slice(format!("{:X}{extension}\r\n", chunk.len()).as_bytes());
                body.extend_from_slice(chunk);
                body.extend_from_slice(b"\r\n");
            }
            body.extend_from_slice(b"0\r\n");
            let forbidden = ["content-length", "transfer-encoding", "host", "connection"];
            for name in trailers.iter().filter(|name| !forbidden.contains(&name.as_str())) {
                body.extend_from_slice(format!("{name}: 1\r\n").as_bytes());
            }
            body.extend_from_slice(b"\r\n");
            let length = body.len();
            body.extend_from_slice(&next);

            let mut chunks = ChunkParser::default();
            let mut offset = 0;
            let mut decoded = Vec::new();
            let mut body_end = None;
            let mut cuts = cuts.iter().cycle();
            while offset < body.len() && body_end.is_none() {
                let end = (offset + cuts.next().unwrap()).min(body.len());
                match chunks.parse_segment(&body[offset..end]).unwrap() {
                    ChunkSegment::Data(len) => { decoded.extend_from_slice(&body[offset..offset + len]); offset += len; }
                    ChunkSegment::Framing(len) => offset += len,
                    ChunkSegment::End(len) => { offset += len; body_end = Some(offset); }
                }
            }
            prop_assert_eq!(body_end, Some(length));
            prop_assert_eq!(decoded, data.concat());
            prop_assert_eq!(ChunkParser::default().scan(&body), Ok((length, true)));
        }
    }
}
