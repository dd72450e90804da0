//! Tests for logins and sign-outs that do not take the usual path.

use serde_json::json;

use super::OidcFixture;
use crate::support::provider::parse_query;

#[tokio::test]
async fn late_callback_returns_to_its_page() {
    let fixture = OidcFixture::start(json!({}), json!({})).await;
    let mut browser = fixture.browser().await;
    let mut callbacks = Vec::new();
    for number in 0..5 {
        let redirect = browser.navigate(&format!("/tab?n={number}")).await;
        callbacks.push(fixture.provider.authorize(redirect.header("location").unwrap()));
    }
    // The first tab's attempt has been evicted and there is no session yet, so its login starts over.
    let restart = browser.navigate(&callbacks[0]).await;
    let finish = browser.navigate(&fixture.provider.authorize(restart.header("location").unwrap())).await;
    assert_eq!(finish.header("location"), Some("/tab?n=0"));
    for (number, callback) in callbacks.iter().enumerate() {
        assert_eq!(browser.navigate(callback).await.header("location"), Some(&*format!("/tab?n={number}")));
    }
}

#[tokio::test]
async fn completes_login_below_stripped_prefix() {
    let fixture =
        OidcFixture::start(json!({"redirectUrl": "http://a.test/app/oauth2/callback"}), json!({})).await;
    assert_eq!(fixture.logged_in_browser().await.fetch("/").await.status(), 200);
}

#[tokio::test]
async fn user_info_failure_matters_only_for_missing_access_claims() {
    for (claim, verified, status) in
        [("groups", json!(true), 302), ("acr", json!(true), 502), ("groups", json!(null), 502)]
    {
        let allow = json!([{"claims": [{"claim": claim, "values": ["*"]}]}]);
        let fixture = OidcFixture::start(json!({}), json!({"allow": allow})).await;
        fixture.provider.update_state(|state| {
            state.user_info_failure = Some("503 Service Unavailable");
            if !verified.is_null() {
                state.claims["email_verified"] = verified;
            }
        });
        assert_eq!(fixture.browser().await.log_in(&fixture.provider, "/").await.status(), status, "{claim}");
    }
}

#[tokio::test]
async fn sign_out_satisfies_okta_and_cognito() {
    let fixture = OidcFixture::start(json!({}), json!({})).await;
    fixture.provider.update_state(|state| state.requires_logout_hint = true);
    let mut browser = fixture.logged_in_browser().await;
    let query = parse_query(browser.navigate("/oauth2/sign_out").await.header("location").unwrap());
    assert!(query["id_token_hint"].starts_with("ey"));
    assert_eq!(query["logout_uri"], format!("http://{}/", browser.host));
    let again = browser.navigate("/oauth2/sign_out").await;
    assert_eq!(again.header("location"), Some("/"), "without a hint, the issuer would show an error");
}

#[tokio::test]
async fn sign_out_follows_target_at_issuer() {
    let fixture =
        OidcFixture::start(json!({"oauth2Proxy": {}, "redirectHosts": ["127.0.0.1:*"]}), json!({})).await;
    let target = format!("{}/logout?token=", fixture.provider.issuer);
    let mut browser = fixture.logged_in_browser().await;
    let response = browser.navigate(&format!("/oauth2/sign_out?rd={target}%7Bid_token%7D")).await;
    assert!(response.header("location").unwrap().starts_with(&format!("{target}ey")));
}
