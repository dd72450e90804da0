//! Workload identity: the certificate that identifies a sidecar's ServiceAccount.

use super::{BackendTls, HttpListener, TcpListener};
use crate::units::HttpUrl;

/// Where the sidecar obtains its identity certificate. A certificate is requested only if the configuration
/// needs one.
#[apply(api_object)]
pub struct Identity {
    /// URL of the operator's certificate endpoint, such as
    /// `https://sidecar-operator-identity.sidecar-system.svc:8443`. If unset, no certificate is requested,
    /// and another process must maintain the key, certificate and CAs in the sidecar's directory.
    pub issuer: Option<HttpUrl>,

    /// Trust domain of identities: `spiffe://TRUSTDOMAIN/ns/NAMESPACE/sa/ACCOUNT`. Changing it makes the
    /// sidecar request a new identity.
    #[serde_inline_default("cluster.local".to_owned())]
    #[schemars(length(min = 1, max = 253))]
    pub trust_domain: String,

    /// URL of the operator's relay, such as `https://sidecar-operator-identity.sidecar-system.svc:8444`. The
    /// relay streams configuration and endpoint changes to the sidecar. If it is unreachable, the sidecar
    /// keeps the last known state and later falls back to the API server.
    pub relay: Option<HttpUrl>,
}

pub(super) fn http_needs_identity(listener: &HttpListener) -> bool {
    let keys = listener.authentication.as_ref().and_then(|settings| settings.jwt.as_ref()?.jwks.tls.as_ref());
    let collector = listener.tracing.as_ref().and_then(|tracing| tracing.export.as_ref()?.tls.as_ref());
    let mut upstreams =
        listener.sites.iter().filter_map(|site| site.tls.as_ref()).chain(keys).chain(collector);
    listener.tls.as_ref().is_some_and(|tls| tls.settings.identity.is_some()) || upstreams.any(needs_identity)
}

pub(super) fn tcp_needs_identity(listener: &TcpListener) -> bool {
    let backends = listener.backend_tls.as_ref().map(|tls| &tls.settings);
    let mut upstreams = backends.into_iter().chain(listener.health.tls.as_ref());
    listener.tls.as_ref().is_some_and(|tls| tls.settings.settings.identity.is_some())
        || upstreams.any(needs_identity)
}

fn needs_identity(tls: &BackendTls) -> bool {
    tls.identity.is_some()
}
