//! JWT settings of a policy. The key set comes from a URL or a Secret in the policy's namespace.

use super::{SiteTlsSpec, secret::secret_key};
use crate::settings::{JwksSettings, JwtSettings};

/// Settings for validating JSON Web Tokens from one issuer.
pub type JwtSpec = JwtSettings<JwksSettings<JwksSource, SiteTlsSpec>>;

/// The Secret that a JSON Web Key Set is read from, if it is not fetched from a URL.
#[apply(api_object)]
pub struct JwksSource {
    /// Secret with the key set. Changes take effect within about a minute.
    pub secret: Option<JwksSecret>,
}

secret_key! {
    /// Key in the Secret that holds the JSON key set.
    JwksSecret, "jwks.json"
}
