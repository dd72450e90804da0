//! A decoded header block. Fields are stored as HTTP/1.1 header lines, from which either protocol can be
//! written. The buffers are reused across messages to avoid allocation.

use std::ops::Range;

use crate::{
    names::HeaderId,
    syntax::{has_space_or_control, is_token_char, parse_decimal},
};

/// Maximum size of a header list, calculated as in RFC 9113, 6.5.2.
pub(crate) const MAX_HEADER_LIST_BYTES: usize = 64 * 1024;

/// Maximum number of header fields. All `cookie` fields together count as one.
pub const MAX_FIELDS: usize = 1024;

/// Per-field overhead in the size of a header list and of the HPACK dynamic table.
pub(crate) const FIELD_OVERHEAD_BYTES: usize = 32;

/// Limits how many decoded bytes of an oversized header list are discarded before the connection is closed.
/// The effective limit is this value plus twice the size of the encoded block. Only an HPACK bomb, which
/// references large table entries many times, exceeds it.
const MAX_DISCARDED_HEADER_BYTES: usize = 3 * MAX_HEADER_LIST_BYTES;

/// An HPACK decoding error. It is fatal to the connection, because the dynamic table is out of sync
/// afterwards.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    Malformed,
    /// The decoded header list far exceeds the size limit.
    TooLarge,
}

/// Decoded request headers, response headers or trailers.
#[derive(Debug, Default, getset::CopyGetters)]
pub struct DecodedHead {
    /// One HTTP/1.1 header line per field, starting with the pseudo-headers.
    pub(crate) buffer: Vec<u8>,
    fields: Vec<FieldRange>,
    /// The range of each pseudo-header value in `buffer`.
    pseudo_header_ranges: [Range<u32>; 6],
    /// Bitmask of the pseudo-headers that are present.
    present_pseudo_headers: u8,
    /// The sender marked a pseudo-header as never indexed.
    pub(crate) has_never_indexed_pseudo_header: bool,
    /// Index in `fields` of the first `cookie` field, into which all later ones are merged.
    first_cookie_index: Option<usize>,
    /// Cookie values that are not adjacent to the first `cookie` field. [`Self::finish`] merges them into it.
    unmerged_cookie_values: Vec<u8>,
    /// Number of fields decoded so far, counting each `cookie` field separately.
    decoded_field_count: usize,
    /// How many more bytes of excess fields may be discarded.
    remaining_discardable_bytes: usize,
    #[getset(get_copy = "pub(crate)")]
    content_length: Option<u64>,
    /// Whether fields were dropped for exceeding the limits. Such a request should be rejected with
    /// 431.
    #[getset(get_copy = "pub")]
    is_too_large: bool,
    is_malformed: bool,
}

/// A pseudo-header field (RFC 9113, 8.3).
#[derive(Debug, Clone, Copy)]
enum PseudoHeader {
    Method,
    Scheme,
    Authority,
    Path,
    Protocol,
    Status,
}

#[derive(Debug, Clone, Copy)]
struct FieldRange {
    start: u32,
    value_start: u32,
    /// End of the value.
    end: u32,
    id: HeaderId,
    never_indexed: bool,
}

/// Describes a field that the decoder has just appended to the buffer as an HTTP/1.1 header line.
pub(crate) struct DecodedFieldInfo {
    pub(crate) start: usize,
    pub(crate) name_length: usize,
    pub(crate) id: HeaderId,
    pub(crate) never_indexed: bool,
    pub(crate) is_malformed: bool,
}

/// A borrowed header field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeaderField<'a> {
    /// The ID of a well-known name, or [`HeaderId::OTHER`].
    pub id: HeaderId,
    pub name: &'a [u8],
    pub value: &'a [u8],
    /// No hop may store this field in an HPACK table (RFC 7541, 7.1.3).
    pub never_indexed: bool,
}

impl<'a> HeaderField<'a> {
    pub fn new(name: &'a [u8], value: &'a [u8]) -> Self {
        Self { id: HeaderId::from_name(name), name, value, never_indexed: false }
    }
}

