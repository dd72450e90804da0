//! Rejects requests whose `Content-Length` exceeds the listener's limit. Chunked bodies are checked as they
//! stream.

use sidecar_http_types::{message::Framing, reply::Rejection};

use super::{FilterAction, FilterContext};

pub(super) fn on_request(context: &FilterContext<'_>) -> FilterAction<'static> {
    let max_bytes = context.settings.max_body_bytes;
    match context.request.framing {
        Framing::Length(length) if length > max_bytes => {
            FilterAction::reject(Rejection::BodyTooLarge { max_bytes })
        }
        _ => FilterAction::Continue,
    }
}
