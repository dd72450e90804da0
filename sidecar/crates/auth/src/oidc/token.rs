//! Requests to the issuer's token endpoint, including client authentication.

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use crds::config::{Oidc, ProviderKind};
use form_urlencoded::byte_serialize;
use http::{Response, StatusCode, header};
use serde_json::json;

use super::{
    api::ApiClient,
    discovery::IssuerEndpoints,
    error_response::{GrantType, Result, TokenErrorResponse, issuer_failure},
    identity::TokenResponse,
    secrets::ClientCredentials,
    signing::sign_assertion,
};

const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

pub(super) struct TokenRequest<'a> {
    pub(super) settings: &'a Oidc,
    pub(super) endpoints: &'a IssuerEndpoints,
    pub(super) client: &'a ClientCredentials,
    pub(super) grant: GrantType,
    pub(super) form: &'a [(&'a str, &'a str)],
}

impl TokenRequest<'_> {
    /// Returns the tokens, and the issuer's `Date` in seconds since the Unix epoch.
    pub(super) async fn send(&self, api: &ApiClient) -> Result<(TokenResponse, Option<u64>)> {
        let response = self.send_with_credentials(api).await?;
        let url = self.endpoints.token.without_query();
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        if let Some(error) = parse_error(&response) {
            return Err(error.into_issuer_error(url, self.grant));
        }
        if let Some(tokens) = parse_tokens(response.body()).filter(|_| response.status().is_success()) {
            let time = header(header::DATE).and_then(|date| httpdate::parse_http_date(date).ok());
            let time = time.and_then(|time| Some(time.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs()));
            return Ok((tokens, time));
        }
        let content_type = header(header::CONTENT_TYPE).unwrap_or("no content type");
        let status = response.status();
        Err(issuer_failure(format!(
            "{url} returned {status} with {content_type} instead of tokens; check the issuer and any proxy in front of it"
        )))
    }

    async fn send_with_credentials(&self, api: &ApiClient) -> Result<Response<Bytes>> {
        let ClientCredentials { id, secret } = self.client;
        let url = self.endpoints.token.as_str();
        let provider = self.settings.provider();
        let assertion = match provider.kind {
            ProviderKind::LoginGov => {
                Some(sign_assertion(secret, json!({"iss": id, "sub": id, "aud": url}))?)
            }
            _ => provider.federated_token.then(|| secret.clone()),
        };
        let mut invalid_request = None;
        if assertion.is_none() && !secret.is_empty() && !self.endpoints.use_client_secret_post {
            let encoded = |text: &str| byte_serialize(text.as_bytes()).collect::<String>();
            let pair = BASE64.encode(format!("{}:{}", encoded(id), encoded(secret)));
            let response = api.with_authorization("Basic", &pair).post_form(url, self.form).await?;
            // Issuers often fix the method for each client, whatever their discovery document lists.
            if parse_error(&response).is_some_and(|error| error.is_invalid_request()) {
                invalid_request = Some(response);
            } else if !rejects_client(&response) {
                return Ok(response);
            }
        }
        let mut form = self.form.to_vec();
        form.push(("client_id", id));
        match &assertion {
            Some(assertion) => {
                form.extend([
                    ("client_assertion_type", ASSERTION_TYPE),
                    ("client_assertion", assertion.as_str()),
                ]);
            }
            None if secret.is_empty() => {}
            None => form.push(("client_secret", secret)),
        }
        let response = api.post_form(url, &form).await?;
        // If the issuer does not accept the form, its first error was about the grant. That error must stand,
        // so that a revoked refresh token ends the session.
        let rejects_form = rejects_client(&response)
            || response.status().is_client_error() && parse_error(&response).is_none();
        Ok(invalid_request.filter(|_| rejects_form).unwrap_or(response))
    }
}

fn rejects_client(response: &Response<Bytes>) -> bool {
    match parse_error(response) {
        Some(error) => error.is_client_rejection(),
        None => response.status() == StatusCode::UNAUTHORIZED,
    }
}

fn parse_error(response: &Response<Bytes>) -> Option<TokenErrorResponse> {
    TokenErrorResponse::parse(response.status(), response.body())
}

/// Parses a JSON response, or the form encoding that some OAuth 2.0 providers use.
fn parse_tokens(body: &[u8]) -> Option<TokenResponse> {
    serde_json::from_slice(body).ok().or_else(|| {
        let (_, token) = form_urlencoded::parse(body).find(|(name, _)| name == "access_token")?;
        Some(TokenResponse { access_token: Some(token.into_owned()), ..TokenResponse::default() })
    })
}
