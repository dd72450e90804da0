//! Login settings of a policy. Passwords and OIDC client credentials come from Secrets in the policy's
//! namespace.

use super::{SecretReference, SiteTlsSpec, secret::secret_key};
use crate::settings::{ExternalAuthSettings, OidcSettings};

/// Key of the client ID in the OIDC client Secret. The key names match the oauth2-proxy Helm chart.
pub const CLIENT_ID_FIELD: &str = "client-id";
pub const CLIENT_SECRET_FIELD: &str = "client-secret";
pub const COOKIE_SECRET_FIELD: &str = "cookie-secret";

/// OpenID Connect login settings.
pub type OidcSpec = OidcSettings<OidcClientSource, SiteTlsSpec>;

/// External authorization service settings.
pub type ExternalAuthSpec = ExternalAuthSettings<SiteTlsSpec>;

/// The source of a listener's OIDC client credentials.
#[apply(api_object)]
pub struct OidcClientSource {
    /// Secret with the keys `client-id`, `client-secret` and `cookie-secret`. The issuer assigns the first
    /// two. `cookie-secret` encrypts sessions and must be at least 16 characters long (`openssl rand -hex
    /// 32`). To rotate it, add the new secret on a line above the old one. Changes take effect within about a
    /// minute.
    pub client_secret: SecretReference,
}

/// HTTP Basic authentication, with user names and passwords from a Secret.
#[apply(api_object)]
pub struct PasswordsSource {
    /// Secret in `htpasswd -B` format, with one user per line: a name, a colon, and a bcrypt password hash.
    /// Changes take effect within about a minute.
    pub secret: PasswordsSecret,
}

secret_key! {
    /// Key in the Secret that holds the htpasswd data.
    PasswordsSecret, "auth"
}
