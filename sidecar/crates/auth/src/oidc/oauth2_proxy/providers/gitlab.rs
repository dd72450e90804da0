//! GitLab. The nickname is the user name, and accessible projects become groups (`project:NAME`).

use crds::{config::LoginProvider, units::HttpUrl};

use super::json::{UNVERIFIED_EMAIL, is_email_verified};
use crate::oidc::{
    api::{ApiClient, encode_component, origin, parse_json},
    discovery::IssuerEndpoints,
    error_response::{Result, issuer_failure},
    identity::IssuedIdentity,
};

pub(super) async fn complete_identity(
    api: &ApiClient,
    settings: &LoginProvider,
    endpoints: &IssuerEndpoints,
    user: &mut IssuedIdentity,
) -> Result<()> {
    let info = user.user_info.clone();
    let info =
        info.ok_or_else(|| issuer_failure("GitLab returned no UserInfo; check the application's scopes"))?;
    // UserInfo takes precedence, because only it has inherited groups and the primary address.
    for claim in ["email", "groups"].into_iter().filter(|claim| !info.values(claim).is_empty()) {
        user.set_claim(claim, None);
    }
    if !settings.allow_unverified_email && !is_email_verified(&info.clone().merge(user.all_claims())) {
        user.denial = Some(UNVERIFIED_EMAIL.to_owned());
    }
    user.user_name = info.get_str("nickname").filter(|name| !name.is_empty()).map(str::to_owned);
    let mut groups = Vec::new();
    for project in &settings.membership.projects {
        let url =
            format!("{}/api/v4/projects/{}", base_url(&endpoints.token), encode_component(&project.name));
        let response = api.get(&url).await?;
        // GitLab responds with 404 to a user who cannot see the project.
        if response.status().is_client_error() {
            continue;
        }
        let details = parse_json(&url, &response)?;
        let level = |source: &str| details["permissions"][source]["access_level"].as_u64();
        let level = level("project_access").or(level("group_access")).unwrap_or_default();
        if details["archived"] != true && level >= project.access_level.into() {
            groups.push(format!("project:{}", project.name));
        }
    }
    user.extra_groups = Some(groups);
    Ok(())
}

/// Returns the root of the GitLab instance, which may be installed below a path.
fn base_url(token_url: &HttpUrl) -> String {
    token_url.as_str().strip_suffix("/oauth/token").map_or_else(|| origin(token_url), str::to_owned)
}
