//! Bitbucket, with optional membership of a workspace or write access to a repository.

use crds::config::LoginProvider;

use super::json::{items, read_linked_pages, text, user_claims, validate_url};
use crate::oidc::{
    api::{ApiClient, encode_component, origin},
    error_response::Result,
    identity::IssuedIdentity,
};

const PAGE_FIELDS: [&str; 2] = ["values", "next"];

pub(super) async fn identify(
    api: &ApiClient,
    settings: &LoginProvider,
    user: &mut IssuedIdentity,
) -> Result<()> {
    let emails_url = validate_url(settings)?;
    let base = origin(emails_url);
    let emails = api.get_json(emails_url.as_str()).await?;
    let primary = items(&emails["values"]).iter().find(|email| email["is_primary"] == true);
    user.id_token_claims =
        Some(user_claims(None, primary.and_then(|email| text(&email["email"])), Vec::new()));
    if let Some(workspace) = &settings.membership.organization {
        let memberships = read_linked_pages(api, &format!("{base}/2.0/user/workspaces"), PAGE_FIELDS).await?;
        if !memberships.iter().any(|membership| membership["workspace"]["slug"] == **workspace) {
            user.denial = Some("this user is not a member of the required workspace".to_owned());
        }
    }
    if let Some(name) = &settings.membership.repository {
        let workspace = encode_component(name.split('/').next().unwrap_or_default());
        let quoted = encode_component(&format!("\"{name}\""));
        let url = format!("{base}/2.0/repositories/{workspace}?role=contributor&q=full_name={quoted}");
        if !items(&api.get_json(&url).await?["values"])
            .iter()
            .any(|repository| repository["full_name"] == **name)
        {
            user.denial = Some("this user has no write access to the required repository".to_owned());
        }
    }
    Ok(())
}
