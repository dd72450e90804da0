//! Strict parsing of request heads, their serialization for a backend, and detection of the parts that the
//! client signed.

use std::{borrow::Cow, cell::OnceCell, mem::MaybeUninit, ops::Range, time::Duration};

use http2::HeaderField;
use memchr::{memchr, memchr_iter};
use percent_encoding::percent_decode;

use super::{
    BadRequest, Framing, HEAD_EXTRA_CAPACITY, INITIAL_FIELD_CAPACITY, MAX_FIELDS, MAX_HEAD_BYTES, Version,
    fields::{CONNECTION_UPGRADE_LINE, HeaderFields, ParseMode},
    forwarded::ForwardedHeaderPolicy,
    http10::Http10Connection,
    is_equivalent_header_name, parse_header_lines,
    proxy_header::ProxyHeader,
    summary::{ContentLength, HeaderSummary},
    write_header_line,
};

/// Bytes that are invalid in a host and that some parsers treat as the end of it.
static HOST_DELIMITERS: [bool; 256] = {
    let mut table = [false; 256];
    let mut index = 0;
    while index < table.len() {
        table[index] = matches!(index as u8, b' ' | b'\t' | b',' | b'/' | b'\\' | b'@' | b'?' | b'#');
        index += 1;
    }
    table
};

/// The parameter that lists the signed headers in AWS-style signatures. In a query string its name has a
/// vendor prefix, as in `X-Amz-SignedHeaders`.
const SIGNED_HEADERS_PARAM: &[u8] = b"signedheaders";

/// The authorization scheme of draft-cavage-http-signatures, which lists the signed headers in quotes.
const CAVAGE_SCHEME: &[u8] = b"signature ";

/// The request methods that affect proxy behavior.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Method {
    #[default]
    Get,
    Head,
    Options,
    Connect,
    Other,
}

/// The parts of a request that the client's signature covers. Adding, changing or removing them would
/// invalidate the signature.
#[derive(Debug)]
pub struct SignatureCoverage<'a> {
    request: &'a RequestHead,
    signed_headers_from_authorization: &'a [u8],
    signed_headers_from_query: Cow<'a, [u8]>,
}

impl Method {
    fn from_bytes(name: &[u8]) -> Self {
        match name {
            b"GET" => Self::Get,
            b"HEAD" => Self::Head,
            b"OPTIONS" => Self::Options,
            b"CONNECT" => Self::Connect,
            _ => Self::Other,
        }
    }
}

/// The HTTP/2 pseudo-headers of a request, and whether its headers ended the stream.
#[derive(Debug, Clone, Copy)]
pub struct RequestPseudoHeaders<'a> {
    pub method: &'a [u8],
    pub path: &'a [u8],
    pub authority: Option<&'a [u8]>,
    /// Whether the request has no body.
    pub end_stream: bool,
}

/// A parsed request head. Reused between requests.
#[derive(Debug, Default)]
pub struct RequestHead {
    pub fields: HeaderFields,
    pub method: Method,
    pub framing: Framing,
    /// The client's HTTP version, which determines chunked support and the keep-alive default.
    pub version: Version,
    pub keep_alive: bool,
    /// Whether the client requests a protocol upgrade, such as WebSocket.
    pub requests_upgrade: bool,
    /// Whether the client waits for `100 Continue` before sending the body.
    pub expects_continue: bool,
    /// Whether the request authenticates its connection, as NTLM and Negotiate do.
    pub uses_connection_auth: bool,
    /// Whether this is a native gRPC call, which requires HTTP/2. gRPC-Web does not count.
    pub is_grpc_call: bool,
    /// Whether the request arrived over HTTP/2.
    pub(super) is_http2: bool,
    /// Whether the request has both a `Content-Length` and trailers. HTTP/1.1 needs chunked encoding to
    /// forward it.
    has_length_and_trailers: bool,
    /// Whether the client accepts trailers (`TE: trailers`).
    accepts_trailers: bool,
    method_end: usize,
    /// Position of the path and query in the raw head.
    path: Range<usize>,
    /// The authority of an absolute-form target, as sent to proxies, or HTTP/2's `:authority`. It overrides
    /// the `Host` header.
    authority: Option<Range<usize>>,
    /// The original `:authority` value, if it is not a valid host (for example, a Unix socket path). It is
    /// sent unchanged to HTTP/2 backends only. Everything else uses the percent-encoded copy in `authority`,
    /// which cannot be mistaken for a path.
    raw_authority: Option<Range<usize>>,
    is_host_missing: bool,
    /// Set if the request must reach the application as HTTP/1.0.
    pub(super) http10: Option<Http10Connection>,
    /// Whether the `Connection: close` of an HTTP/1.1 request must reach the application.
    pub forwards_close: bool,
    /// The `:scheme` and `:protocol` of an extended CONNECT request (RFC 8441).
    extended_connect: Option<[Range<usize>; 2]>,
}