impl PseudoHeader {
    fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// Buffer capacity retained between messages. Enough for most header lists.
const RETAINED_BUFFER_CAPACITY: usize = 4 * 1024;

impl DecodedHead {
    /// Clears the headers and frees excess buffer capacity.
    pub fn clear_and_shrink(&mut self) {
        self.clear(0);
        self.buffer.shrink_to(RETAINED_BUFFER_CAPACITY);
        self.unmerged_cookie_values.shrink_to(0);
    }

    /// Resets the state before decoding a header block of `block_size` bytes.
    pub(crate) fn clear(&mut self, block_size: usize) {
        self.buffer.clear();
        self.fields.clear();
        self.unmerged_cookie_values.clear();
        (self.present_pseudo_headers, self.has_never_indexed_pseudo_header) = (0, false);
        (self.decoded_field_count, self.content_length) = (0, None);
        self.remaining_discardable_bytes = MAX_DISCARDED_HEADER_BYTES + 2 * block_size;
        (self.is_too_large, self.is_malformed, self.first_cookie_index) = (false, false, None);
    }

    /// Validates and records the field that the decoder has just appended to the buffer.
    #[inline]
    pub(crate) fn commit_decoded_field(&mut self, line: DecodedFieldInfo) -> Result<(), DecodeError> {
        let DecodedFieldInfo { start, name_length, id, never_indexed, is_malformed } = line;
        self.decoded_field_count += 1;
        // Compute the header list size as in RFC 9113. The buffer already holds four bytes of each field's
        // overhead: the colon, space and CRLF.
        let size = self.buffer.len()
            + self.unmerged_cookie_values.len()
            + self.decoded_field_count * (FIELD_OVERHEAD_BYTES - 4);
        if size > MAX_HEADER_LIST_BYTES || self.fields.len() >= MAX_FIELDS {
            return self.discard_decoded_field(start);
        }
        self.is_malformed |= is_malformed;
        let value = start + name_length + 2;
        if self.buffer[value] == b' ' || self.buffer[self.buffer.len() - 3] == b' ' {
            self.escape_grpc_message_spaces(start, value);
        }
        let end = self.buffer.len() - 2;
        if self.buffer.get(start) == Some(&b':') {
            self.add_pseudo_header(id, start..start + name_length, value..end, never_indexed);
        } else if id.needs_no_special_handling() {
            self.push_field(start, value..end, id, never_indexed);
        } else {
            self.add_field_with_special_handling(start, value..end, id, never_indexed);
        }
        Ok(())
    }

    /// If the last field is `grpc-message`, percent-encodes a leading or trailing space in its value. gRPC
    /// libraries expect such spaces to be preserved, but they would otherwise be trimmed.
    #[cold]
    fn escape_grpc_message_spaces(&mut self, line_start: usize, value_start: usize) {
        let end = self.buffer.len() - 2;
        if &self.buffer[line_start..value_start] != b"grpc-message: " || value_start == end {
            return;
        }
        for index in [end - 1, value_start] {
            if self.buffer[index] == b' ' {
                self.buffer.splice(index..=index, *b"%20");
            }
        }
    }

    /// Records a field that needs special handling: `cookie`, `content-length`, `te` or a forbidden
    /// connection-specific header.
    fn add_field_with_special_handling(
        &mut self,
        start: usize,
        value: Range<usize>,
        id: HeaderId,
        never_indexed: bool,
    ) {
        let text = &self.buffer[value.clone()];
        match id {
            HeaderId::COOKIE => match self.first_cookie_index {
                None => self.first_cookie_index = Some(self.fields.len()),
                Some(first) => return self.add_cookie(first, start, value, never_indexed),
            },
            HeaderId::CONTENT_LENGTH => {
                let length = parse_decimal(text);
                let differs = self.content_length.is_some_and(|previous| Some(previous) != length);
                self.is_malformed |= length.is_none() || differs;
                self.content_length = length;
            }
            HeaderId::TE => self.is_malformed |= !text.eq_ignore_ascii_case(b"trailers"),
            _ => self.is_malformed = true,
        }
        self.push_field(start, value, id, never_indexed);
    }

