//! JWT authentication of clients.

use super::{BackendTls, JwksSettings, JwtSettings};

/// Settings for validating JSON Web Tokens from one issuer.
pub type Jwt = JwtSettings<Jwks>;

/// A JSON Web Key Set (RFC 7517). Exactly one of file and url must be set.
pub type Jwks = JwksSettings<JwksFile, BackendTls>;

/// The file that a JSON Web Key Set is read from, if it is not fetched from a URL.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct JwksFile {
    /// File with the key set, at most 1 MiB. Reloaded when it is replaced.
    #[schemars(length(min = 1, max = 1024))]
    pub file: Option<String>,
}