/// Changes to apply to a request head when forwarding it, beyond the usual hop-by-hop handling.
#[derive(Debug, Default, Clone, Copy)]
pub struct RequestEdits<'a> {
    /// Replaces the client's host, unless the client signed it.
    pub host: Option<&'a str>,
    /// Lowercase names of headers to omit.
    pub omitted_headers: &'a [&'a str],
    /// Headers that backends must never receive from a client. Matched case-insensitively.
    pub stripped_headers: &'a [String],
    /// Headers that the request's route removes or replaces.
    pub route_edited_headers: &'a [String],
    /// Which of the client's `X-Forwarded-*` and similar headers to pass on.
    pub forwarded_policy: ForwardedHeaderPolicy,
    /// Replaces the client's path and query.
    pub path: Option<&'a [u8]>,
    /// Complete header lines to append.
    pub extra_lines: &'a [u8],
    /// The header lines of a new signature that replaces the client's. If set, headers that the client signed
    /// may be changed.
    pub signature_lines: Option<&'a [u8]>,
}

/// The headers that make up an AWS signature.
const AWS_SIGNATURE_HEADERS: [&str; 4] =
    ["authorization", "x-amz-date", "x-amz-security-token", "x-amz-content-sha256"];

impl RequestEdits<'_> {
    /// Returns `true` if these edits can remove a header.
    fn may_omit_headers(&self) -> bool {
        !(self.omitted_headers.is_empty()
            && self.stripped_headers.is_empty()
            && self.route_edited_headers.is_empty())
            || self.forwarded_policy != ForwardedHeaderPolicy::KeepAll
            || self.signature_lines.is_some()
    }

    fn should_omit(&self, name: &[u8]) -> bool {
        let matches_name = |candidate: &str| is_equivalent_header_name(name, candidate);
        let is_one_of = |names: &[String]| names.iter().any(|candidate| matches_name(candidate));
        self.omitted_headers.iter().any(|candidate| matches_name(candidate))
            || is_one_of(self.stripped_headers)
            || is_one_of(self.route_edited_headers)
            || self.forwarded_policy.should_strip(name)
            || self.signature_lines.is_some()
                && AWS_SIGNATURE_HEADERS.iter().any(|candidate| matches_name(candidate))
    }
}

impl RequestHead {
    /// Parses a head from the start of `bytes`. Returns its length, or `None` if it is incomplete.
    pub fn parse(&mut self, bytes: &[u8]) -> Result<Option<usize>, BadRequest> {
        match self.parse_with_capacity::<INITIAL_FIELD_CAPACITY>(bytes) {
            Err(BadRequest::HeadTooLarge) => self.parse_with_capacity::<MAX_FIELDS>(bytes),
            parsed => parsed,
        }
    }

    fn parse_with_capacity<const FIELDS: usize>(
        &mut self,
        bytes: &[u8],
    ) -> Result<Option<usize>, BadRequest> {
        let mut headers = [const { MaybeUninit::uninit() }; FIELDS];
        let mut request = httparse::Request::new(&mut []);
        let length = match request.parse_with_uninit_headers(bytes, &mut headers) {
            Ok(httparse::Status::Complete(length)) if length <= MAX_HEAD_BYTES => length,
            Ok(httparse::Status::Partial) if bytes.len() < MAX_HEAD_BYTES => return Ok(None),
            Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(BadRequest::HeadTooLarge),
            Err(error) => return Err(BadRequest::Syntax(describe_parse_error(error))),
        };
        let method = request.method.unwrap_or_default();
        let target = request.path.unwrap_or_default();
        self.version = Version::from_minor(request.version);
        self.reset_protocol_state(false);
        // Empty lines before a request are allowed and ignored.
        let start = method.as_ptr() as usize - bytes.as_ptr() as usize;
        let head = &bytes[start..length];
        let summary =
            self.fields.load(head, request.headers, ParseMode::Strict).ok_or(BadRequest::BareLineFeed)?;
        self.method_end = method.len();
        self.method = Method::from_bytes(method.as_bytes());
        let target_start = target.as_ptr() as usize - head.as_ptr() as usize;
        self.parse_target(target_start..target_start + target.len())?;
        self.validate(&summary)?;
        Ok(Some(length))
    }

