//! The header fields of a message head, with their original order and bytes, and the rules for hop-by-hop
//! fields.

use std::ops::Range;

use http2::HeaderId;

use super::{
    MAX_CONNECTION_OPTIONS,
    proxy_header::{ProxyHeader, ProxyHeaderSet},
    summary::{HeaderSummary, TransferEncoding},
    write_header_line,
};

pub(super) const CONNECTION_UPGRADE_LINE: &[u8] = b"Connection: Upgrade\r\n";

/// The raw bytes of a head and the position of each field. Reused between messages to avoid allocations.
#[derive(Debug, Default)]
pub struct HeaderFields {
    raw: Vec<u8>,
    fields: Vec<FieldEntry>,
    /// The [`ProxyHeader`]s that are present, so that lookups of absent ones need no scan.
    present_proxy_headers: ProxyHeaderSet,
    /// The field names that `Connection` lists, excluding its keywords. At most [`MAX_CONNECTION_OPTIONS`].
    connection_options: Vec<Range<u32>>,
    /// Whether `Connection` lists any field name, even one that it is not allowed to remove.
    pub(super) has_connection_options: bool,
    /// End of the last field's line.
    end_offset: u32,
    /// Whether the lines deviate from the grammar and must be reserialized instead of copied.
    needs_reserialization: bool,
}

/// How strictly a head is parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ParseMode {
    /// Rejects any deviation from the grammar.
    Strict,
    /// Tolerates the syntax errors of legacy servers that other HTTP clients also accept in responses.
    Lenient,
}

#[derive(Debug, Clone, Copy)]
struct FieldEntry {
    start: u32,
    name_end: u32,
    value_start: u32,
    value_end: u32,
    id: HeaderId,
    kind: ProxyHeader,
    /// Whether intermediaries must keep this field out of their HPACK tables (RFC 7541, 7.1.3).
    never_indexed: bool,
}

