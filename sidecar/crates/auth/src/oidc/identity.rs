//! The claims and tokens that the issuer returned for a user.

use crds::config::Oidc;
use serde::Deserialize;
use serde_json::Value;

use crate::claims::Claims;

#[derive(Debug, Default)]
pub(super) struct IssuedIdentity {
    /// Claims from the ID token, or from the API of a provider that has no ID tokens. Many issuers omit the ID
    /// token on refresh.
    pub(super) id_token_claims: Option<Claims>,
    /// Claims from the UserInfo endpoint, if it was called and returned any.
    pub(super) user_info: Option<Claims>,
    pub(super) tokens: TokenResponse,
    /// The provider's name for the user, if it replaces the `sub` claim in headers.
    pub(super) user_name: Option<String>,
    /// Groups in addition to the `groups` claim, such as Keycloak's roles. `None` if they were not looked up.
    pub(super) extra_groups: Option<Vec<String>>,
    /// Why the user fails the provider's restrictions, such as membership of a GitHub organization.
    pub(super) denial: Option<String>,
    /// Whether the issuer has a logout endpoint, which takes the ID token as a hint.
    pub(super) needs_logout_hint: bool,
    /// Whether claims may be missing, because the ID token could not be verified or UserInfo could not be
    /// fetched.
    pub(super) has_incomplete_claims: bool,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct TokenResponse {
    pub(super) id_token: Option<String>,
    pub(super) access_token: Option<String>,
    pub(super) refresh_token: Option<String>,
}

impl IssuedIdentity {
    /// Merges the ID token and UserInfo claims. The ID token takes precedence.
    pub(super) fn all_claims(&self) -> Claims {
        let claims = self.id_token_claims.clone().unwrap_or_default();
        claims.merge(self.user_info.clone().unwrap_or_default())
    }

    pub(super) fn access_token(&self) -> &str {
        self.tokens.access_token.as_deref().unwrap_or_default()
    }

    /// Returns the user's email address, verified or not.
    pub(super) fn email(&self) -> Option<String> {
        self.all_claims().get_str("email").filter(|email| !email.is_empty()).map(str::to_owned)
    }

    /// Sets or removes a claim of the ID token, if there is one.
    pub(super) fn set_claim(&mut self, name: &str, value: Option<Value>) {
        if let Some(claims) = &mut self.id_token_claims {
            claims.set(name, value);
        }
    }
}

/// Copies the configured email and groups claims to `email` and `groups`, where headers and rules read them.
pub(super) fn apply_claim_mapping(settings: &Oidc, mut claims: Claims) -> Claims {
    let read = |claim: &Option<String>| claim.as_ref().map(|claim| claims.find(claim).cloned());
    for (name, value) in [("email", read(&settings.email_claim)), ("groups", read(&settings.groups_claim))] {
        if let Some(value) = value {
            claims.set(name, value);
        }
    }
    if !checks_email_verified(settings) {
        claims.set("email_verified", None);
    }
    claims
}

/// Returns `true` if `email_verified` applies. That claim describes only the standard `email` claim.
pub(super) fn checks_email_verified(settings: &Oidc) -> bool {
    settings.email_claim.as_deref().is_none_or(|claim| claim == "email")
        && !settings.provider().allow_unverified_email
}
