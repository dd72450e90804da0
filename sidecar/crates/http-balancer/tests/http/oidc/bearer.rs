//! Tests for bearer tokens next to sessions.

use serde_json::json;

use super::OidcFixture;
use crate::support::provider::MockOidcProvider;

#[tokio::test]
async fn bearer_token_replaces_session() {
    let other = MockOidcProvider::start().await;
    let unknown = MockOidcProvider::start().await;
    let tokens =
        json!({"audiences": ["api"], "extraIssuers": [{"issuer": other.issuer, "audience": "jobs"}]});
    let allow = json!([{"claims": [{"claim": "groups", "values": ["code"]}]}]);
    let fixture = OidcFixture::start(json!({"bearerTokens": tokens}), json!({"allow": allow})).await;
    let own = &fixture.provider;
    let mut browser = fixture.logged_in_browser().await;
    for (signer, mut claims, status) in [
        (own, json!({}), 200),
        (own, json!({"aud": ["x", "api"]}), 200),
        (&other, json!({"aud": "jobs"}), 200),
        (own, json!({"groups": ["art"]}), 403),
        (own, json!({"aud": "jobs"}), 401),
        (&other, json!({"aud": "api"}), 401),
        (own, json!({"exp": 1}), 401),
        (&unknown, json!({}), 401),
        (&other, json!({"iss": own.issuer}), 401),
    ] {
        claims["sub"] = json!("robot");
        claims.as_object_mut().unwrap().entry("groups").or_insert(json!(["code"]));
        browser.extra_headers = format!("Authorization: Bearer {}\r\n", signer.bearer_token(&claims));
        // The second request is answered from the cache.
        for _ in 0..2 {
            assert_eq!(browser.fetch("/").await.status(), status, "{claims}");
        }
    }
    assert!(
        fixture.backend.requests().iter().all(|request| request.header("x-forwarded-user") == Some("robot"))
    );
    browser.extra_headers = "Authorization: Bearer for-the-application\r\n".to_owned();
    assert_eq!(browser.fetch("/").await.status(), 200, "an opaque token must not hide the session");
}

#[tokio::test]
async fn bearer_token_is_ignored_by_default() {
    let fixture = OidcFixture::start(json!({}), json!({})).await;
    let mut browser = fixture.browser().await;
    browser.extra_headers =
        format!("Authorization: Bearer {}\r\n", fixture.provider.bearer_token(&json!({"sub": "7"})));
    assert_eq!(browser.fetch("/").await.status(), 401);
}