impl HeaderFields {
    /// Copies `head`, indexes its headers and returns their summary. `headers` must point into `head`.
    ///
    /// In strict mode, returns `None` if a line ends in a bare line feed, because parsers disagree on whether
    /// that ends a line.
    pub(super) fn load(
        &mut self,
        head: &[u8],
        headers: &[httparse::Header<'_>],
        mode: ParseMode,
    ) -> Option<HeaderSummary> {
        self.clear();
        self.raw.extend_from_slice(head);
        self.end_offset = to_offset(head.len().saturating_sub(2));
        // The head must be reserialized if a line ends in a bare line feed. A line ending can only occur
        // before a field or the final empty line, so only those positions are checked.
        let mut needs_rewrite = !head.ends_with(b"\r\n\r\n");
        let base = head.as_ptr() as usize;
        self.fields.extend(headers.iter().map(|header| {
            let start = header.name.as_ptr() as usize - base;
            let name_end = start + header.name.len();
            needs_rewrite |= !head[..start].ends_with(b"\r\n") || head.get(name_end) != Some(&b':');
            let value_start = (header.value.as_ptr() as usize).saturating_sub(base);
            let name = HeaderId::from_name(header.name.as_bytes());
            FieldEntry {
                start: to_offset(start),
                name_end: to_offset(name_end),
                value_start: to_offset(value_start),
                value_end: to_offset(value_start + header.value.len()),
                id: name,
                kind: name.into(),
                never_indexed: false,
            }
        }));
        self.needs_reserialization = needs_rewrite;
        if needs_rewrite && mode == ParseMode::Strict {
            return None;
        }
        let mut summary = HeaderSummary::default();
        for index in 0..self.fields.len() {
            self.update_summary(self.fields[index], &mut summary);
        }
        Some(summary)
    }

    /// Resets the fields for the next head.
    pub(super) fn clear(&mut self) {
        self.needs_reserialization = false;
        self.raw.clear();
        self.fields.clear();
        self.present_proxy_headers = ProxyHeaderSet::default();
        self.connection_options.clear();
        self.has_connection_options = false;
        self.end_offset = 0;
    }

    /// Appends bytes that are not a field, such as the method or path, and returns their range. Must be
    /// called before adding fields.
    pub(super) fn push_raw(&mut self, part: &[u8]) -> Range<usize> {
        let start = self.raw.len();
        self.raw.extend_from_slice(part);
        self.end_offset = to_offset(self.raw.len());
        start..self.raw.len()
    }

    /// Appends a field, which must already be valid for HTTP/1.1.
    pub(super) fn push_field(&mut self, field: http2::HeaderField<'_>, summary: &mut HeaderSummary) {
        let http2::HeaderField { id: header_id, name, value, never_indexed } = field;
        let value = value.trim_ascii();
        let start = to_offset(self.raw.len());
        write_header_line(&mut self.raw, name, value);
        self.end_offset = to_offset(self.raw.len());
        let name_end = start + to_offset(name.len());
        let field = FieldEntry {
            start,
            name_end,
            value_start: name_end + 2,
            value_end: self.end_offset - 2,
            id: header_id,
            kind: header_id.into(),
            never_indexed,
        };
        self.fields.push(field);
        self.update_summary(field, summary);
    }

    /// Overwrites bytes that are not a field, and returns their new range.
    pub(super) fn overwrite_raw(&mut self, start: usize, part: &[u8]) -> Range<usize> {
        let range = start..start + part.len();
        self.raw[range.clone()].copy_from_slice(part);
        range
    }

    pub(super) fn count(&self) -> usize {
        self.fields.len()
    }

    fn update_summary(&mut self, field: FieldEntry, summary: &mut HeaderSummary) {
        if field.kind == ProxyHeader::Other {
            return;
        }
        self.present_proxy_headers.insert(field.kind);
        let value = &self.raw[field.value_start as usize..field.value_end as usize];
        match field.kind {
            ProxyHeader::Host => summary.host_count += 1,
            ProxyHeader::ContentLength => summary.content_length = summary.content_length.merge(value),
            ProxyHeader::TransferEncoding => {
                let chunked = value.eq_ignore_ascii_case(b"chunked");
                summary.transfer_encoding = match summary.transfer_encoding {
                    TransferEncoding::None if chunked => TransferEncoding::Chunked,
                    _ => TransferEncoding::Other,
                };
            }
            ProxyHeader::Connection => {
                for token in value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
                    match token {
                        b"" => {}
                        // Fast path for the usual spelling.
                        b"keep-alive" => summary.has_keep_alive_token = true,
                        token if token.eq_ignore_ascii_case(b"close") => summary.has_close_token = true,
                        token if token.eq_ignore_ascii_case(b"keep-alive") => {
                            summary.has_keep_alive_token = true
                        }
                        token if token.eq_ignore_ascii_case(b"upgrade") => summary.has_upgrade_token = true,
                        // `TE` is always hop-by-hop.
                        token if token.eq_ignore_ascii_case(b"te") => {}
                        token if is_protected_field(token) => self.has_connection_options = true,
                        _ if self.connection_options.len() == MAX_CONNECTION_OPTIONS => {
                            summary.too_many_connection_options = true
                        }
                        token => {
                            self.has_connection_options = true;
                            let start = to_offset(token.as_ptr() as usize - self.raw.as_ptr() as usize);
                            self.connection_options.push(start..start + to_offset(token.len()));
                        }
                    }
                }
            }
            ProxyHeader::Credentials => summary.uses_connection_auth |= is_connection_auth_scheme(value),
            ProxyHeader::Challenge => {
                summary.uses_connection_auth |=
                    value.split(|byte| *byte == b',').any(is_connection_auth_scheme);
            }
            ProxyHeader::PersistentAuth => summary.uses_connection_auth = true,
            ProxyHeader::Other
            | ProxyHeader::Te
            | ProxyHeader::Upgrade
            | ProxyHeader::Expect
            | ProxyHeader::Signature
            | ProxyHeader::HopByHop => {}
        }
    }

