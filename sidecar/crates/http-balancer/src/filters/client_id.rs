//! Passes the client's verified identity to the backend, in a header that clients cannot set.
//!
//! Every listener strips a client-supplied header, even without TLS, because a backend cannot tell which
//! listener a request came through.

use sidecar_http_types::{
    message::{CLIENT_ID_HEADER, is_equivalent_header_name, write_header_line},
    reply::Rejection,
};

use super::{FilterAction, FilterContext};

pub(super) fn on_request(context: &mut FilterContext<'_>) -> FilterAction<'static> {
    let fields = &context.request.fields;
    let verified = context.peer.client_id();
    if verified.is_none() && !fields.has_name_of_length(CLIENT_ID_HEADER.len()) {
        return FilterAction::Continue;
    }
    let signature = context.request.signature();
    let is_signed = signature.covers(CLIENT_ID_HEADER.as_bytes());
    let is_accurate = fields.get_all(CLIENT_ID_HEADER).eq(verified.map(str::as_bytes));
    let mut names = fields
        .end_to_end()
        .map(|(name, _)| name)
        .filter(|name| is_equivalent_header_name(name, CLIENT_ID_HEADER));
    let has_signed_alias =
        names.any(|name| !name.eq_ignore_ascii_case(CLIENT_ID_HEADER.as_bytes()) && signature.covers(name));
    // Reject the request if the client signed an incorrect identity header. Replacing the value would break
    // the signature, and keeping it would let the client choose its identity.
    if is_signed && !is_accurate || has_signed_alias {
        return FilterAction::reject(Rejection::SignedHeaderConflict { field: CLIENT_ID_HEADER.to_owned() });
    }
    context.changes.removed_headers.push(CLIENT_ID_HEADER);
    if let Some(id) = verified {
        write_header_line(&mut context.changes.added_headers, CLIENT_ID_HEADER, id);
    }
    FilterAction::Continue
}
