//! Why the cache did not serve a request. `Cache-Status`, the metrics, the access log and the cache's problem all
//! derive from this.

use crate::metrics::CacheResult;

#[crds::apply(crds::named_enum!)]
pub(crate) enum MissReason {
    // The cache does not try to serve the request.
    /// No tier is open.
    Disabled,
    /// A write, a listing, a HEAD, a conditional request and so on.
    UncacheableRequest,
    /// A range that the origin serves as fast as the bucket.
    SmallRange,

    // The cache has no response that it may serve.
    /// As far as the cache remembers.
    FirstRead,
    /// The object was read before, but it was evicted or its fill was abandoned.
    NotKept,
    Changed,
    /// A response without a strong ETag is no longer fresh.
    Expired,
    PartlyCached,
    /// The request's headers or signature rule out the cached response.
    RequestHeaders,
    /// Too many other reads from the store are in progress.
    Busy,
    StoreDown,
    /// The backend's 304 does not show that the caller may read the object.
    Untrusted304,

    // The response cannot be stored.
    /// Another status below 400, such as a redirect.
    UncacheableStatus,
    UnknownLength,
    UnknownRange,
    TooSmall,
    TooLarge,
    NoValidator,
    /// `Cache-Control` has `no-store` or `private`.
    NoStore,
    /// The response is specific to its caller.
    Private,
    KmsEncrypted,
    RecentlyModified,

    // The origin did not supply the object.
    Denied,
    OriginError,
    NoResponse,
}

impl MissReason {
    /// Returns the one reason to report. `self` is the result of the lookup, `uncacheable` is why the origin's
    /// response is not stored, and `status` is that response's.
    pub(super) fn most_specific(self, uncacheable: Option<Self>, status: u16) -> Self {
        match status {
            401 | 403 => Self::Denied,
            400.. => Self::OriginError,
            _ if self.result() == CacheResult::Bypass || self.is_store_bypassed() => self,
            _ => uncacheable.unwrap_or(self),
        }
    }

    /// Returns the result of a lookup that failed for this reason.
    pub(super) fn result(self) -> CacheResult {
        match self {
            Self::Disabled | Self::UncacheableRequest | Self::SmallRange => CacheResult::Bypass,
            Self::Busy => CacheResult::Busy,
            _ => CacheResult::Miss,
        }
    }

    /// Returns the `Cache-Status` for the origin's response. `stored` means that the response is being
    /// written to the store.
    pub(super) fn cache_status(self, stored: bool) -> &'static str {
        match (self, stored) {
            (Self::Changed | Self::Expired, false) => "sidecar; fwd=stale",
            (Self::Changed | Self::Expired, true) => "sidecar; fwd=stale; stored",
            (Self::PartlyCached, false) => "sidecar; fwd=partial",
            (Self::PartlyCached, true) => "sidecar; fwd=partial; stored",
            (Self::RequestHeaders | Self::UncacheableRequest, false) => "sidecar; fwd=request",
            (Self::RequestHeaders | Self::UncacheableRequest, true) => "sidecar; fwd=request; stored",
            (Self::Busy, _) => "sidecar; fwd=bypass; detail=busy",
            (Self::StoreDown, _) => "sidecar; fwd=bypass; detail=store-down",
            (Self::Untrusted304, _) => "sidecar; fwd=bypass; detail=untrusted-304",
            (_, false) => "sidecar; fwd=uri-miss",
            (_, true) => "sidecar; fwd=uri-miss; stored",
        }
    }

    /// Returns the `Cache-Status` for a response that cannot be stored. A bypass keeps its own `detail`.
    pub(super) fn uncacheable_status(self, cause: Self) -> String {
        let detail = match cause {
            _ if self.is_store_bypassed() => "",
            Self::UnknownLength => "; detail=unknown-length",
            Self::UnknownRange => "; detail=unknown-range",
            Self::TooSmall => "; detail=too-small",
            Self::TooLarge => "; detail=too-large",
            Self::NoValidator => "; detail=no-strong-etag",
            Self::NoStore | Self::Private | Self::KmsEncrypted => "; detail=not-shareable",
            Self::RecentlyModified => "; detail=recently-modified",
            _ => "; detail=status",
        };
        [self.cache_status(false), detail].concat()
    }

    fn is_store_bypassed(self) -> bool {
        matches!(self, Self::Busy | Self::StoreDown | Self::Untrusted304)
    }
}
