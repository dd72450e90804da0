//! The reasons why a lookup stream is refused or ended. The messages appear in the sidecar's log.

use crds::mesh::lookup::MAX_SUBSCRIPTIONS;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LookupError {
    #[error("lookups need HTTP/2: offer h2 with ALPN")]
    NotHttp2,
    #[error("no sidecar identity certificate was presented")]
    NoCertificate,
    #[error("the identity certificate has expired: reconnect with a renewed one")]
    CertificateExpired,
    #[error("policy {0} has no mesh, so its sidecars may not look up addresses")]
    NoMesh(String),
    #[error("this operator replica has not finished its initial sync: try again in a few seconds")]
    NotSynced,
    #[error("this operator replica has lost the API server: reconnect to reach another replica")]
    Stale,
    #[error("this operator replica is closing the connection: reconnect")]
    Closing,
    #[error("invalid lookup request: {0}; check that the sidecar is not newer than the operator")]
    Malformed(String),
    #[error("a stream may have at most {MAX_SUBSCRIPTIONS} subscriptions: unsubscribe from unused keys")]
    TooManySubscriptions,
    #[error("this operator replica holds too many subscriptions: add replicas")]
    Overloaded,
}

impl LookupError {
    pub(super) const CAUSES: [&str; 6] = ["Request", "Identity", "NotSynced", "Stale", "Closing", "Limit"];

    /// Returns the metric label.
    pub(super) fn cause(&self) -> &'static str {
        match self {
            Self::NotHttp2 | Self::Malformed(_) => "Request",
            Self::NoCertificate | Self::CertificateExpired | Self::NoMesh(_) => "Identity",
            Self::NotSynced => "NotSynced",
            Self::Stale => "Stale",
            Self::Closing => "Closing",
            Self::TooManySubscriptions | Self::Overloaded => "Limit",
        }
    }
}
