//! Entra ID, the older Azure AD provider, and AD FS.

use crds::config::LoginProvider;
use serde_json::Value;

use super::json::{read_linked_pages, text};
use crate::{
    claims::Claims,
    oidc::{
        api::{ApiClient, origin},
        discovery::IssuerEndpoints,
        error_response::Result,
        identity::IssuedIdentity,
        verifier::decode_unverified,
    },
};

const GRAPH_ORIGIN: &str = "https://graph.microsoft.com";

pub(super) fn is_v2(endpoints: &IssuerEndpoints) -> bool {
    endpoints.authorization.contains("v2.0")
}

/// Adds the Microsoft Graph scope, and removes `groups`, which the v2.0 endpoint rejects.
pub(super) fn v2_scope(configured: &str, endpoints: &IssuerEndpoints) -> String {
    let graph = format!("{}/.default", graph_origin(endpoints));
    let scopes = configured.split(' ').filter(|scope| *scope != "groups" && *scope != graph);
    scopes.chain([graph.as_str()]).collect::<Vec<_>>().join(" ")
}

/// Uses the user principal name if AD FS sends no email address.
pub(super) fn fall_back_to_upn(user: &mut IssuedIdentity) {
    if user.email().is_none() {
        user.set_claim("email", user.all_claims().find("upn").cloned());
    }
}

pub(super) fn check_tenant(settings: &LoginProvider, user: &mut IssuedIdentity) {
    let allowed = &settings.membership.tenants;
    let Some(claims) = user.id_token_claims.as_ref().filter(|_| !allowed.is_empty()) else { return };
    if !tenant(claims).is_some_and(|tenant| allowed.iter().any(|allowed| allowed == tenant)) {
        user.denial = Some("this user's tenant is not allowed".to_owned());
    }
}

fn tenant(claims: &Claims) -> Option<&str> {
    let from_issuer =
        || claims.get_str("iss")?.strip_prefix("https://login.microsoftonline.com/")?.strip_suffix("/v2.0");
    claims.get_str("tid").or_else(from_issuer)
}

/// Reads the groups from Microsoft Graph if the user has too many for the ID token.
pub(super) async fn resolve_group_overage(api: &ApiClient, user: &mut IssuedIdentity) -> Result<()> {
    let Some(claims) = user.id_token_claims.as_ref().filter(|_| user.denial.is_none()) else { return Ok(()) };
    user.extra_groups = Some(match claims.find("_claim_names.groups") {
        Some(_) => {
            let url = format!("{GRAPH_ORIGIN}/v1.0/me/transitiveMemberOf?$select=id&$top=100");
            read_groups(api, &url, "id").await?
        }
        None => Vec::new(),
    });
    Ok(())
}

/// Finds the email address in the ID token, the access token or the profile. With the v2.0 endpoint, also
/// reads the security groups.
pub(super) async fn complete_azure_identity(
    api: &ApiClient,
    settings: &LoginProvider,
    endpoints: &IssuerEndpoints,
    user: &mut IssuedIdentity,
) -> Result<()> {
    if user.email().is_none() {
        let access = decode_unverified(user.access_token()).unwrap_or_default();
        user.set_claim("email", access.find("email").cloned());
    }
    if user.email().is_none() {
        let default_url = format!("{GRAPH_ORIGIN}/v1.0/me");
        let profile =
            api.get_json(endpoints.user_info.as_ref().map_or(&*default_url, |url| url.as_str())).await?;
        let email = [&profile["mail"], &profile["otherMails"][0], &profile["userPrincipalName"]]
            .into_iter()
            .find_map(text);
        user.set_claim("email", email.map(Value::from));
    }
    if is_v2(endpoints) {
        let field = settings.group_field.as_deref().unwrap_or("id");
        let extra_field =
            if ["id", "displayName"].contains(&field) { String::new() } else { format!(",{field}") };
        let url = format!(
            "{}/v1.0/me/transitiveMemberOf?$count=true&$filter=securityEnabled+eq+true&$select=displayName,id{extra_field}",
            graph_origin(endpoints)
        );
        user.extra_groups = Some(read_groups(api, &url, field).await?);
    }
    Ok(())
}

/// Returns the Microsoft Graph host of the issuer's cloud, which also serves UserInfo.
fn graph_origin(endpoints: &IssuerEndpoints) -> String {
    endpoints.user_info.as_ref().map_or_else(|| GRAPH_ORIGIN.to_owned(), origin)
}

async fn read_groups(api: &ApiClient, url: &str, field: &str) -> Result<Vec<String>> {
    let api = api.clone().with_header("consistencylevel", "eventual");
    let groups = read_linked_pages(&api, url, ["value", "@odata.nextLink"]).await?;
    Ok(groups.iter().filter_map(|group| text(&group[field])).map(str::to_owned).collect())
}
