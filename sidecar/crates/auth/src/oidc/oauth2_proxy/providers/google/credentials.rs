//! Signs assertions as a Google service account: with its key, or through the IAM API with application default
//! credentials.

use bytes::Bytes;
use crds::config::GoogleDefaultCredentials;
use http::Response;
use serde::Deserialize;
use serde_json::{Value, json};
use sidecar_base::{problem::Problem, watched_file};
use tokio::task::spawn_blocking;

use crate::oidc::{
    api::{ApiClient, encode_component, parse_json},
    error_response::{Result, issuer_failure},
    oauth2_proxy::providers::json::text,
    signing::{parse_rsa_key, sign_assertion, with_validity_period},
};

const TOKEN_URL: &str = "https://oauth2.googleapis.com/token";
const IAM_ACCOUNTS_URL: &str = "https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts";
const IAM_SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const DEFAULT_METADATA_HOST: &str = "169.254.169.254";
const MAX_SUBJECT_TOKEN_BYTES: u64 = 64 << 10;

pub(super) enum Credentials {
    Key(ServiceAccountKey),
    File { file: CredentialsFile, principal: String },
    MetadataServer { account_url: String, principal: Option<String> },
}

/// A file of application default credentials.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum CredentialsFile {
    ServiceAccount(ServiceAccountKey),
    AuthorizedUser { client_id: String, client_secret: String, refresh_token: String },
    ExternalAccount(ExternalAccount),
}

#[derive(Deserialize)]
pub(super) struct ServiceAccountKey {
    client_email: String,
    private_key: String,
    token_uri: Option<String>,
}

/// The settings of Workload Identity Federation.
#[derive(Deserialize)]
pub(super) struct ExternalAccount {
    audience: String,
    subject_token_type: String,
    token_url: String,
    service_account_impersonation_url: Option<String>,
    credential_source: SubjectTokenSource,
}

#[derive(Deserialize)]
struct SubjectTokenSource {
    file: String,
    /// Names the token's field if the file is JSON.
    #[serde(default)]
    format: Value,
}

pub(super) enum Signer<'a> {
    Key(&'a ServiceAccountKey),
    Iam { api: Box<ApiClient>, principal: String },
}

impl Credentials {
    /// Parses `file`, which must be a key unless `default` is set.
    pub(super) fn new(
        default: Option<&GoogleDefaultCredentials>,
        file: Option<&[u8]>,
    ) -> Result<Self, Problem> {
        let Some(default) = default else {
            let key = file.and_then(|file| serde_json::from_slice(file).ok());
            return key.filter(ServiceAccountKey::is_valid).map(Self::Key).ok_or_else(|| {
                Problem::new(
                    "the file is not a service account key",
                    "download a key in JSON format from Google Cloud",
                )
            });
        };
        let principal = default.target_principal.clone();
        let Some(file) = file else {
            let host = default.metadata_host.as_deref().unwrap_or(DEFAULT_METADATA_HOST);
            let account_url = format!("http://{host}/computeMetadata/v1/instance/service-accounts/default");
            return Ok(Self::MetadataServer { account_url, principal });
        };
        let file = CredentialsFile::parse(file)?;
        let principal = match (principal, &file) {
            (Some(principal), _) => principal,
            (None, CredentialsFile::ServiceAccount(key)) => key.client_email.clone(),
            (None, _) => {
                return Err(Problem::new(
                    "the credentials name no service account",
                    "set --google-target-principal, or targetPrincipal in a configuration file",
                ));
            }
        };
        Ok(Self::File { file, principal })
    }

    pub(super) async fn signer(&self, api: &ApiClient) -> Result<Signer<'_>> {
        let (token, principal) = match self {
            Self::Key(key) => return Ok(Signer::Key(key)),
            Self::File { file, principal } => (file.request_token(api).await?, principal.clone()),
            Self::MetadataServer { account_url, principal } => {
                let principal = match principal {
                    Some(principal) => principal.clone(),
                    None => read_metadata(api, &format!("{account_url}/email")).await?,
                };
                let body = read_metadata(api, &format!("{account_url}/token")).await?;
                (required_field(&serde_json::from_str(&body).unwrap_or_default(), "access_token")?, principal)
            }
        };
        Ok(Signer::Iam { api: Box::new(api.with_authorization("Bearer", &token)), principal })
    }
}

impl CredentialsFile {
    fn parse(bytes: &[u8]) -> Result<Self, Problem> {
        let is_valid = |file: &Self| !matches!(file, Self::ServiceAccount(key) if !key.is_valid());
        // The parser's error is dropped because it may quote a secret.
        serde_json::from_slice(bytes).ok().filter(is_valid).ok_or_else(|| {
            Problem::new(
                "the file has no supported Google credentials",
                "use the type service_account, authorized_user, or external_account with a token file",
            )
        })
    }

    /// Returns an access token for the IAM API.
    async fn request_token(&self, api: &ApiClient) -> Result<String> {
        let (url, response) = match self {
            Self::ServiceAccount(key) => {
                let assertion = key.sign(json!({"scope": IAM_SCOPE}))?;
                (key.token_url(), exchange_assertion(api, key.token_url(), &assertion).await?)
            }
            Self::AuthorizedUser { client_id, client_secret, refresh_token } => {
                let form = [
                    ("grant_type", "refresh_token"),
                    ("client_id", client_id),
                    ("client_secret", client_secret),
                    ("refresh_token", refresh_token),
                ];
                (TOKEN_URL, api.post_form(TOKEN_URL, &form).await?)
            }
            Self::ExternalAccount(account) => return account.request_token(api).await,
        };
        required_field(&parse_json(url, &response)?, "access_token")
    }
}

