//! Issuers where anyone can register. Their tokens prove who a client is, but not that it belongs here.

use crds::{
    settings::{AuthenticationSettings, JwtSettings, OidcSettings},
    units::redact_url,
};

use crate::Problem;

/// Hosts whose issuers are open, whatever their path. A leading `www.` is ignored.
const OPEN_HOSTS: &[&str] = &[
    "access.line.me",
    "account.apple.com",
    "accounts.google.com",
    "agent.buildkite.com",
    "api.login.yahoo.com",
    "api.pulumi.com",
    "app.terraform.io",
    "appleid.apple.com",
    "auth.atlassian.com",
    "bitbucket.org",
    "cloud.digitalocean.com",
    "codeberg.org",
    "discord.com",
    "dropbox.com",
    "facebook.com",
    "gitea.com",
    "github.com",
    "gitlab.com",
    "graph.facebook.com",
    "huggingface.co",
    "id.twitch.tv",
    "kauth.kakao.com",
    "limited.facebook.com",
    "linkedin.com",
    "login.live.com",
    "login.salesforce.com",
    "oauth2.sigstore.dev",
    "orcid.org",
    "paypal.com",
    "secure.login.gov",
    "slack.com",
];

/// Hosts that give each customer an issuer, and name the customer in the first segment of its path.
const TENANT_HOSTS: &[&str] = &[
    "login.microsoftonline.com",
    "login.microsoftonline.us",
    "login.windows.net",
    "oidc.circleci.com",
    "oidc.vercel.com",
    "sts.windows.net",
    "token.actions.githubusercontent.com",
];

/// The segments that name no customer. The ID is that of Microsoft's tenant for personal accounts.
const SHARED_TENANTS: &[&str] =
    &["", "9188040d-6c67-4c5b-b112-36a304b66dad", "common", "consumers", "organizations", "{tenantid}"];

/// Returns an error for the field `allow` if it has no rules although anyone can get a token.
pub fn find_missing_allow<K, P, S, C, T, E>(
    settings: &AuthenticationSettings<K, P, JwtSettings<S>, OidcSettings<C, T>, E>,
) -> Option<Problem> {
    let login = settings.oidc.iter().map(|oidc| oidc.issuer.as_str());
    let bearer_tokens = settings.oidc.iter().flat_map(|oidc| &oidc.bearer_tokens);
    let bearer = bearer_tokens.flat_map(|tokens| &tokens.extra_issuers).map(|extra| extra.issuer.as_str());
    let jwt = settings.jwt.iter().map(|jwt| jwt.issuer.as_str());
    let issuer =
        login.chain(bearer).chain(jwt).find(|issuer| settings.allow.is_empty() && is_open(issuer))?;
    Some(Problem::for_field(
        "allow",
        format!("no client is admitted without it, because anyone can register at {}", redact_url(issuer)),
        r#"add rules for your users, or allow all of its accounts with [{names: ["*"]}]"#,
    ))
}

/// Returns `true` if anyone can register at `issuer`. Google's tokens may name it without a scheme.
fn is_open(issuer: &str) -> bool {
    let issuer = issuer.to_ascii_lowercase();
    let mut segments = issuer.split_once("://").map_or(&*issuer, |(_, rest)| rest).split(['/', '?']);
    let authority = segments.next().unwrap_or_default();
    let host = authority.split_once(':').map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches("www.").trim_end_matches('.');
    let tenant = segments.next().unwrap_or_default();
    OPEN_HOSTS.contains(&host) || TENANT_HOSTS.contains(&host) && SHARED_TENANTS.contains(&tenant)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::Validator;

    fn errors(authentication: &Value) -> Vec<String> {
        let sites = json!([{"name": "a", "backends": [{"addresses": ["127.0.0.1:1"]}]}]);
        let config =
            json!({"http": [{"name": "a", "port": 80, "sites": sites, "authentication": authentication}]});
        let result = Validator::new(([127, 0, 0, 1], 2).into()).validate(config.to_string().as_bytes());
        result.err().into_iter().flat_map(|invalid| invalid.problems).map(|problem| problem.path).collect()
    }

    fn oidc(issuer: &str) -> Value {
        json!({"issuer": issuer, "clientIdFile": "/a", "clientSecretFile": "/b", "cookieSecretFile": "/c"})
    }

    #[test]
    fn open_issuer_requires_allow_with_every_method() {
        for (issuer, is_open) in [
            ("https://accounts.google.com", true),
            ("https://Accounts.Google.com:443/", true),
            ("https://gitlab.com", true),
            ("https://github.com/login/oauth", true),
            ("https://appleid.apple.com", true),
            ("https://www.facebook.com", true),
            ("https://www.linkedin.com/oauth", true),
            ("https://login.microsoftonline.com/common/v2.0", true),
            ("https://login.microsoftonline.com/organizations/v2.0", true),
            ("https://login.microsoftonline.com/9188040d-6c67-4c5b-b112-36a304b66dad/v2.0", true),
            ("https://token.actions.githubusercontent.com", true),
            ("https://token.actions.githubusercontent.com/acme", false),
            ("https://login.microsoftonline.com/11111111-2222-3333-4444-555555555555/v2.0", false),
            ("https://gitlab.com.example.com", false),
            ("https://keycloak.example.com/realms/common", false),
        ] {
            let mut bearer = oidc("https://login.example.com");
            bearer["bearerTokens"] = json!({"extraIssuers": [{"issuer": issuer, "audience": "a"}]});
            let jwt = |issuer: &str| json!({"jwt": {"issuer": issuer, "jwks": {"file": "/k"}}});
            for mut settings in [
                json!({"oidc": oidc(issuer)}),
                json!({"oidc": bearer}),
                jwt(issuer),
                jwt(issuer.trim_start_matches("https://")),
            ] {
                let expected = Vec::from_iter(is_open.then_some("http[0].authentication.allow"));
                assert_eq!(errors(&settings), expected, "{settings}");
                settings["allow"] = json!([{"names": ["*"]}]);
                assert_eq!(errors(&settings), [""; 0], "{settings}");
            }
        }
    }

    #[test]
    fn oauth2_proxy_restrictions_stand_in_for_allow() {
        for (proxy, is_valid) in [
            (json!({}), false),
            (json!({"allowedEmails": {"domains": ["example.com"]}}), true),
            (json!({"allowedGroups": ["staff"]}), true),
        ] {
            let mut settings = json!({"oidc": oidc("https://accounts.google.com")});
            settings["oidc"]["oauth2Proxy"] = proxy;
            assert_eq!(errors(&settings).is_empty(), is_valid, "{settings}");
        }
    }
}