    /// Returns the raw bytes of the head.
    pub fn as_bytes(&self) -> &[u8] {
        &self.raw
    }

    /// Returns the first value of the field `name`.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.get_all(name).next()
    }

    /// Returns `true` if any field name has this length. Callers use it to cheaply rule out a rare header
    /// before comparing names.
    pub fn has_name_of_length(&self, length: usize) -> bool {
        self.fields.iter().any(|field| (field.name_end - field.start) as usize == length)
    }

    /// Returns all values of the field `name`.
    pub fn get_all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        self.fields
            .iter()
            .filter(move |field| self.name(field).eq_ignore_ascii_case(name.as_bytes()))
            .map(|field| self.value(field))
    }

    /// Returns the `ETag` if it is a strong validator.
    pub fn strong_etag(&self) -> Option<&[u8]> {
        self.get("etag").filter(|etag| etag.len() > 2 && etag.starts_with(b"\"") && etag.ends_with(b"\""))
    }

    /// Returns the name and value of each end-to-end field, in order.
    pub fn end_to_end(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let is_end_to_end =
            |field: &&FieldEntry| !field.kind.is_hop_by_hop() && !self.is_listed_in_connection(field);
        self.fields.iter().filter(is_end_to_end).map(|field| (self.name(field), self.value(field)))
    }

    /// Returns the name and value of every field.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn iter(&self) -> impl Iterator<Item = (String, &[u8])> {
        let name = |field| String::from_utf8_lossy(self.name(field)).into_owned();
        self.fields.iter().map(move |field| (name(field), self.value(field)))
    }

    pub(super) fn values_by_kind(&self, kind: ProxyHeader) -> impl Iterator<Item = &[u8]> {
        let fields = if self.present_proxy_headers.contains(kind) { self.fields.as_slice() } else { &[] };
        fields.iter().filter(move |field| field.kind == kind).map(|field| self.value(field))
    }

    /// Returns `true` if the comma-separated field `kind` contains `member`.
    pub(super) fn contains_token(&self, kind: ProxyHeader, member: &str) -> bool {
        self.present_proxy_headers.contains(kind)
            && self
                .values_by_kind(kind)
                .flat_map(|value| value.split(|byte| *byte == b','))
                .any(|token| token.trim_ascii().eq_ignore_ascii_case(member.as_bytes()))
    }

    /// Returns the names of the connection-specific fields that HTTP/2 forbids.
    pub(super) fn http1_only_names(&self) -> impl Iterator<Item = &[u8]> {
        let fields = self.fields.iter().filter(move |field| match field.kind {
            ProxyHeader::Connection
            | ProxyHeader::Upgrade
            | ProxyHeader::HopByHop
            | ProxyHeader::TransferEncoding => true,
            ProxyHeader::Te => !self.value(field).eq_ignore_ascii_case(b"trailers"),
            _ => false,
        });
        fields.map(move |field| self.name(field))
    }

    /// Calls `add` with each field that [`Self::write_end_to_end`] would write.
    pub(super) fn for_each_end_to_end<'a>(
        &'a self,
        omit: impl Fn(ProxyHeader, &[u8]) -> bool,
        keep: impl Fn(ProxyHeader, &[u8]) -> bool,
        mut add: impl FnMut(http2::HeaderField<'a>),
    ) {
        for field in &self.fields {
            if !self.should_omit(field, &omit, &keep) {
                let name = self.name(field);
                let value = self.value(field);
                add(http2::HeaderField { id: field.id, name, value, never_indexed: field.never_indexed });
            }
        }
    }

    fn should_omit(
        &self,
        field: &FieldEntry,
        omit: &impl Fn(ProxyHeader, &[u8]) -> bool,
        keep: &impl Fn(ProxyHeader, &[u8]) -> bool,
    ) -> bool {
        let kind = field.kind;
        let name = self.name(field);
        let is_hop_by_hop = kind.is_hop_by_hop()
            || !self.connection_options.is_empty() && self.is_listed_in_connection(field);
        is_hop_by_hop && !keep(kind, name) || omit(kind, name)
    }

    /// Writes the end-to-end fields, plus any hop-by-hop field for which `keep` returns `true`. Skips fields
    /// for which `omit` returns `true`.
    pub(super) fn write_end_to_end(
        &self,
        out: &mut Vec<u8>,
        omit: impl Fn(ProxyHeader, &[u8]) -> bool,
        keep: impl Fn(ProxyHeader, &[u8]) -> bool,
    ) {
        let omit = |field: &FieldEntry| self.should_omit(field, &omit, &keep);
        if self.needs_reserialization {
            return self.write_normalized(out, omit);
        }
        let mut run_start = self.fields.first().map_or(self.end_offset, |first| first.start);
        for (index, field) in self.fields.iter().enumerate() {
            if omit(field) {
                out.extend_from_slice(&self.raw[run_start as usize..field.start as usize]);
                run_start = self.fields.get(index + 1).map_or(self.end_offset, |next| next.start);
            }
        }
        out.extend_from_slice(&self.raw[run_start as usize..self.end_offset as usize]);
    }

    /// Writes each field in canonical form instead of copying its original line.
    fn write_normalized(&self, out: &mut Vec<u8>, omit: impl Fn(&FieldEntry) -> bool) {
        for field in self.fields.iter().filter(|field| !omit(field)) {
            write_header_line(out, self.name(field), self.value(field));
        }
    }

    fn is_listed_in_connection(&self, field: &FieldEntry) -> bool {
        self.connection_options
            .iter()
            .map(|option| &self.raw[option.start as usize..option.end as usize])
            .any(|option| option.eq_ignore_ascii_case(self.name(field)))
    }

    fn name(&self, field: &FieldEntry) -> &[u8] {
        self.raw.get(field.start as usize..field.name_end as usize).unwrap_or_default()
    }

    fn value(&self, field: &FieldEntry) -> &[u8] {
        &self.raw[field.value_start as usize..field.value_end as usize]
    }

    /// Writes the `Connection` and `Upgrade` headers of a protocol upgrade.
    pub(super) fn write_upgrade(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(CONNECTION_UPGRADE_LINE);
        self.write_upgrade_protocols(out);
    }

    pub(super) fn write_upgrade_protocols(&self, out: &mut Vec<u8>) {
        for protocol in self.values_by_kind(ProxyHeader::Upgrade) {
            write_header_line(out, "Upgrade", protocol);
        }
    }
}

/// Returns `true` if the credentials or challenge use a scheme that authenticates the connection rather than
/// the request (RFC 4559, 6).
fn is_connection_auth_scheme(text: &[u8]) -> bool {
    let text = text.trim_ascii_start();
    ["ntlm", "negotiate"].iter().any(|scheme| {
        text.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme.as_bytes()))
            && text.get(scheme.len()).is_none_or(u8::is_ascii_whitespace)
    })
}

/// Returns `true` for fields that are forwarded even if `Connection` lists them. Removing them would change
/// the meaning of the message or hide the client from the backend.
fn is_protected_field(token: &[u8]) -> bool {
    const NAMES: [&str; 11] = [
        "host",
        "content-length",
        "transfer-encoding",
        "authorization",
        "expect",
        "traceparent",
        "tracestate",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-proto",
        "x-real-ip",
    ];
    NAMES.iter().any(|name| token.eq_ignore_ascii_case(name.as_bytes()))
}

/// Converts an index to `u32`. The size limit on message heads guarantees that it fits.
fn to_offset(index: usize) -> u32 {
    index as u32
}