    /// Builds the head from decoded HTTP/2 headers, which must contain only bytes that are valid in HTTP/1.1.
    /// The method, path and host are available even if this fails. After [`BadRequest::ConnectUnsupported`], the
    /// request can still be forwarded over HTTP/2.
    pub fn load_decoded<'a>(
        &mut self,
        pseudo_headers: RequestPseudoHeaders<'a>,
        fields: impl Iterator<Item = HeaderField<'a>>,
    ) -> Result<(), BadRequest> {
        let mut summary = HeaderSummary::default();
        self.version = Version::Http11;
        self.reset_protocol_state(true);
        self.fields.clear();
        self.method = Method::from_bytes(pseudo_headers.method);
        self.method_end = self.fields.push_raw(pseudo_headers.method).end;
        self.path = self.fields.push_raw(pseudo_headers.path);
        self.authority = pseudo_headers.authority.map(|authority| self.fields.push_raw(authority));
        if let Some(authority) = pseudo_headers.authority.filter(|authority| !is_valid_host(authority)) {
            self.raw_authority = self.authority.replace(self.fields.push_raw(&encode_host(authority)));
        }
        (self.framing, self.keep_alive, self.is_host_missing) = (Framing::None, true, false);
        for field in fields {
            if self.fields.count() == MAX_FIELDS || self.fields.as_bytes().len() > MAX_HEAD_BYTES {
                return Err(BadRequest::HeadTooLarge);
            }
            self.fields.push_field(field, &mut summary);
        }
        if self.method == Method::Connect {
            self.framing = if pseudo_headers.end_stream { Framing::None } else { Framing::Chunked };
            (self.requests_upgrade, self.expects_continue) = (false, false);
            (self.accepts_trailers, self.uses_connection_auth) = (false, false);
            return Err(BadRequest::ConnectUnsupported);
        }
        // `:path` must be a path or `*`, because an absolute URL could name a different host. It must also be
        // valid UTF-8 to be forwarded as an HTTP/1.1 target.
        let is_path = pseudo_headers.path.starts_with(b"/") || pseudo_headers.path == b"*";
        (is_path && std::str::from_utf8(pseudo_headers.path).is_ok()).ok_or(BadRequest::InvalidTarget)?;
        match (pseudo_headers.authority, self.fields.values_by_kind(ProxyHeader::Host).next()) {
            (Some(authority), Some(host)) if !authority.eq_ignore_ascii_case(host) => {
                self.authority = None;
                return Err(BadRequest::InvalidHost);
            }
            // `:authority` and `Host` match. Use `Host`, because a signature covers its exact bytes.
            (_, Some(_)) => self.authority = None,
            (Some(_), None) => summary.host_count = 1,
            (None, None) => {}
        }
        match (pseudo_headers.end_stream, summary.content_length) {
            // Some HTTP/1.1 servers reject a POST, PUT or PATCH without a `Content-Length`, even if it has no
            // body.
            (true, ContentLength::None) if matches!(pseudo_headers.method, b"POST" | b"PUT" | b"PATCH") => {
                self.fields.push_field(HeaderField::new(b"Content-Length", b"0"), &mut summary);
            }
            (true, ContentLength::None | ContentLength::Single(0))
            | (false, ContentLength::Single(_) | ContentLength::Repeated(_) | ContentLength::Invalid) => {}
            (true, _) => return Err(BadRequest::InvalidContentLength),
            (false, ContentLength::None) => {
                self.fields.push_field(HeaderField::new(b"Transfer-Encoding", b"chunked"), &mut summary);
            }
        }
        self.validate(&summary)?;
        if self.raw_authority().is_some_and(|authority| !self.is_grpc_call && !authority.starts_with(b"/")) {
            return Err(BadRequest::InvalidHost);
        }
        self.has_length_and_trailers = !pseudo_headers.end_stream
            && self.framing != Framing::Chunked
            && self.fields.get("trailer").is_some()
            && !self.signature().covers(b"content-length");
        if self.has_length_and_trailers {
            self.framing = Framing::Chunked;
        }
        Ok(())
    }

    /// Clears the state that depends on the protocol of the previous request.
    fn reset_protocol_state(&mut self, is_http2: bool) {
        self.is_http2 = is_http2;
        self.is_grpc_call = false;
        self.has_length_and_trailers = false;
        self.raw_authority = None;
        self.http10 = None;
        self.forwards_close = false;
        self.extended_connect = None;
    }

    pub fn set_extended_connect(&mut self, scheme: &[u8], protocol: &[u8]) {
        self.extended_connect = Some([scheme, protocol].map(|value| self.fields.push_raw(value)));
    }

    /// Returns the `:scheme` and `:protocol` of an extended CONNECT request.
    #[inline]
    pub fn extended_connect(&self) -> Option<[&[u8]; 2]> {
        Some(self.extended_connect.clone()?.map(|range| &self.fields.as_bytes()[range]))
    }

    /// Returns `false` if [`Self::preserve_connection`] would certainly have no effect.
    #[inline]
    pub fn has_connection_to_preserve(&self) -> bool {
        self.version == Version::Http10 || !self.keep_alive || self.fields.has_connection_options
    }

    /// Lets the application see the client's HTTP/1.0, and its wish to close the connection.
    pub fn preserve_connection(&mut self, is_from_tunnel: bool) {
        if self.version == Version::Http10 {
            self.http10 = Some(Http10Connection::from_client(&self.fields));
        } else if is_from_tunnel && self.framing != Framing::Chunked && !self.requests_upgrade {
            // HTTP/1.0 has no chunks, so a server might take them for another request.
            self.http10 = Http10Connection::from_tunnel(&self.fields);
            self.expects_continue &= self.http10.is_none();
        }
        self.forwards_close = !self.keep_alive && self.http10.is_none();
    }

    #[inline]
    pub fn preserves_http10(&self) -> bool {
        self.http10.is_some()
    }

    fn raw_authority(&self) -> Option<&[u8]> {
        self.raw_authority.clone().map(|range| &self.fields.as_bytes()[range])
    }

    fn parse_target(&mut self, range: Range<usize>) -> Result<(), BadRequest> {
        self.authority = None;
        self.path = range.clone();
        (self.method != Method::Connect).ok_or(BadRequest::ConnectUnsupported)?;
        let target = &self.fields.as_bytes()[range.clone()];
        if target.starts_with(b"/") || target == b"*" {
            return Ok(());
        }
        let scheme = ["http://", "https://"]
            .iter()
            .find(|scheme| {
                target.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme.as_bytes()))
            })
            .ok_or(BadRequest::InvalidTarget)?;
        let rest = &target[scheme.len()..];
        let end = rest.iter().position(|byte| matches!(byte, b'/' | b'?' | b'#')).unwrap_or(rest.len());
        let host_start = rest[..end].iter().rposition(|byte| *byte == b'@').map_or(0, |at| at + 1);
        (host_start != end).ok_or(BadRequest::InvalidTarget)?;
        let start = range.start + scheme.len();
        self.authority = Some(start + host_start..start + end);
        self.path = start + end..range.end;
        Ok(())
    }

    fn validate(&mut self, summary: &HeaderSummary) -> Result<(), BadRequest> {
        (!summary.too_many_connection_options).ok_or(BadRequest::HeadTooLarge)?;
        let is_http10 = self.version == Version::Http10;
        self.is_host_missing = summary.host_count == 0;
        if summary.host_count > 1 || self.is_host_missing && !is_http10 {
            return Err(BadRequest::InvalidHost);
        }
        let has_both_hosts =
            self.authority.is_some() && self.fields.values_by_kind(ProxyHeader::Host).next().is_some();
        if has_both_hosts && self.signature().covers_host() {
            // The signed `Host` header is forwarded unchanged, so the sidecar must use the same host.
            self.authority = None;
        }
        // An HTTP/2 `:authority` was already percent-encoded in `load_decoded`.
        if !(self.is_http2 && self.authority.is_some() || is_valid_host(self.host())) {
            return Err(BadRequest::InvalidHost);
        }
        self.framing = Framing::for_request(self.version, summary)?;
        self.keep_alive = !summary.has_close_token && (!is_http10 || summary.has_keep_alive_token);
        // Ignore h2c upgrades. Java's client offers one on every first request and works fine over HTTP/1.1.
        let has_upgrade_header = self.fields.values_by_kind(ProxyHeader::Upgrade).next().is_some();
        self.requests_upgrade = summary.has_upgrade_token
            && !is_http10
            && has_upgrade_header
            && !self.fields.contains_token(ProxyHeader::Upgrade, "h2c");
        self.expects_continue = !is_http10 && self.fields.contains_token(ProxyHeader::Expect, "100-continue");
        self.accepts_trailers = self.fields.contains_token(ProxyHeader::Te, "trailers");
        self.uses_connection_auth = summary.uses_connection_auth;
        self.is_grpc_call =
            self.method == Method::Other && self.fields.get("content-type").is_some_and(is_native_grpc);
        Ok(())
    }

    /// Returns `true` if the request is safe to send twice: it has a safe method, no body and no upgrade.
    /// NTLM and Negotiate requests are excluded, because repeating one counts as a failed login.
    pub fn is_replayable(&self) -> bool {
        matches!(self.method, Method::Get | Method::Head | Method::Options)
            && self.framing == Framing::None
            && !self.requests_upgrade
            && !self.uses_connection_auth
    }

    pub fn method(&self) -> &[u8] {
        &self.fields.as_bytes()[..self.method_end]
    }

    /// Returns `true` if the client expects a gRPC or gRPC-Web response.
    pub fn is_grpc(&self) -> bool {
        self.fields
            .get("content-type")
            .is_some_and(|content_type| content_type.starts_with(b"application/grpc"))
    }

    /// Returns the path and query as received, or `/` for a URL without a path.
    pub fn path(&self) -> &[u8] {
        let path = &self.fields.as_bytes()[self.path.clone()];
        if path.is_empty() { b"/" } else { path }
    }

    /// Removes the query parameters with these names, in any case. The others keep their bytes and order.
    pub fn remove_query_parameters(&mut self, names: &[&str]) {
        let Some(at) = memchr(b'?', self.path()) else { return };
        let mut target = self.path()[..at].to_vec();
        for parameter in self.path()[at + 1..].split(|byte| *byte == b'&') {
            let name = parameter.split(|byte| *byte == b'=').next().unwrap_or_default();
            if !names.iter().any(|removed| name.eq_ignore_ascii_case(removed.as_bytes())) {
                target.push(if target.len() == at { b'?' } else { b'&' });
                target.extend_from_slice(parameter);
            }
        }
        self.path = self.fields.overwrite_raw(self.path.start, &target);
    }

    /// Returns the requested host and port, or an empty slice if there is none.
    pub fn host(&self) -> &[u8] {
        match &self.authority {
            Some(authority) => &self.fields.as_bytes()[authority.clone()],
            None => self.fields.values_by_kind(ProxyHeader::Host).next().unwrap_or_default(),
        }
    }

    /// Returns the host to send upstream: the override in `edits`, unless the client signed its own host.
    pub fn upstream_host<'a>(&'a self, edits: &RequestEdits<'a>) -> &'a [u8] {
        let client_host = self.host();
        let can_override =
            || client_host.is_empty() || edits.signature_lines.is_some() || !self.signature().covers_host();
        let host = edits.host.filter(|_| can_override());
        host.map_or(client_host, str::as_bytes)
    }

    /// Like [`Self::upstream_host`], but returns the `:authority` for an HTTP/2 backend.
    pub fn upstream_authority<'a>(&'a self, edits: &RequestEdits<'a>) -> &'a [u8] {
        match self.raw_authority() {
            Some(authority) if edits.host.is_none() => authority,
            _ => self.upstream_host(edits),
        }
    }

    /// Returns `true` if the request cannot work without its upgrade, as with WebSocket. TLS upgrades
    /// (RFC 2817) are optional, although some clients offer one on every request.
    pub fn needs_upgrade(&self) -> bool {
        let is_tls =
            |protocol: &[u8]| protocol.get(..4).is_some_and(|name| name.eq_ignore_ascii_case(b"TLS/"));
        self.requests_upgrade && !self.fields.values_by_kind(ProxyHeader::Upgrade).all(is_tls)
    }

    /// Returns `true` if WebSocket is the only protocol that the client offers to switch to.
    pub fn offers_only_websocket(&self) -> bool {
        self.fields
            .values_by_kind(ProxyHeader::Upgrade)
            .all(|protocol| protocol.eq_ignore_ascii_case(b"websocket"))
    }

    /// Returns `true` if the client depends on an upgrade to h2c, as Docker's does. The standard offer, which has
    /// `HTTP2-Settings`, is optional.
    pub fn needs_h2c_upgrade(&self) -> bool {
        self.fields.contains_token(ProxyHeader::Upgrade, "h2c") && self.fields.get("http2-settings").is_none()
    }

    /// Returns `true` if forwarding would change the meaning of an HTTP/1 request. A forward proxy needs the URL
    /// that [`Self::write`] reduces to a path.
    pub fn is_changed_by_forwarding(&self) -> bool {
        let drops_upgrade = !self.requests_upgrade
            && self.fields.values_by_kind(ProxyHeader::Upgrade).any(|protocol| !protocol.is_empty());
        self.authority.is_some() || drops_upgrade && self.fields.get("http2-settings").is_none()
    }

    /// Calls `add` with each header to send to an HTTP/2 backend. `Host` is left out in favor of
    /// `:authority`.
    pub fn for_each_http2_field<'a>(&'a self, edits: RequestEdits<'a>, mut add: impl FnMut(HeaderField<'a>)) {
        let omit = |kind: ProxyHeader, name: &[u8]| {
            matches!(kind, ProxyHeader::Host | ProxyHeader::TransferEncoding) || edits.should_omit(name)
        };
        self.fields.for_each_end_to_end(omit, |_, _| false, &mut add);
        let signature_lines = edits.signature_lines.unwrap_or_default();
        parse_header_lines(edits.extra_lines)
            .chain(parse_header_lines(signature_lines))
            .for_each(|(name, value)| add(HeaderField::new(name, value)));
        if self.accepts_trailers || self.is_grpc() {
            add(HeaderField::new(b"te", b"trailers"));
        }
    }

    /// Serializes the head for an HTTP/1 backend.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>, edits: RequestEdits<'_>) {
        self.write_for_hop(out, edits, false);
    }

    /// Like [`Self::write`]. `is_tunnel` tells whether the next hop is another sidecar of the mesh.
    pub fn write_for_hop(&self, out: &mut Vec<u8>, edits: RequestEdits<'_>, is_tunnel: bool) {
        out.reserve(self.fields.as_bytes().len() + edits.extra_lines.len() + HEAD_EXTRA_CAPACITY);
        out.extend_from_slice(self.method());
        out.push(b' ');
        let path = edits.path.unwrap_or_else(|| self.path());
        if !path.starts_with(b"/") && path != b"*" {
            // The URL has a query but no path.
            out.push(b'/');
        }
        out.extend_from_slice(path);
        let signature = OnceCell::new();
        let signature = || signature.get_or_init(|| self.signature());
        let covers = |name: &[u8]| edits.signature_lines.is_none() && signature().covers(name);
        let covers_host = || edits.signature_lines.is_none() && signature().covers_host();
        // No option can be added to a signed `Connection` header.
        let is_http10 = self.http10.is_some() && (!is_tunnel || covers(b"connection"));
        out.extend_from_slice(if is_http10 { b" HTTP/1.0\r\n" } else { b" HTTP/1.1\r\n" });
        let host = edits.host.filter(|_| self.host().is_empty() || !covers_host());
        let omits_host = is_http10 && host.is_none() && self.host().is_empty();
        let rewrites_host = self.authority.is_some() || self.is_host_missing || host.is_some() || omits_host;
        if rewrites_host && !omits_host {
            write_header_line(out, "Host", host.map_or(self.host(), str::as_bytes));
        }
        let omits_any = edits.may_omit_headers();
        let omit = |kind: ProxyHeader, name: &[u8]| {
            kind == ProxyHeader::Host && rewrites_host
                || self.has_length_and_trailers && kind == ProxyHeader::ContentLength
                || omits_any && edits.should_omit(name)
        };
        let keep = |kind: ProxyHeader, name: &[u8]| match kind {
            // `Upgrade` is written separately below.
            ProxyHeader::Upgrade => false,
            ProxyHeader::Connection => !self.fields.has_connection_options && covers(name),
            _ => covers(name),
        };
        self.fields.write_end_to_end(out, omit, keep);
        if self.has_length_and_trailers {
            out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        out.extend_from_slice(edits.extra_lines);
        out.extend_from_slice(edits.signature_lines.unwrap_or_default());
        if self.accepts_trailers && !keep(ProxyHeader::Te, b"te") {
            out.extend_from_slice(b"TE: trailers\r\n");
        }
        if (self.requests_upgrade || self.accepts_trailers) && !keep(ProxyHeader::Connection, b"connection") {
            let connection_line: &[u8] =
                if self.requests_upgrade { CONNECTION_UPGRADE_LINE } else { b"Connection: te\r\n" };
            out.extend_from_slice(connection_line);
        }
        if self.forwards_close && !keep(ProxyHeader::Connection, b"connection") {
            out.extend_from_slice(b"Connection: close\r\n");
        }
        if let Some(connection) = self.http10
            && !keep(ProxyHeader::Connection, b"connection")
            && let Some(option) =
                if is_http10 { connection.option() } else { Some(connection.tunnel_option()) }
        {
            write_header_line(out, "Connection", option);
        }
        if self.requests_upgrade {
            self.fields.write_upgrade_protocols(out);
        }
        out.extend_from_slice(b"\r\n");
    }

    /// Returns `true` if the signature covers headers that HTTP/2 forbids, so that forwarding over HTTP/2
    /// would invalidate it.
    pub fn signature_requires_http1(&self) -> bool {
        let mut fields = self.fields.http1_only_names().peekable();
        fields.peek().is_some() && {
            let signature = self.signature();
            fields.any(|name| signature.covers(name))
        }
    }

    /// Overwrites `copy` with this request as a backend would receive it after `edits`.
    pub fn copy_to(&self, copy: &mut Self, edits: RequestEdits<'_>) -> Result<(), BadRequest> {
        let path = edits.path.unwrap_or_else(|| self.path());
        let is_rooted = path.starts_with(b"/") || path == b"*";
        let root: &[u8] = if is_rooted { b"" } else { b"/" };
        let pseudo_headers = RequestPseudoHeaders {
            method: self.method(),
            path: &[root, path].concat(),
            // A request without a host gets an empty one.
            authority: Some(self.upstream_host(&edits)),
            end_stream: self.framing == Framing::None,
        };
        let mut fields = Vec::with_capacity(self.fields.count());
        self.for_each_http2_field(edits, |field| fields.push(field));
        copy.load_decoded(pseudo_headers, fields.into_iter())
    }

    /// Extracts only the method, path, host and origin from an invalid request head. Returns `false` if even
    /// those cannot be parsed.
    pub fn parse_partial(&mut self, bytes: &[u8]) -> bool {
        *self = Self::default();
        let mut lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let first = lines.by_ref().find(|line| !line.is_empty()).unwrap_or_default();
        let mut tokens = first.split(|byte| *byte == b' ').map(visible_ascii_prefix);
        let (Some(method), Some(path)) = (tokens.next(), tokens.next()) else { return false };
        let copy_header = |name: &[u8]| {
            let line = lines.clone().take_while(|line| !line.is_empty()).find_map(|line| {
                let colon = line.iter().position(|byte| *byte == b':')?;
                let value = visible_ascii_prefix(line[colon + 1..].trim_ascii());
                let is_match = line[..colon].trim_ascii().eq_ignore_ascii_case(name);
                is_match.then(|| [name, b": ", value, b"\r\n"].concat())
            });
            line.unwrap_or_default()
        };
        let headers = [copy_header(b"Host"), copy_header(b"Origin")].concat();
        let head = [method, b" ", path, b" HTTP/1.1\r\n", &headers, b"\r\n"].concat();
        // Only syntax and size errors prevent extracting the method, path and host. Ignore other errors,
        // because the request is already being rejected.
        let error = self.parse(&head).err();
        !matches!(error, Some(BadRequest::Syntax(_) | BadRequest::BareLineFeed | BadRequest::HeadTooLarge))
    }

    /// Parses the `grpc-timeout` header.
    pub fn grpc_timeout(&self) -> Option<Duration> {
        let (unit, digits) = self.fields.get("grpc-timeout")?.split_last()?;
        let count = u64::from(str::from_utf8(digits).ok()?.parse::<u32>().ok()?);
        match unit {
            b'H' => Some(Duration::from_secs(count * 3600)),
            b'M' => Some(Duration::from_secs(count * 60)),
            b'S' => Some(Duration::from_secs(count)),
            b'm' => Some(Duration::from_millis(count)),
            b'u' => Some(Duration::from_micros(count)),
            b'n' => Some(Duration::from_nanos(count)),
            _ => None,
        }
    }

    /// Like [`SignatureCoverage::is_presigned_url`], but cheaper for a request without a query.
    pub fn is_presigned_url(&self) -> bool {
        memchr(b'?', self.path()).is_some() && self.signature().is_presigned_url()
    }

    /// Returns the parts of this request that the client's signature covers.
    pub fn signature(&self) -> SignatureCoverage<'_> {
        let path = self.path();
        let query = memchr(b'?', path).map_or(&[][..], |at| &path[at..]);
        let mut header_lists =
            self.fields.values_by_kind(ProxyHeader::Credentials).map(|value| signed_headers(value, b", "));
        SignatureCoverage {
            request: self,
            signed_headers_from_authorization: header_lists.find(|list| !list.is_empty()).unwrap_or_default(),
            signed_headers_from_query: percent_decode(signed_headers(query, b"&")).into(),
        }
    }
}

