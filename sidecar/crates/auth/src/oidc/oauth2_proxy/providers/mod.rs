//! The behavior that oauth2-proxy has for each `--provider`: where the user's name, email address and groups
//! come from, and which memberships are required.

mod bitbucket;
mod github;
mod gitlab;
mod google;
mod json;
mod microsoft;
mod profile;
mod roles;

use std::time::Duration;

use crds::config::{LoginProvider, ProviderKind};
use http::StatusCode;
use sidecar_base::{problem::Problem, watched_file};
use tokio::time::timeout;

use self::google::Directory;
use crate::oidc::{
    api::{ApiClient, append_query, encode_component},
    discovery::IssuerEndpoints,
    error_response::{IssuerError, Result, issuer_failure},
    identity::IssuedIdentity,
};

/// Timeout for all API requests of one login.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);

const MAX_CREDENTIALS_BYTES: u64 = 64 << 10;

pub(in crate::oidc) struct Provider {
    settings: LoginProvider,
    api: ApiClient,
    github_token: Option<String>,
    directory: Option<Directory>,
}

impl Provider {
    pub(in crate::oidc) fn new(settings: &LoginProvider, api: ApiClient) -> Result<Self, Problem> {
        let locate = |problem: Problem| problem.with_path_prefix("oauth2Proxy.provider.apiCredentialsFile");
        let file = settings.api_credentials_file.as_ref();
        let credentials =
            file.map(|path| watched_file::read(path, MAX_CREDENTIALS_BYTES)).transpose().map_err(locate)?;
        let for_kind = |kind| credentials.as_deref().filter(|_| settings.kind == kind);
        let has_credentials = credentials.is_some() || settings.default_credentials.is_some();
        let directory = (settings.kind == ProviderKind::Google && has_credentials)
            .then(|| Directory::new(settings, credentials.as_deref()));
        Ok(Self {
            settings: settings.clone(),
            api,
            github_token: for_kind(ProviderKind::Github)
                .map(|token| String::from_utf8_lossy(token).trim().to_owned()),
            directory: directory.transpose().map_err(locate)?,
        })
    }

    /// Returns `true` if the provider's identity comes from UserInfo even when the ID token looks complete.
    pub(in crate::oidc) fn always_reads_user_info(&self) -> bool {
        matches!(self.settings.kind, ProviderKind::Cidaas | ProviderKind::Gitlab | ProviderKind::LoginGov)
    }

    /// Returns the `scope` parameter of the authorization request.
    pub(in crate::oidc) fn scope(&self, configured: String, endpoints: &IssuerEndpoints) -> String {
        match self.settings.kind {
            ProviderKind::Azure if microsoft::is_v2(endpoints) => microsoft::v2_scope(&configured, endpoints),
            _ => configured,
        }
    }

    /// Returns the `resource` parameter, if the provider takes one.
    pub(in crate::oidc) fn resource(&self, endpoints: &IssuerEndpoints) -> Option<&str> {
        let is_replaced_by_scope = self.settings.kind == ProviderKind::Azure && microsoft::is_v2(endpoints);
        self.settings.resource.as_deref().filter(|_| !is_replaced_by_scope)
    }

    /// Adds the claims and groups that the provider reports outside the ID token, and applies its
    /// restrictions.
    pub(in crate::oidc) async fn complete_identity(
        &self,
        endpoints: &IssuerEndpoints,
        user: &mut IssuedIdentity,
    ) -> Result<()> {
        self.inspect_tokens(user);
        let settings = &self.settings;
        let api = &self.authorized_api(user.access_token());
        let lookup = async {
            match settings.kind {
                ProviderKind::Oidc | ProviderKind::KeycloakOidc | ProviderKind::Adfs => Ok(()),
                ProviderKind::Azure => {
                    microsoft::complete_azure_identity(api, settings, endpoints, user).await
                }
                ProviderKind::EntraId => microsoft::resolve_group_overage(api, user).await,
                ProviderKind::Bitbucket => bitbucket::identify(api, settings, user).await,
                ProviderKind::Cidaas => {
                    roles::flatten_cidaas_groups(user);
                    Ok(())
                }
                ProviderKind::Github => {
                    github::identify(api, settings, self.github_token.as_deref(), user).await
                }
                ProviderKind::Gitlab => gitlab::complete_identity(api, settings, endpoints, user).await,
                ProviderKind::Google => match &self.directory {
                    Some(directory) => directory.complete_identity(&self.api, settings, user).await,
                    None => Ok(()),
                },
                ProviderKind::LoginGov => profile::require_verified_user_info(user),
                ProviderKind::DigitalOcean
                | ProviderKind::Facebook
                | ProviderKind::Keycloak
                | ProviderKind::LinkedIn
                | ProviderKind::Nextcloud
                | ProviderKind::SourceHut => profile::identify(api, settings, endpoints, user).await,
            }
        };
        timeout(LOOKUP_TIMEOUT, lookup)
            .await
            .map_err(|_| issuer_failure("the provider's API is too slow; try again"))?
    }

    /// Does the part of [`Self::complete_identity`] that needs no requests, which also applies to bearer
    /// tokens.
    pub(in crate::oidc) fn inspect_tokens(&self, user: &mut IssuedIdentity) {
        match self.settings.kind {
            ProviderKind::KeycloakOidc => roles::add_keycloak_roles(user),
            ProviderKind::Adfs => microsoft::fall_back_to_upn(user),
            ProviderKind::EntraId => microsoft::check_tenant(&self.settings, user),
            ProviderKind::Google
                if user.id_token_claims.as_ref().is_some_and(|claims| !json::is_email_verified(claims)) =>
            {
                user.denial = Some(json::UNVERIFIED_EMAIL.to_owned());
            }
            _ => {}
        }
    }

    /// Checks the access token at the validation URL, if there is one.
    pub(in crate::oidc) async fn validate_access_token(&self, token: &str) -> Result<()> {
        let Some(url) = &self.settings.validate_url else { return Ok(()) };
        let response = match self.settings.kind {
            ProviderKind::Google => {
                let query = format!("access_token={}", encode_component(token));
                self.api.get(&append_query(url.as_str(), &query)).await?
            }
            _ => self.authorized_api(token).get(url.as_str()).await?,
        };
        let status = response.status();
        let message = format!("{} returned {status} for the access token", url.without_query());
        match status {
            StatusCode::OK => Ok(()),
            _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Err(issuer_failure(message))
            }
            _ => Err(IssuerError::Rejected(message)),
        }
    }

    fn authorized_api(&self, token: &str) -> ApiClient {
        match self.settings.kind {
            ProviderKind::Github => self.api.with_authorization(github::AUTHORIZATION_SCHEME, token),
            ProviderKind::LinkedIn => {
                self.api.with_authorization("Bearer", token).with_header("x-li-format", "json")
            }
            _ => self.api.with_authorization("Bearer", token),
        }
    }
}
