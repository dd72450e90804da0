//! Authentication settings of a policy. Keys and passwords come from Secrets in the policy's namespace.

use super::{ExternalAuthSpec, JwtSpec, OidcSpec, PasswordsSource, secret::secret_key};
use crate::settings::AuthenticationSettings;

/// Client authentication settings of a listener.
pub type AuthenticationSpec =
    AuthenticationSettings<ApiKeysSource, PasswordsSource, JwtSpec, OidcSpec, ExternalAuthSpec>;

/// The source of client API keys.
#[apply(api_object)]
pub struct ApiKeysSource {
    /// Secret with one client per line: a name, a space, and an API key of at least 16 characters. Changes
    /// take effect within about a minute.
    pub secret: ApiKeysSecret,
}

secret_key! {
    /// Key in the Secret that holds the API keys.
    ApiKeysSecret, "keys"
}
