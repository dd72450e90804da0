//! Lets reads of objects that are too small to store take the path of a listener without a cache.

use sidecar_http_types::message::{RequestHead, ResponseHead};

use super::{CacheRequest, HttpCacheLayer, MissReason, request::CacheAction};
use crate::context::RequestContext;

/// The cache may reject a request with the first of these, and rewrites the response to one with the second.
const HANDLED_HEADERS: [&str; 2] = ["cache-control", "x-amz-te"];

impl HttpCacheLayer {
    /// Returns `true` if the object was too small to store at its last read, and the cache has no other work for
    /// this read.
    pub(crate) fn expects_too_small(&self, read: &CacheRequest, request: &RequestHead) -> bool {
        matches!(read.action, CacheAction::Read(_))
            && !read.is_public
            && read.grant_lifetime.is_none()
            && self.settings.group.is_none()
            && self.storage.was_too_small_to_cache(&read.key)
            && HANDLED_HEADERS.iter().all(|name| request.fields.get(name).is_none())
    }

    /// Records the miss and returns `true` if the response is too small to store.
    pub(crate) fn record_if_too_small(&self, context: &RequestContext, response: &mut ResponseHead) -> bool {
        let is_too_small = self.storage.is_too_small_to_cache(response);
        if is_too_small {
            response.add_header("Cache-Status", "sidecar; fwd=uri-miss; detail=too-small");
            self.record_result(context, MissReason::FirstRead.result());
            self.record_reason(context, MissReason::TooSmall);
        }
        is_too_small
    }
}
