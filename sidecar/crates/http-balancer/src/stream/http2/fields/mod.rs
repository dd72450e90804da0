//! Converts heads and trailers between the types of the `http2` crate and the sidecar's own. Hop-by-hop
//! fields are dropped.

use std::io;

use http::StatusCode;
use http2::{Connection, DecodedHead, HeaderField, HeaderWriter, PseudoHeaders, StreamId};
use sidecar_http_types::message::{
    BadRequest, BadResponse, Method, RequestEdits, RequestHead, RequestPseudoHeaders, ResponseHead, Trailers,
};

/// Fills `head` from a client's HTTP/2 headers. `end_stream` means that there is no body.
pub(super) fn decode_request(
    head: &mut RequestHead,
    headers: &DecodedHead,
    end_stream: bool,
) -> Result<(), BadRequest> {
    let authority = Some(headers.authority()).filter(|authority| !authority.is_empty());
    // CONNECT has no path.
    let path = if headers.path().is_empty() { headers.authority() } else { headers.path() };
    let result = head.load_decoded(
        RequestPseudoHeaders { method: headers.method(), path, authority, end_stream },
        headers.fields(),
    );
    if head.method == Method::Connect && !headers.protocol().is_empty() {
        head.set_extended_connect(headers.scheme(), headers.protocol());
    }
    if headers.is_too_large() { Err(BadRequest::HeadTooLarge) } else { result }
}

/// Sends a request head to a backend. Returns `None` if it cannot be encoded or the connection accepts no new
/// stream.
pub(super) fn send_request(
    connection: &mut Connection,
    head: &RequestHead,
    edits: RequestEdits<'_>,
    scheme: &[u8],
    end_stream: bool,
) -> Option<StreamId> {
    let path = edits.path.unwrap_or_else(|| head.path());
    // The URL has a query but no path.
    let rooted_path = if path.starts_with(b"/") || path == b"*" { None } else { Some([b"/", path].concat()) };
    let mut target = PseudoHeaders {
        method: head.method(),
        scheme,
        authority: head.upstream_authority(&edits),
        path: rooted_path.as_deref().unwrap_or(path),
        protocol: b"",
        never_indexed: false,
    };
    if head.method == Method::Connect {
        target = match head.extended_connect() {
            Some([scheme, protocol]) => PseudoHeaders { scheme, protocol, ..target },
            None => PseudoHeaders { scheme: b"", path: b"", ..target },
        };
    }
    let fields = |fields: &mut HeaderWriter<'_>| {
        head.for_each_http2_field(edits, |field| fields.add(field));
    };
    connection.send_request(&target, fields, end_stream)
}

/// Returns `false` if the path has a fragment, which HTTP/2 cannot carry.
pub(super) fn is_valid_for_http2(head: &RequestHead) -> bool {
    !head.path().contains(&b'#')
}

/// Fills `head` from a backend's HTTP/2 headers. `end_stream` means that no body follows.
pub(super) fn decode_response(
    head: &mut ResponseHead,
    headers: &DecodedHead,
    end_stream: bool,
    request: &RequestHead,
) -> Result<(), BadResponse> {
    let status = StatusCode::from_u16(headers.status()).unwrap_or(StatusCode::BAD_GATEWAY);
    head.load_decoded(status, headers.fields(), end_stream, request)
}

/// Sends a final or interim response head to a client.
pub(super) fn send_response(
    connection: &mut Connection,
    stream: StreamId,
    head: &ResponseHead,
    end_stream: bool,
) {
    let fields = |fields: &mut HeaderWriter<'_>| head.for_each_http2_field(|field| fields.add(field));
    connection.send_response(stream, head.status, fields, end_stream);
}

pub(super) fn decode_trailers(headers: &DecodedHead) -> io::Result<Trailers> {
    let mut trailers = Trailers::default();
    for field in headers.fields() {
        trailers.add(field.name, field.value).map_err(io::Error::other)?;
    }
    Ok(trailers)
}

pub(super) fn write_trailers(trailers: &Trailers, fields: &mut HeaderWriter<'_>) {
    trailers.iter().for_each(|(name, value)| fields.add(HeaderField::new(name, value)));
}

#[cfg(test)]
mod tests;
