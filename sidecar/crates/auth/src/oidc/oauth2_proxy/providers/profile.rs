//! Providers that describe the user in a single API response.

use crds::config::{LoginProvider, ProviderKind};
use serde_json::{Value, json};

use super::json::{UNVERIFIED_EMAIL, is_email_verified, items, text, user_claims};
use crate::oidc::{
    api::{ApiClient, append_query},
    discovery::IssuerEndpoints,
    error_response::{Result, issuer_failure},
    identity::IssuedIdentity,
};

pub(super) async fn identify(
    api: &ApiClient,
    settings: &LoginProvider,
    endpoints: &IssuerEndpoints,
    user: &mut IssuedIdentity,
) -> Result<()> {
    let url = endpoints.user_info.as_ref().or(settings.validate_url.as_ref());
    let url = url
        .ok_or_else(|| issuer_failure("the provider's profile URL is unknown; set endpoints.userInfo"))?
        .as_str();
    let profile = match settings.kind {
        ProviderKind::Facebook => api.get_json(&append_query(url, "fields=name,email")).await,
        ProviderKind::LinkedIn => {
            api.get_json(&append_query(url, "q=members&projection=(elements*(handle~))")).await
        }
        ProviderKind::SourceHut => api.post_json(url, &json!({"query": "{ me { username, email } }"})).await,
        _ => api.get_json(url).await,
    }?;
    let account = match settings.kind {
        ProviderKind::DigitalOcean => &profile["account"],
        ProviderKind::LinkedIn => &profile["elements"][0]["handle~"],
        ProviderKind::Nextcloud => &profile["ocs"]["data"],
        ProviderKind::SourceHut => &profile["data"]["me"],
        _ => &profile,
    };
    let field = |name: &str| text(&account[name]);
    let (name, preferred_name) = match settings.kind {
        ProviderKind::Keycloak => {
            (field("user").or(field("preferred_username")), field("preferred_username"))
        }
        ProviderKind::Nextcloud => (field("id"), None),
        ProviderKind::SourceHut => (field("username"), field("username")),
        _ => (None, None),
    };
    let email = field(if settings.kind == ProviderKind::LinkedIn { "emailAddress" } else { "email" });
    let groups = items(&account["groups"]).iter().filter_map(text).map(str::to_owned).collect();
    user.id_token_claims = Some(user_claims(name, email, groups));
    user.set_claim("preferred_username", preferred_name.map(Value::from));
    Ok(())
}

/// Takes the email address from UserInfo, where login.gov must report it as verified.
pub(super) fn require_verified_user_info(user: &mut IssuedIdentity) -> Result<()> {
    let info = user
        .user_info
        .as_ref()
        .ok_or_else(|| issuer_failure("login.gov returned no UserInfo; check the scopes"))?;
    user.denial = (!is_email_verified(info)).then(|| UNVERIFIED_EMAIL.to_owned());
    user.set_claim("email", None);
    Ok(())
}
