//! Tests for custom endpoints, parameters, paths, claims and cookies.

use serde_json::json;

use super::OidcFixture;
use crate::support::provider::{MockOidcProvider, parse_query};

#[tokio::test]
async fn explicit_endpoints_skip_discovery() {
    let provider = MockOidcProvider::start().await;
    let issuer = format!("{}/public", provider.issuer);
    provider.update_state(|state| state.claims["iss"] = json!(issuer));
    let url = |path: &str| format!("{}/{path}", provider.issuer);
    let endpoints = json!({"authorization": url("authorize"), "token": url("token"), "jwks": url("keys")});
    let fixture =
        OidcFixture::with_provider(provider, json!({"issuer": issuer, "endpoints": endpoints}), json!({}))
            .await;
    assert_eq!(fixture.logged_in_browser().await.fetch("/").await.status(), 200);
}

#[tokio::test]
async fn applies_prefix_parameters_and_api_routes() {
    let parameters = json!([{"name": "audience", "value": "a b"}]);
    let settings =
        json!({"pathPrefix": "/sso", "authorizationParameters": parameters, "apiRoutes": ["/api"]});
    let fixture = OidcFixture::start(settings, json!({})).await;
    let mut browser = fixture.browser().await;
    for (path, status) in [("/api", 401), ("/api/a?b", 401), ("/apiary", 302)] {
        assert_eq!(browser.navigate(path).await.status(), status, "{path}");
    }
    let redirect = browser.navigate("/sso/start").await;
    let location = redirect.header("location").unwrap();
    let query = parse_query(location);
    assert_eq!(
        (&*query["audience"], &query["redirect_uri"]),
        ("a b", &format!("http://{}/sso/callback", browser.host))
    );
    browser.navigate(&fixture.provider.authorize(location).replace("/oauth2/", "/sso/")).await;
    assert_eq!(browser.fetch("/sso/auth").await.status(), 202);
    assert_eq!(browser.fetch("/oauth2/auth").await.text(), "page");
}

#[tokio::test]
async fn custom_claims_replace_standard_ones() {
    let allow = json!([{"claims": [{"claim": "groups", "values": ["math"]}]}]);
    let fixture = OidcFixture::start(
        json!({"groupsClaim": "realm.roles", "emailClaim": "upn"}),
        json!({"allow": allow}),
    )
    .await;
    assert_eq!(
        fixture.logged_in_browser().await.fetch("/").await.status(),
        403,
        "the groups claim must not count"
    );
    fixture.provider.update_state(|state| {
        state.user_info = json!({"sub": "7", "upn": "a@corp", "realm": {"roles": ["math"]}})
    });
    let response = fixture.logged_in_browser().await.fetch("/oauth2/auth").await;
    assert_eq!(
        ["x-auth-request-email", "x-auth-request-groups"].map(|name| response.header(name)),
        [Some("a@corp"), Some("math")]
    );
}

#[tokio::test]
async fn forward_auth_checks_skip_routes_against_forwarded_uri() {
    let proxy = json!({"status": 200, "skipRoutes": [{"pattern": "^/private", "negate": true}]});
    let fixture = OidcFixture::start(json!({"oauth2Proxy": proxy}), json!({})).await;
    let mut browser = fixture.browser().await;
    for (path, headers, status) in [
        ("/a", "", 200),
        ("/", "X-Forwarded-Uri: /private\r\n", 302),
        ("/private", "X-Forwarded-Uri: /a\r\n", 302),
        ("/%70rivate", "", 302),
        ("/a/../private", "", 302),
        ("/oauth2/auth", "", 401),
    ] {
        assert_eq!(browser.send("GET", path, headers).await.status(), status, "{path} {headers}");
    }
    assert_eq!(browser.cookies.len(), 1, "requests that load no page must share one login cookie");
}

#[tokio::test]
async fn proxy_address_does_not_exempt_its_clients() {
    let proxy = json!({"skipNetworks": ["127.0.0.0/8"], "clientAddressHeader": "X-Forwarded-For"});
    let fixture =
        OidcFixture::start(json!({"oauth2Proxy": proxy}), json!({"trustedProxies": ["127.0.0.1"]})).await;
    let mut browser = fixture.browser().await;
    for (headers, status) in [
        ("", 302),
        ("X-Forwarded-For: 127.0.0.2, 192.0.2.1\r\n", 302),
        ("X-Forwarded-For: 127.0.0.2\r\n", 200),
    ] {
        assert_eq!(browser.send("GET", "/", headers).await.status(), status, "{headers}");
    }
}

#[tokio::test]
async fn redirects_plain_http_except_health_checks() {
    let fixture = OidcFixture::start(json!({"oauth2Proxy": {"httpsRedirectPort": 4443}}), json!({})).await;
    let mut browser = fixture.browser().await;
    let response = browser.fetch("/a?b").await;
    assert_eq!((response.status(), response.header("location")), (308, Some("https://127.0.0.1:4443/a?b")));
    assert_eq!(browser.fetch("/ping").await.status(), 200);
}
