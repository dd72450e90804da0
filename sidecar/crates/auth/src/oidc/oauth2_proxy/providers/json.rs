//! Helpers for reading the responses of providers' APIs.

use crds::{config::LoginProvider, units::HttpUrl};
use serde_json::{Map, Value};

use crate::{
    claims::Claims,
    oidc::{
        api::{ApiClient, origin},
        error_response::{IssuerError, Result, issuer_failure},
    },
};

/// Maximum number of pages to read of one list.
pub(super) const MAX_PAGES: usize = 50;

pub(super) const UNVERIFIED_EMAIL: &str = "this user's email address is not verified (email_verified)";

/// Returns a string, unless it is empty.
pub(super) fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

/// Returns the elements of an array, or none if `value` is not an array.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn is_email_verified(claims: &Claims) -> bool {
    claims.values("email_verified").iter().any(|verified| verified == "true")
}

/// Builds the claims of a user whose provider has no ID tokens. Without a name, the address identifies the
/// user.
pub(super) fn user_claims(name: Option<&str>, email: Option<&str>, groups: Vec<String>) -> Claims {
    let mut claims = Claims::new(Map::new());
    claims.set("sub", name.or(email).map(Value::from));
    claims.set("email", email.map(Value::from));
    claims.set("groups", (!groups.is_empty()).then(|| groups.into()));
    claims
}

/// Returns the validation URL, from which GitHub's and Bitbucket's API URLs are derived.
pub(super) fn validate_url(settings: &LoginProvider) -> Result<&HttpUrl> {
    settings
        .validate_url
        .as_ref()
        .ok_or_else(|| issuer_failure("the provider's API is unknown; set validateUrl"))
}

/// Reads a list whose pages have their elements in `items_field` and the next page's URL in `link_field`.
pub(super) async fn read_linked_pages(
    api: &ApiClient,
    first_page: &str,
    [items_field, link_field]: [&str; 2],
) -> Result<Vec<Value>> {
    let origin_of = |url: &str| url.parse().ok().map(|url| origin(&url));
    let mut elements = Vec::new();
    let mut url = first_page.to_owned();
    for _ in 0..MAX_PAGES {
        let page = api.get_json(&url).await?;
        elements.extend_from_slice(items(&page[items_field]));
        let Some(next) = text(&page[link_field]) else { return Ok(elements) };
        url = next.replace(' ', "%20");
        if origin_of(&url) != origin_of(first_page) {
            return Err(issuer_failure(
                "the provider's API linked to another host, which must not get the user's token",
            ));
        }
    }
    Err(too_many_pages())
}

pub(super) fn too_many_pages() -> IssuerError {
    issuer_failure(format!("the user's memberships fill more than {MAX_PAGES} pages; remove some"))
}