fn is_valid_host(text: &[u8]) -> bool {
    !text.iter().any(|byte| HOST_DELIMITERS[usize::from(*byte)])
}

/// Percent-encodes the bytes that are invalid in a host.
fn encode_host(text: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(text.len());
    for byte in text {
        match HOST_DELIMITERS[usize::from(*byte)] {
            true => encoded.extend_from_slice(percent_encoding::percent_encode_byte(*byte).as_bytes()),
            false => encoded.push(*byte),
        }
    }
    encoded
}

fn is_native_grpc(content_type: &[u8]) -> bool {
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

pub(super) fn describe_parse_error(error: httparse::Error) -> &'static str {
    match error {
        httparse::Error::HeaderName => "invalid character in a header name",
        httparse::Error::HeaderValue => "invalid character in a header value",
        httparse::Error::NewLine => "invalid line ending",
        httparse::Error::Status => "the status is not a three-digit number",
        httparse::Error::Token => "malformed start line",
        httparse::Error::TooManyHeaders => "too many headers",
        httparse::Error::Version => "the version is neither 1.1 nor 1.0",
    }
}

/// Returns the leading visible ASCII characters, the only ones valid in a method, path or host.
fn visible_ascii_prefix(text: &[u8]) -> &[u8] {
    let end = text.iter().position(|byte| !byte.is_ascii_graphic());
    &text[..end.unwrap_or(text.len())]
}

