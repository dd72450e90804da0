//! GitHub, GitHub Enterprise and Gitea. Organizations and teams (`ORGANIZATION:TEAM`) become groups.

use crds::{
    config::{LoginProvider, RequiredMembership},
    units::HttpUrl,
};
use http::StatusCode;
use serde_json::Value;

use super::json::{MAX_PAGES, items, text, too_many_pages, user_claims, validate_url};
use crate::oidc::{
    api::{ApiClient, encode_component, origin, parse_json},
    error_response::{Result, issuer_failure},
    identity::IssuedIdentity,
};

pub(super) const AUTHORIZATION_SCHEME: &str = "token";

/// Looks up the user and checks the required memberships. `admin_token` may list a repository's
/// collaborators.
pub(super) async fn identify(
    api: &ApiClient,
    settings: &LoginProvider,
    admin_token: Option<&str>,
    user: &mut IssuedIdentity,
) -> Result<()> {
    let base = api_base(validate_url(settings)?);
    let account = api.get_json(&format!("{base}/user")).await?;
    let login =
        text(&account["login"]).ok_or_else(|| issuer_failure(format!("{base}/user returned no login")))?;
    let emails = api.get_json(&format!("{base}/user/emails")).await?;
    let primary = items(&emails).iter().find(|email| email["primary"] == true && email["verified"] == true);
    let organizations = read_list(api, &format!("{base}/user/orgs")).await?;
    let teams = read_list(api, &format!("{base}/user/teams")).await?;
    // Gitea identifies organizations and teams by `name`.
    let organizations = organizations.iter().filter_map(|item| text(&item["login"]).or(text(&item["name"])));
    let teams = teams.iter().filter_map(|team| match text(&team["organization"]["login"]) {
        Some(organization) => Some(format!("{organization}:{}", text(&team["slug"])?)),
        None => Some(format!("{}:{}", text(&team["organization"]["name"])?, text(&team["name"])?)),
    });
    let groups: Vec<_> = organizations.map(str::to_owned).chain(teams).collect();
    let required = &settings.membership;
    if !required.users.iter().any(|name| name == login) {
        user.denial = check_groups(required, &groups).err().map(str::to_owned);
        if let (None, None, Some(repository)) = (&user.denial, &required.organization, &required.repository) {
            let url = format!("{base}/repos/{repository}");
            let has_access = match admin_token {
                Some(token) => {
                    is_collaborator(&api.with_authorization(AUTHORIZATION_SCHEME, token), &url, login).await?
                }
                None => has_repository_access(api, &url).await?,
            };
            user.denial =
                (!has_access).then(|| "this user has no access to the required repository".to_owned());
        }
    }
    user.id_token_claims =
        Some(user_claims(Some(login), primary.and_then(|email| text(&email["email"])), groups));
    Ok(())
}

/// Returns the root of the API. Below `/api/vN`, the rest of the URL names an endpoint.
fn api_base(validate_url: &HttpUrl) -> String {
    let path = validate_url.path().split('?').next().unwrap_or_default();
    let version = path.strip_prefix("/api/v").map(|rest| rest.bytes().take_while(u8::is_ascii_digit).count());
    let end = version.filter(|digits| *digits > 0).map_or(path.len(), |digits| "/api/v".len() + digits);
    format!("{}{}", origin(validate_url), path[..end].trim_end_matches('/'))
}

/// Reads pages until one is empty. A short page is not the last one, because Gitea ignores `per_page`.
async fn read_list(api: &ApiClient, url: &str) -> Result<Vec<Value>> {
    let mut elements = Vec::new();
    for number in 1..=MAX_PAGES {
        match items(&api.get_json(&format!("{url}?page={number}&per_page=100")).await?) {
            [] => return Ok(elements),
            page => elements.extend_from_slice(page),
        }
    }
    Err(too_many_pages())
}

/// Checks the organization and teams of a user who is not listed in `required.users`.
fn check_groups(required: &RequiredMembership, groups: &[String]) -> Result<(), &'static str> {
    if !required.users.is_empty() && required.organization.is_none() && required.repository.is_none() {
        return Err("this user is not one of the allowed users");
    }
    let is_member = |team: &String| {
        let team = required
            .organization
            .as_ref()
            .map_or(team.clone(), |organization| format!("{organization}:{team}"));
        team.contains(':') && groups.iter().any(|group| group.eq_ignore_ascii_case(&team))
    };
    match &required.organization {
        _ if required.teams.iter().any(is_member) => Ok(()),
        _ if !required.teams.is_empty() => Err("this user is not a member of a required team"),
        Some(organization) if !groups.contains(organization) => {
            Err("this user is not a member of the required organization")
        }
        _ => Ok(()),
    }
}

/// Returns `true` if the user can push to the repository, or can read it although it is private.
async fn has_repository_access(api: &ApiClient, url: &str) -> Result<bool> {
    let response = api.get(url).await?;
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(false);
    }
    let repository = parse_json(url, &response)?;
    let permissions = &repository["permissions"];
    Ok(permissions["push"] == true || repository["private"] == true && permissions["pull"] == true)
}

async fn is_collaborator(api: &ApiClient, repository_url: &str, login: &str) -> Result<bool> {
    let url = format!("{repository_url}/collaborators/{}", encode_component(login));
    match api.get(&url).await?.status() {
        StatusCode::NO_CONTENT => Ok(true),
        StatusCode::NOT_FOUND => Ok(false),
        status => Err(issuer_failure(format!(
            "{url} returned {status}; check that the GitHub token has push access"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn derives_api_root_from_validate_url() {
        for (url, expected) in [
            ("https://api.github.com/", "https://api.github.com"),
            ("https://git.example.com/api/v3", "https://git.example.com/api/v3"),
            ("http://gitea:3000/api/v1/user/emails", "http://gitea:3000/api/v1"),
        ] {
            assert_eq!(api_base(&url.parse().unwrap()), expected);
        }
    }

    #[test]
    fn team_must_belong_to_required_organization() {
        let groups = ["acme", "other", "acme:dev", "other:ops"].map(str::to_owned);
        for (required, is_allowed) in [
            (json!({}), true),
            (json!({"organization": "acme"}), true),
            (json!({"organization": "third"}), false),
            (json!({"organization": "acme", "teams": ["ops"]}), false),
            (json!({"organization": "acme", "teams": ["ops", "Dev"]}), true),
            (json!({"teams": ["other:ops"]}), true),
            (json!({"teams": ["acme"]}), false),
            (json!({"users": ["bob"]}), false),
            (json!({"users": ["bob"], "organization": "acme"}), true),
        ] {
            let result = check_groups(&serde_json::from_value(required.clone()).unwrap(), &groups);
            assert_eq!(result.is_ok(), is_allowed, "{required}");
        }
    }
}
