//! Determines an issuer's endpoints from the settings and from OpenID Connect Discovery.

use crds::{
    config::{Oidc, OidcEndpoints, ProviderKind},
    units::HttpUrl,
};
use serde::Deserialize;
use sidecar_net::remote::RemoteEndpoint;
use tokio::sync::OnceCell;

use super::{
    api::ApiClient,
    error_response::{IssuerError, Result, issuer_failure},
    verifier::signature_validator,
};
use crate::jwt::JwtValidator;

const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// The endpoints and capabilities of an issuer.
#[derive(Debug)]
pub(super) struct IssuerEndpoints {
    /// A URL, or a path on the application's host.
    pub(super) authorization: String,
    pub(super) end_session: Option<HttpUrl>,
    pub(super) token: HttpUrl,
    pub(super) user_info: Option<HttpUrl>,
    /// Whether the client secret is sent in the form body, because the issuer does not support
    /// `client_secret_basic`.
    pub(super) use_client_secret_post: bool,
    /// Whether the issuer includes `iss` in authorization responses (RFC 9207).
    pub(super) sends_iss_parameter: bool,
    /// `None` if the provider is configured without a key set.
    pub(super) verifier: Option<JwtValidator>,
    /// Whether `end_session` rejects a request without `id_token_hint`. Set by the first such sign-out.
    pub(super) requires_logout_hint: OnceCell<bool>,
    /// Keeps the TLS configuration loaded between requests.
    _token_client: RemoteEndpoint,
}

#[derive(Default, Deserialize)]
struct ProviderMetadata {
    issuer: String,
    authorization_endpoint: Option<HttpUrl>,
    token_endpoint: Option<HttpUrl>,
    jwks_uri: Option<HttpUrl>,
    userinfo_endpoint: Option<HttpUrl>,
    end_session_endpoint: Option<HttpUrl>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
    #[serde(default)]
    authorization_response_iss_parameter_supported: bool,
}

impl ProviderMetadata {
    /// Fetches the discovery document of `issuer`.
    async fn fetch(api: &ApiClient, issuer: &HttpUrl) -> Result<Self, String> {
        let url = format!("{}{DISCOVERY_PATH}", issuer.without_query().trim_end_matches('/'));
        let response = api.get(&url).await.map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("{url}: the server returned {}; check the URL", response.status()));
        }
        serde_json::from_slice(response.body())
            .map_err(|error| format!("{url} is not an OpenID configuration ({error}); check the issuer URL"))
    }

    fn check_issuer(&self, issuer: &HttpUrl) -> Result<(), String> {
        let mismatch =
            || format!("its discovery document names the issuer {}; set issuer to that value", self.issuer);
        (self.issuer == issuer.as_str()).ok_or_else(mismatch)
    }

    /// Rejects plain HTTP endpoints of an HTTPS issuer, unless `overrides` replaces them.
    fn check_schemes(&self, issuer: &HttpUrl, overrides: &OidcEndpoints) -> Result<(), String> {
        let has_plaintext_endpoint = [
            (&self.token_endpoint, &overrides.token),
            (&self.jwks_uri, &overrides.jwks),
            (&self.userinfo_endpoint, &overrides.user_info),
        ]
        .iter()
        .any(|(url, replacement)| replacement.is_none() && url.as_ref().is_some_and(|url| !url.is_secure()));
        match issuer.is_secure() && has_plaintext_endpoint {
            true => Err("secrets would be sent in plaintext; its endpoints must use https".to_owned()),
            false => Ok(()),
        }
    }
}

