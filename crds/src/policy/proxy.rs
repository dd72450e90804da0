//! The forward proxy of an injected sidecar.

use serde_json::json;

use super::secret::secret_key;
use crate::{schema, units::HttpUrl};

/// Sets `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` for the sidecar's container.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.url) != has(self.urlSecret)",
    "message": "exactly one of url and urlSecret is required",
    "refusedIf": "`url` and `urlSecret` are both set, or both missing",
})]))]
pub struct ForwardProxy {
    /// URL of a proxy that needs no credentials, such as `http://proxy.example.com:3128`.
    pub url: Option<HttpUrl>,

    /// Secret with the URL of a proxy that needs credentials, such as
    /// `http://USER:PASSWORD@proxy.example.com:3128`.
    pub url_secret: Option<ProxyUrlSecret>,

    /// Hosts that bypass the proxy: domains and IP addresses, each with an optional port, and CIDR ranges.
    /// Loopback and cluster Services need not be listed.
    #[schemars(
        length(max = 64),
        inner(length(min = 1, max = 260), regex(pattern = r"^[-A-Za-z0-9*._:/\[\]]+$")),
        transform = schema::set_list
    )]
    pub no_proxy: Vec<String>,
}

secret_key! {
    /// Key in the Secret that holds the URL.
    ProxyUrlSecret, "url"
}
