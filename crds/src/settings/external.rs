//! External authorization of requests.

use serde_json::json;

use super::HEADER_PATTERN;
use crate::{
    schema,
    units::{Duration, HttpUrl},
};

pub(crate) const MAX_RESPONSE_HEADERS: u32 = 16;

/// Upper bound on the external authorization timeout.
pub const MAX_EXTERNAL_AUTH_TIMEOUT: Duration = Duration::from_secs(60);

/// An external authorization service, like nginx's `auth_request`. It receives a GET with the request's
/// headers plus X-Forwarded-Method, -Proto, -Host, -Uri and -For. A 2xx status allows the request. Any other
/// response below 500 is returned to the client.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.tls) || self.url.startsWith('https://')",
    "message": "tls needs an https URL",
    "refusedIf": "`tls` is set and `url` does not begin with `https://`",
}), schema::no_tls_identity_rule(), json!({
    "rule": "duration(self.timeout) > duration('0s') && duration(self.timeout) <= duration('1m')",
    "message": "timeout must be longer than zero, and at most 1m",
    "refusedIf": "`timeout` is zero or more than 1m",
})]))]
pub struct ExternalAuthSettings<T> {
    /// URL of the service.
    pub url: HttpUrl,

    /// TLS settings for an HTTPS URL. Defaults to the system trust store (the Mozilla root CAs in the sidecar
    /// image).
    pub tls: Option<T>,

    /// Timeout for the service's response, at most 1m. Requests get 503 if it expires.
    #[serde_inline_default(Duration::from_secs(5))]
    pub timeout: Duration,

    /// Response headers to copy from the service to the backend request. Client headers with these names are
    /// always removed. The first header identifies the client for rate limits and traffic splits.
    #[schemars(
        length(max = MAX_RESPONSE_HEADERS),
        inner(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN)),
        transform = schema::atomic_list
    )]
    pub response_headers: Vec<String>,
}

impl<T> ExternalAuthSettings<T> {
    /// Returns a copy with different TLS settings.
    pub fn with_tls<U>(&self, tls: Option<U>) -> ExternalAuthSettings<U> {
        ExternalAuthSettings {
            url: self.url.clone(),
            tls,
            timeout: self.timeout,
            response_headers: self.response_headers.clone(),
        }
    }
}