/// Returns the issuer's endpoints. Fetches the discovery document unless the settings name all that are
/// required.
pub(super) async fn discover(settings: &Oidc, api: &ApiClient) -> Result<IssuerEndpoints> {
    let OidcEndpoints { authorization, token, jwks, user_info, end_session } = settings.endpoints.clone();
    let provider = settings.provider();
    let authorization =
        authorization.map(|url| url.as_str().to_owned()).or(provider.authorization_path.clone());
    let needs_keys = provider.kind.issues_id_tokens() && provider.kind != ProviderKind::Google;
    let failure = |reason: String| discovery_failure(&settings.issuer, &reason);
    let mut document = ProviderMetadata::default();
    let uses_discovery = authorization.is_none() || token.is_none() || needs_keys && jwks.is_none();
    if uses_discovery {
        document = ProviderMetadata::fetch(api, &settings.issuer).await.map_err(failure)?;
        if !provider.skip_issuer_check {
            document.check_issuer(&settings.issuer).map_err(failure)?;
        }
        document.check_schemes(&settings.issuer, &settings.endpoints).map_err(failure)?;
    }
    let missing =
        |field: &str| failure(format!("its discovery document has no {field}; check the issuer URL"));
    let authorization = authorization.or(document.authorization_endpoint.map(|url| url.as_str().to_owned()));
    let token = token.or(document.token_endpoint).ok_or_else(|| missing("token_endpoint"))?;
    let jwks = jwks.or(document.jwks_uri);
    if uses_discovery && jwks.is_none() {
        return Err(missing("jwks_uri"));
    }
    let methods = document.token_endpoint_auth_methods_supported;
    let supports_basic =
        methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic"));
    let expects_basic = provider.kind.has_discovery() && provider.kind != ProviderKind::Azure;
    Ok(IssuerEndpoints {
        authorization: authorization.ok_or_else(|| missing("authorization_endpoint"))?,
        end_session: end_session.or(document.end_session_endpoint),
        _token_client: api.endpoint(token.as_str())?,
        token,
        user_info: user_info.or(document.userinfo_endpoint),
        use_client_secret_post: !(supports_basic && expects_basic),
        sends_iss_parameter: document.authorization_response_iss_parameter_supported,
        verifier: jwks.map(|url| signature_validator(settings, url, &api.key_sets)).transpose()?,
        requires_logout_hint: OnceCell::new(),
    })
}

/// Locates the key set of an additional issuer of bearer tokens. Falls back to a well-known path if the
/// issuer has no discovery document.
pub(super) async fn discover_key_set(api: &ApiClient, issuer: &HttpUrl) -> Result<HttpUrl> {
    let failure = |reason: String| discovery_failure(issuer, &reason);
    match ProviderMetadata::fetch(api, issuer).await {
        Ok(document) => {
            document.check_issuer(issuer).map_err(failure)?;
            document.check_schemes(issuer, &OidcEndpoints::default()).map_err(failure)?;
            document.jwks_uri.ok_or_else(|| failure("its discovery document has no jwks_uri".to_owned()))
        }
        Err(reason) => {
            let url = format!("{}/.well-known/jwks.json", issuer.without_query().trim_end_matches('/'));
            let exists = api.get_json(&url).await.is_ok_and(|body| body["keys"].is_array());
            url.parse().ok().filter(|_| exists).ok_or_else(|| failure(reason))
        }
    }
}

fn discovery_failure(issuer: &HttpUrl, reason: &str) -> IssuerError {
    issuer_failure(format!("discovery failed for issuer {}: {reason}", issuer.without_query()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tls_issuer_rejects_plaintext_endpoints() {
        let url = |plain: bool, path: &str| format!("http{}://a/{path}", if plain { "" } else { "s" });
        for (plain, is_valid) in
            [(None, true), (Some("token"), false), (Some("keys"), false), (Some("user"), false)]
        {
            let endpoint = |path: &str| url(plain == Some(path), path);
            let document = json!({
                "issuer": "https://a", "authorization_endpoint": "https://a/", "token_endpoint": endpoint("token"), "jwks_uri": endpoint("keys"),
                "userinfo_endpoint": endpoint("user"),
            });
            let document: ProviderMetadata = serde_json::from_value(document).unwrap();
            assert_eq!(
                document.check_schemes(&"https://a".parse().unwrap(), &OidcEndpoints::default()).is_ok(),
                is_valid,
                "{plain:?}"
            );
        }
    }
}