impl SignatureCoverage<'_> {
    /// Returns `true` if the header `name` is signed, so it must not be changed, added or removed.
    pub fn covers(&self, name: &[u8]) -> bool {
        let matches_name = |candidate: &[u8]| candidate.eq_ignore_ascii_case(name);
        let in_list = |list: &[u8]| !list.is_empty() && list.split(|byte| *byte == b';').any(matches_name);
        let in_quotes = |value: &[u8]| {
            let quoted = value.split(|byte| *byte == b'"').skip(1).step_by(2);
            quoted.flat_map(|names| names.split(|byte| *byte == b' ')).any(matches_name)
        };
        in_list(self.signed_headers_from_authorization)
            || in_list(&self.signed_headers_from_query)
            || self.request.fields.values_by_kind(ProxyHeader::Signature).any(in_quotes)
            || self.cavage_credentials().any(in_quotes)
    }

    /// Returns `true` if the signature covers the host, either as `host` or as the HTTP Message Signatures
    /// components `@authority` or `@target-uri`.
    pub fn covers_host(&self) -> bool {
        ["host", "@authority", "@target-uri"].iter().any(|name| self.covers(name.as_bytes()))
    }

    /// Returns `true` if the path and query are signed. AWS signatures always cover them.
    pub fn covers_target(&self) -> bool {
        let names = ["@path", "@target-uri", "@request-target", "(request-target)"];
        !self.signed_headers_from_authorization.is_empty()
            || self.is_presigned_url()
            || names.iter().any(|name| self.covers(name.as_bytes()))
    }

    /// Returns `true` for a presigned URL, which any client that has it can use.
    pub fn is_presigned_url(&self) -> bool {
        !self.signed_headers_from_query.is_empty() || self.is_presigned_v2()
    }

    /// Returns `true` for a URL presigned with AWS Signature Version 2, which lists no headers. boto3 still
    /// creates these for S3.
    fn is_presigned_v2(&self) -> bool {
        let path = self.request.path();
        let query = memchr(b'?', path).map_or(&[][..], |at| &path[at + 1..]);
        let has_param = |name: &[u8]| {
            let mut parameters = query.split(|byte| *byte == b'&');
            parameters
                .any(|parameter| parameter.strip_prefix(name).is_some_and(|value| value.starts_with(b"=")))
        };
        has_param(b"AWSAccessKeyId") && has_param(b"Signature")
    }

    /// Returns `true` if the authorization header holds a request signature rather than a reusable secret.
    pub fn is_in_authorization(&self) -> bool {
        !self.signed_headers_from_authorization.is_empty() || self.cavage_credentials().next().is_some()
    }

    /// Returns the authorization values that use [`CAVAGE_SCHEME`].
    fn cavage_credentials(&self) -> impl Iterator<Item = &[u8]> {
        self.request.fields.values_by_kind(ProxyHeader::Credentials).filter(|value| {
            value.get(..CAVAGE_SCHEME.len()).is_some_and(|scheme| scheme.eq_ignore_ascii_case(CAVAGE_SCHEME))
        })
    }
}