impl ServiceAccountKey {
    fn is_valid(&self) -> bool {
        parse_rsa_key(&self.private_key).is_some()
    }

    fn token_url(&self) -> &str {
        self.token_uri.as_deref().unwrap_or(TOKEN_URL)
    }

    fn sign(&self, mut claims: Value) -> Result<String> {
        claims["iss"] = self.client_email.as_str().into();
        claims["aud"] = self.token_url().into();
        sign_assertion(&self.private_key, claims)
    }
}

impl ExternalAccount {
    /// Exchanges the workload's token for an access token (RFC 8693).
    async fn request_token(&self, api: &ApiClient) -> Result<String> {
        let subject_token = self.credential_source.read().await?;
        let form = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("scope", IAM_SCOPE),
            ("audience", &self.audience),
            ("subject_token_type", &self.subject_token_type),
            ("subject_token", &subject_token),
        ];
        let response = api.post_form(&self.token_url, &form).await?;
        let token = required_field(&parse_json(&self.token_url, &response)?, "access_token")?;
        let Some(url) = &self.service_account_impersonation_url else { return Ok(token) };
        let api = api.with_authorization("Bearer", &token);
        required_field(&api.post_json(url, &json!({"scope": [IAM_SCOPE]})).await?, "accessToken")
    }
}

impl SubjectTokenSource {
    /// Reads the token. It is not cached, because the kubelet rotates it.
    async fn read(&self) -> Result<String> {
        let path = self.file.clone();
        let bytes = spawn_blocking(move || watched_file::read(&path, MAX_SUBJECT_TOKEN_BYTES))
            .await
            .map_err(|error| issuer_failure(format!("failed to read {}: {error}", self.file)))?
            .map_err(|problem| issuer_failure(problem.to_string()))?;
        match text(&self.format["subject_token_field_name"]).filter(|_| self.format["type"] == "json") {
            Some(field) => required_field(&serde_json::from_slice(&bytes).unwrap_or_default(), field),
            None => Ok(String::from_utf8_lossy(&bytes).trim().to_owned()),
        }
    }
}

impl Signer<'_> {
    pub(super) fn token_url(&self) -> &str {
        match self {
            Self::Key(key) => key.token_url(),
            Self::Iam { .. } => TOKEN_URL,
        }
    }

    /// Returns an assertion with `claims` for [`Self::token_url`].
    pub(super) async fn sign(&self, mut claims: Value) -> Result<String> {
        let (api, principal) = match self {
            Self::Key(key) => return key.sign(claims),
            Self::Iam { api, principal } => (api, principal),
        };
        claims["iss"] = principal.as_str().into();
        claims["aud"] = TOKEN_URL.into();
        let url = format!("{IAM_ACCOUNTS_URL}/{}:signJwt", encode_component(principal));
        let request = json!({"payload": with_validity_period(claims).to_string()});
        let response = api.post_json(&url, &request).await.map_err(|error| {
            issuer_failure(format!(
                "failed to sign as {principal}, which requires the role Service Account Token Creator: {error}"
            ))
        })?;
        required_field(&response, "signedJwt")
    }
}

/// Requests an access token for an assertion (RFC 7523).
pub(super) async fn exchange_assertion(
    api: &ApiClient,
    url: &str,
    assertion: &str,
) -> Result<Response<Bytes>> {
    let form = [("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"), ("assertion", assertion)];
    api.post_form(url, &form).await
}

async fn read_metadata(api: &ApiClient, url: &str) -> Result<String> {
    // A forward proxy would reach the metadata server of its own machine.
    let api = api.clone().without_proxy().with_header("metadata-flavor", "Google");
    let cause = match api.get(url).await {
        Ok(response) if response.status().is_success() => {
            return Ok(String::from_utf8_lossy(response.body()).trim().to_owned());
        }
        Ok(response) => format!("{url} returned {}", response.status()),
        Err(error) => error.to_string(),
    };
    Err(issuer_failure(format!(
        "failed to get Google credentials: {cause}; enable Workload Identity or set GOOGLE_APPLICATION_CREDENTIALS"
    )))
}

fn required_field(object: &Value, field: &str) -> Result<String> {
    let value = text(&object[field]).map(str::to_owned);
    value.ok_or_else(|| issuer_failure(format!("failed to get Google credentials: {field} is missing")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unusable_default_credentials() {
        let user =
            r#"{"type": "authorized_user", "client_id": "a", "client_secret": "b", "refresh_token": "c"}"#;
        for (file, expected) in [
            (user, "name no service account"),
            (r#"{"type": "service_account", "client_email": "a", "private_key": "b"}"#, "no supported"),
            (r#"{"type": "external_account", "credential_source": {"url": "a"}}"#, "no supported"),
        ] {
            let result = Credentials::new(Some(&GoogleDefaultCredentials::default()), Some(file.as_bytes()));
            assert!(result.is_err_and(|problem| problem.message.contains(expected)), "{file}");
        }
    }
}
