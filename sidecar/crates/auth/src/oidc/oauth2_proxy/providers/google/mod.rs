//! Reads groups and organization IDs from the Google Workspace directory, with a service account that
//! impersonates an administrator.

mod credentials;

use crds::config::LoginProvider;
use http::StatusCode;
use serde_json::{Value, json};
use sidecar_base::problem::Problem;

use self::credentials::{Credentials, exchange_assertion};
use super::json::{MAX_PAGES, items, text, too_many_pages};
use crate::oidc::{
    api::{ApiClient, encode_component, parse_json},
    error_response::{Result, issuer_failure},
    identity::IssuedIdentity,
};

const DIRECTORY_URL: &str = "https://admin.googleapis.com/admin/directory/v1";

/// The scopes that can read group memberships, least privileged first. The administrator has delegated one.
const GROUP_SCOPES: [&str; 4] = ["group.member.readonly", "group.readonly", "group.member", "group"];

pub(super) struct Directory {
    credentials: Credentials,
}

impl Directory {
    pub(super) fn new(settings: &LoginProvider, file: Option<&[u8]>) -> Result<Self, Problem> {
        if settings.admin_email.is_none() {
            return Err(Problem::new(
                "the service account has no administrator to impersonate",
                "set adminEmail",
            ));
        }
        Ok(Self { credentials: Credentials::new(settings.default_credentials.as_ref(), file)? })
    }

    pub(super) async fn complete_identity(
        &self,
        api: &ApiClient,
        settings: &LoginProvider,
        user: &mut IssuedIdentity,
    ) -> Result<()> {
        let Some(email) = user.email().filter(|_| user.denial.is_none()) else { return Ok(()) };
        let email = encode_component(&email);
        let api = &api.with_authorization("Bearer", &self.request_token(api, settings).await?);
        let mut groups = Vec::new();
        for group in &settings.membership.groups {
            if is_member(api, group, &email).await? {
                groups.push(group.clone());
            }
        }
        if settings.membership.groups.is_empty() {
            // The directory rejects this request for users outside the organization, who may still log in.
            groups = list_groups(api, &email).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to list the user's Google groups; continuing without groups");
                Vec::new()
            });
        }
        user.extra_groups = Some(groups);
        if settings.organization_id_scope.is_some() {
            let account = api.get_json(&format!("{DIRECTORY_URL}/users/{email}")).await?;
            match items(&account["externalIds"]).iter().find(|id| id["type"] == "organization") {
                Some(id) => user.set_claim("preferred_username", Some(id["value"].clone())),
                None => user.denial = Some("this user has no organization ID".to_owned()),
            }
        }
        Ok(())
    }

    async fn request_token(&self, api: &ApiClient, settings: &LoginProvider) -> Result<String> {
        let signer = self.credentials.signer(api).await?;
        for scope in GROUP_SCOPES {
            let mut scopes = vec![format!("https://www.googleapis.com/auth/admin.directory.{scope}")];
            scopes.extend(settings.organization_id_scope.clone());
            let claims = json!({"sub": settings.admin_email, "scope": scopes.join(" ")});
            let url = signer.token_url();
            let response = exchange_assertion(api, url, &signer.sign(claims).await?).await?;
            if !response.status().is_client_error() {
                return Ok(text(&parse_json(url, &response)?["access_token"]).unwrap_or_default().to_owned());
            }
        }
        Err(issuer_failure(
            "Google rejected the service account; check its key, and delegate the scope admin.directory.group.member.readonly to it",
        ))
    }
}

/// Returns `true` for a direct or indirect member. `email` is percent-encoded.
async fn is_member(api: &ApiClient, group: &str, email: &str) -> Result<bool> {
    let group_url = format!("{DIRECTORY_URL}/groups/{}", encode_component(group));
    let url = format!("{group_url}/hasMember/{email}");
    let response = api.get(&url).await?;
    match response.status() {
        StatusCode::NOT_FOUND => Ok(false),
        // `hasMember` does not support users from other domains.
        StatusCode::BAD_REQUEST => {
            let member = api.get(&format!("{group_url}/members/{email}")).await?;
            Ok(serde_json::from_slice::<Value>(member.body())
                .is_ok_and(|member| member["status"] == "ACTIVE"))
        }
        _ => Ok(parse_json(&url, &response)?["isMember"] == true),
    }
}

async fn list_groups(api: &ApiClient, email: &str) -> Result<Vec<String>> {
    let mut groups = Vec::new();
    let mut page_parameter = String::new();
    for _ in 0..MAX_PAGES {
        let page = api
            .get_json(&format!("{DIRECTORY_URL}/groups?userKey={email}&maxResults=200{page_parameter}"))
            .await?;
        groups.extend(
            items(&page["groups"]).iter().filter_map(|group| text(&group["email"])).map(str::to_owned),
        );
        let Some(token) = text(&page["nextPageToken"]) else { return Ok(groups) };
        page_parameter = format!("&pageToken={}", encode_component(token));
    }
    Err(too_many_pages())
}