    /// Merges the `cookie` field that was just decoded into the first `cookie` field. If other fields lie
    /// between the two, the merge is deferred to [`Self::finish`].
    fn add_cookie(
        &mut self,
        first_cookie_index: usize,
        line_start: usize,
        value: Range<usize>,
        never_indexed: bool,
    ) {
        let is_adjacent = first_cookie_index + 1 == self.fields.len();
        let Some(cookie) = self.fields.get_mut(first_cookie_index) else { return };
        cookie.never_indexed |= never_indexed;
        if is_adjacent {
            // The new `cookie` field directly follows the first one in the buffer, so its value can be
            // appended in place.
            let from = cookie.end as usize;
            self.buffer[from..from + 2].copy_from_slice(b"; ");
            self.buffer.copy_within(value.start..value.end + 2, from + 2);
            cookie.end += value.len() as u32 + 2;
            self.buffer.truncate(cookie.end as usize + 2);
        } else {
            self.unmerged_cookie_values.extend_from_slice(b"; ");
            self.unmerged_cookie_values.extend_from_slice(&self.buffer[value]);
            self.buffer.truncate(line_start);
        }
    }

    /// Discards the field at the end of the buffer, because the header list is too large.
    #[cold]
    fn discard_decoded_field(&mut self, start: usize) -> Result<(), DecodeError> {
        self.is_too_large = true;
        let size = self.buffer.len() - start + FIELD_OVERHEAD_BYTES;
        self.buffer.truncate(start);
        self.remaining_discardable_bytes =
            self.remaining_discardable_bytes.checked_sub(size).ok_or(DecodeError::TooLarge)?;
        Ok(())
    }

    fn push_field(&mut self, start: usize, value: Range<usize>, id: HeaderId, never_indexed: bool) {
        // Offsets are far below 4 GiB.
        let (value, end) = (value.start as u32, value.end as u32);
        self.fields.push(FieldRange { start: start as u32, value_start: value, end, id, never_indexed });
    }

    /// Records a pseudo-header. Each may appear only once, and only before the regular headers.
    fn add_pseudo_header(
        &mut self,
        id: HeaderId,
        name: Range<usize>,
        value: Range<usize>,
        never_indexed: bool,
    ) {
        let pseudo = match id {
            HeaderId::METHOD => PseudoHeader::Method,
            HeaderId::SCHEME => PseudoHeader::Scheme,
            HeaderId::AUTHORITY => PseudoHeader::Authority,
            HeaderId::PATH => PseudoHeader::Path,
            HeaderId::STATUS => PseudoHeader::Status,
            _ => match &self.buffer[name] {
                b":method" => PseudoHeader::Method,
                b":scheme" => PseudoHeader::Scheme,
                b":authority" => PseudoHeader::Authority,
                b":path" => PseudoHeader::Path,
                b":status" => PseudoHeader::Status,
                b":protocol" => PseudoHeader::Protocol,
                _ => return self.is_malformed = true,
            },
        };
        if self.has_pseudo_header(pseudo) || !self.fields.is_empty() {
            return self.is_malformed = true;
        }
        self.present_pseudo_headers |= pseudo.bit();
        self.has_never_indexed_pseudo_header |= never_indexed;
        self.pseudo_header_ranges[pseudo as usize] = value.start as u32..value.end as u32;
    }

    /// Merges deferred cookies into the first `cookie` field. Call this after the last field has been added.
    pub(crate) fn finish(&mut self) {
        let Some(first) = self.first_cookie_index.filter(|_| !self.unmerged_cookie_values.is_empty()) else {
            return;
        };
        let end = self.fields[first].end;
        let shift = self.unmerged_cookie_values.len() as u32;
        self.buffer.splice(end as usize..end as usize, self.unmerged_cookie_values.drain(..));
        self.fields[first].end += shift;
        for field in &mut self.fields[first + 1..] {
            (field.start, field.value_start, field.end) =
                (field.start + shift, field.value_start + shift, field.end + shift);
        }
    }