/// Returns the list of signed headers in `text`: the value of [`SIGNED_HEADERS_PARAM`], up to the first byte
/// that is in `terminators`.
fn signed_headers<'a>(text: &'a [u8], terminators: &[u8]) -> &'a [u8] {
    let is_key = |at: &usize| {
        text[..*at].len() >= SIGNED_HEADERS_PARAM.len()
            && text[at - SIGNED_HEADERS_PARAM.len()..*at].eq_ignore_ascii_case(SIGNED_HEADERS_PARAM)
    };
    let Some(at) = memchr_iter(b'=', text).find(is_key) else { return &[] };
    let list = &text[at + 1..];
    &list[..list.iter().position(|byte| terminators.contains(byte)).unwrap_or(list.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_applies_edits() {
        let removed = ["X-Key".to_owned()];
        let edits = RequestEdits {
            host: Some("next"),
            path: Some(b"/v2?q"),
            omitted_headers: &["expect"],
            stripped_headers: &removed,
            extra_lines: b"X-Forwarded-For: 10.0.0.1\r\n",
            ..RequestEdits::default()
        };
        let mut request = RequestHead::default();
        let mut copy = RequestHead::default();
        for (head, framing, expected) in [
            (
                "PUT /v1 HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nX-Key: k\r\nConnection: x-hop\r\nX-Hop: 1\r\nContent-Length: 3\r\n",
                Framing::Length(3),
                "PUT /v2?q HTTP/1.1\r\nHost: next\r\nContent-Length: 3\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n",
            ),
            (
                "POST /v1 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nX-B: b\r\n",
                Framing::Chunked,
                "POST /v2?q HTTP/1.1\r\nHost: next\r\nX-B: b\r\nX-Forwarded-For: 10.0.0.1\r\nTransfer-Encoding: chunked\r\n\r\n",
            ),
            (
                "GET http://a HTTP/1.0\r\n",
                Framing::None,
                "GET /v2?q HTTP/1.1\r\nHost: next\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n",
            ),
        ] {
            request.parse(format!("{head}\r\n").as_bytes()).unwrap().unwrap();
            request.copy_to(&mut copy, edits).unwrap();
            let mut written = Vec::new();
            copy.write(&mut written, RequestEdits::default());
            assert_eq!((String::from_utf8_lossy(&written), copy.framing), (expected.into(), framing));
            assert!(!copy.expects_continue);
        }
        request.parse(b"GET / HTTP/1.0\r\n\r\n").unwrap().unwrap();
        request.copy_to(&mut copy, RequestEdits::default()).unwrap();
        assert_eq!((copy.host(), copy.path()), (&b""[..], &b"/"[..]));
    }

    fn covers(target: &str, lines: &str, name: &str) -> bool {
        let mut head = RequestHead::default();
        head.parse(format!("GET {target} HTTP/1.1\r\nHost: a\r\n{lines}\r\n").as_bytes()).unwrap().unwrap();
        head.signature().covers(name.as_bytes())
    }

    #[test]
    fn covers_only_listed_headers() {
        for (target, lines) in [
            (
                "/",
                "Authorization: AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders=host;range;x-amz-date, Signature=c\r\n",
            ),
            ("/", "authorization: AWS4-ECDSA-P256-SHA256 Credential=a/b,SignedHeaders=range,Signature=c\r\n"),
            ("/", "Authorization: GOOG4-RSA-SHA256 SignedHeaders=host;Range Credential=a\r\n"),
            ("/k?X-Amz-Algorithm=a&X-Amz-SignedHeaders=host%3Brange&X-Amz-Signature=b", ""),
            ("/k?x-amz-signedheaders=host%3brange", ""),
            ("/k?X-Goog-SignedHeaders=host;r%61nge", ""),
            ("/", "Signature-Input: sig1=(\"@method\" \"range\";sf);created=1;keyid=\"k\"\r\n"),
            ("/", "Signature: keyId=\"k\",headers=\"(request-target) host range\",signature=\"c\"\r\n"),
            ("/", "Authorization: Signature keyId=\"k\",headers=\"range date\",signature=\"c\"\r\n"),
        ] {
            assert!(covers(target, lines, "range"), "{target} {lines}");
            assert!(!covers(target, lines, "x-other"), "{target} {lines}");
            assert!(!covers(target, lines, "rang"), "{target} {lines}");
        }
    }

    #[test]
    fn detects_v2_and_v4_presigned_urls() {
        for (target, expected) in [
            ("/k?X-Amz-SignedHeaders=host&X-Amz-Signature=a", true),
            ("/k?AWSAccessKeyId=a&Signature=b&Expires=1", true),
            ("/k?versionId=a&Signature=b%3D&AWSAccessKeyId=c", true),
            ("/k?AWSAccessKeyId=a", false),
            ("/k?AWSAccessKeyIds=a&Signatures=b", false),
            ("/AWSAccessKeyId=a&Signature=b", false),
        ] {
            let mut head = RequestHead::default();
            head.parse(format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).unwrap().unwrap();
            let signature = head.signature();
            assert_eq!([signature.is_presigned_url(), signature.covers_target()], [expected; 2], "{target}");
        }
    }

    #[test]
    fn covers_host_under_any_alias() {
        for (lines, expected) in [
            ("Authorization: AWS4-HMAC-SHA256 SignedHeaders=host;range\r\n", true),
            ("Signature-Input: a=(\"@method\" \"@authority\")\r\n", true),
            ("Signature-Input: a=(\"@target-uri\")\r\n", true),
            ("Signature-Input: a=(\"@method\" \"@path\")\r\n", false),
            ("", false),
        ] {
            let mut head = RequestHead::default();
            head.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{lines}\r\n").as_bytes()).unwrap().unwrap();
            assert_eq!(head.signature().covers_host(), expected, "{lines}");
        }
    }

    #[test]
    fn unsigned_requests_cover_nothing() {
        for (target, lines) in [
            ("/", ""),
            ("/", "Authorization: Bearer range\r\n"),
            ("/", "Authorization: Digest username=\"range\"\r\n"),
            ("/X-Amz-SignedHeaders=range/k?a=range", ""),
            ("/?SignedHeaders", "X-Other: SignedHeaders=range\r\n"),
        ] {
            assert!(!covers(target, lines, "range"), "{target} {lines}");
        }
        assert!(!covers("/?X-Amz-SignedHeaders=", "", ""));
    }
}
