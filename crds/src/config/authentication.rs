//! Client authentication for a listener.

use std::sync::LazyLock;

use super::{
    ApiKeysSettings, AuthenticationSettings, BackendTls, ExternalAuthSettings, Jwt, LoginProvider,
    Oauth2Proxy, OidcSettings,
};

/// Client authentication settings of a listener.
pub type Authentication = AuthenticationSettings<ApiKeysFile, PasswordsFile, Jwt, Oidc, ExternalAuth>;
pub type ApiKeys = ApiKeysSettings<ApiKeysFile>;
pub type Oidc = OidcSettings<OidcClientFiles, BackendTls>;
pub type ExternalAuth = ExternalAuthSettings<BackendTls>;

/// A file of API keys, reloaded when it is replaced.
#[apply(api_object)]
pub struct ApiKeysFile {
    /// File with one client per line: a name, a space, and a key of at least 16 characters. A name may have
    /// several keys. Empty lines and lines starting with `#` are ignored.
    #[schemars(length(min = 1, max = 1024))]
    pub file: String,
}

/// HTTP Basic authentication, with user names and passwords from a file. The file is reloaded when it is
/// replaced.
#[apply(api_object)]
pub struct PasswordsFile {
    /// File in `htpasswd -B` format, with one user per line: a name, a colon, and a bcrypt password hash.
    #[schemars(length(min = 1, max = 1024))]
    pub file: String,

    /// If true, the users in this file bypass the `allow` rules.
    pub always_allowed: bool,
}

/// The OIDC client credentials and session encryption secrets. The files are reloaded when they are replaced.
#[apply(api_object)]
pub struct OidcClientFiles {
    /// File with the client ID assigned by the issuer.
    #[schemars(length(min = 1, max = 1024))]
    pub client_id_file: String,

    /// File with the client secret, or with the private key for login.gov.
    #[schemars(length(min = 1, max = 1024))]
    pub client_secret_file: String,

    /// File with one secret of at least 16 characters per line. The first encrypts new cookies; cookies
    /// encrypted with the others remain valid.
    #[schemars(length(min = 1, max = 1024))]
    pub cookie_secret_file: String,

    /// Enables compatibility with oauth2-proxy. Set by `sidecar login`.
    pub oauth2_proxy: Option<Oauth2Proxy>,
}

impl Oidc {
    pub fn oauth2_proxy(&self) -> Option<&Oauth2Proxy> {
        self.client.oauth2_proxy.as_ref()
    }

    /// Returns the provider's behavior, which is standard OpenID Connect unless `oauth2Proxy` changes it.
    pub fn provider(&self) -> &LoginProvider {
        static STANDARD: LazyLock<LoginProvider> = LazyLock::new(LoginProvider::default);
        self.oauth2_proxy().map_or_else(|| &*STANDARD, |settings| &settings.provider)
    }
}