    /// Returns `true` if this is a well-formed request (RFC 9113, 8.3.1). `extended_connect` allows
    /// `:protocol` (RFC 8441).
    pub(crate) fn is_valid_request(&self, extended_connect: bool) -> bool {
        let is_connect = self.method() == b"CONNECT";
        let is_valid_target = match (is_connect, self.has_pseudo_header(PseudoHeader::Protocol)) {
            (true, false) => {
                !self.has_pseudo_header(PseudoHeader::Scheme)
                    && !self.has_pseudo_header(PseudoHeader::Path)
                    && !self.authority().is_empty()
            }
            (false, true) => false,
            (_, has_protocol) => {
                let path = self.path();
                (path.starts_with(b"/") || path == b"*")
                    && !self.scheme().is_empty()
                    && (!has_protocol || extended_connect && !self.authority().is_empty())
            }
        };
        let is_common =
            matches!(self.method(), b"GET" | b"POST") && matches!(self.scheme(), b"http" | b"https");
        !self.is_malformed
            && !self.has_pseudo_header(PseudoHeader::Status)
            && is_valid_target
            && !has_space_or_control(self.path())
            && !has_space_or_control(self.authority())
            && (is_common
                || !self.method().is_empty()
                    && self.method().iter().all(|byte| is_token_char(*byte))
                    && self.scheme().iter().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)))
    }

    /// Returns `true` if this is a well-formed response.
    pub(crate) fn is_valid_response(&self) -> bool {
        // A response must have `:status` and no other pseudo-header. Status 101 (Switching Protocols) is not
        // allowed in HTTP/2.
        !self.is_malformed
            && self.present_pseudo_headers == PseudoHeader::Status.bit()
            && !matches!(self.status(), 0 | 101)
    }

    pub(crate) fn is_valid_trailers(&self) -> bool {
        !self.is_malformed && self.present_pseudo_headers == 0
    }

    fn has_pseudo_header(&self, pseudo: PseudoHeader) -> bool {
        self.present_pseudo_headers & pseudo.bit() != 0
    }

    fn pseudo_value(&self, pseudo: PseudoHeader) -> &[u8] {
        if !self.has_pseudo_header(pseudo) {
            return &[];
        }
        let Range { start, end } = self.pseudo_header_ranges[pseudo as usize];
        &self.buffer[start as usize..end as usize]
    }

    pub fn method(&self) -> &[u8] {
        self.pseudo_value(PseudoHeader::Method)
    }

    pub fn scheme(&self) -> &[u8] {
        self.pseudo_value(PseudoHeader::Scheme)
    }

    /// Returns `:authority`, or an empty slice if it is absent. In that case, check the `host` header.
    pub fn authority(&self) -> &[u8] {
        self.pseudo_value(PseudoHeader::Authority)
    }

    /// Returns the path and query. Empty for a plain CONNECT request.
    pub fn path(&self) -> &[u8] {
        self.pseudo_value(PseudoHeader::Path)
    }

    /// Returns the `:protocol` of an extended CONNECT request, such as `websocket`.
    pub fn protocol(&self) -> &[u8] {
        self.pseudo_value(PseudoHeader::Protocol)
    }

    /// Returns the response status (100 to 999), or 0 if it is missing or invalid.
    pub fn status(&self) -> u16 {
        match self.pseudo_value(PseudoHeader::Status) {
            digits @ [b'1'..=b'9', _, _] => parse_decimal(digits).map_or(0, |status| status as u16),
            _ => 0,
        }
    }

    /// Iterates over the regular headers in the order received.
    pub fn fields(&self) -> impl Iterator<Item = HeaderField<'_>> {
        self.fields.iter().map(|range| HeaderField {
            id: range.id,
            name: &self.buffer[range.start as usize..range.value_start as usize - 2],
            value: self.buffer[range.value_start as usize..range.end as usize].trim_ascii(),
            never_indexed: range.never_indexed,
        })
    }
}
