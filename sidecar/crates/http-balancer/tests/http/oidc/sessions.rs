//! Tests for OIDC session cookies and session refresh.

use std::fs;

use futures::future::join_all;
use http::Request;
use serde_json::json;

use super::OidcFixture;
use crate::support::{
    h2::H2Client,
    provider::{OidcProviderState, parse_query, raw_response},
    with_step_timeout,
};

#[tokio::test]
async fn session_works_with_split_http2_cookies() {
    let fixture = OidcFixture::start(json!({}), json!({})).await;
    let browser = fixture.logged_in_browser().await;
    let session = format!("_oauth2_proxy={}", browser.cookies["_oauth2_proxy"]);
    let mut request = Request::get(format!("http://{}/", browser.host)).body(()).unwrap();
    for cookie in ["theme=dark", &session, "a=b"] {
        request.headers_mut().append("cookie", cookie.parse().unwrap());
    }
    let client = H2Client::connect(fixture.sidecar.address()).await;
    let response = with_step_timeout("a response", client.start_request(request).await).await.unwrap();
    assert_eq!(response.status(), 200);
    let requests = fixture.backend.requests();
    assert_eq!(requests[0].header("cookie"), Some("theme=dark; a=b"));
    assert_eq!(requests[0].header("x-forwarded-user"), Some("7"));
}

#[tokio::test]
async fn rejects_tampered_or_rotated_out_session() {
    let fixture = OidcFixture::start(json!({}), json!({})).await;
    let mut browser = fixture.logged_in_browser().await;
    assert_eq!(browser.fetch("/").await.status(), 200);
    let valid = browser.cookies["_oauth2_proxy"].clone();
    let last = if valid.ends_with('A') { "Q" } else { "A" };
    for tampered in
        [format!("{}{last}", &valid[..valid.len() - 1]), valid[..9].to_owned(), "1".to_owned(), String::new()]
    {
        browser.cookies.insert("_oauth2_proxy".to_owned(), tampered.clone());
        assert_eq!(browser.fetch("/").await.status(), 401, "{tampered}");
    }
    browser.cookies.insert("_oauth2_proxy".to_owned(), valid);
    let secret = fixture.secrets.path().join("cookie");
    for (text, status) in [
        ("another-secret-1\n0123456789abcdef", 200),
        ("short\n0123456789abcdef", 200),
        ("", 401),
        ("another-secret-1", 401),
    ] {
        fs::write(&secret, text).unwrap();
        for _ in 0..=sidecar_base::watched_file::POLLS_UNTIL_BROKEN {
            fixture.sidecar.keyring.oidc_clients.refresh();
        }
        let response = browser.fetch("/").await;
        assert_eq!(response.status(), status, "{text}");
        assert!(
            status == 200 || response.text().contains("a cookie secret that is no longer in use"),
            "{}",
            response.text()
        );
    }
    assert_eq!(browser.log_in(&fixture.provider, "/").await.status(), 302);
    assert_eq!(browser.fetch("/").await.status(), 200);
}

#[tokio::test]
async fn concurrent_requests_share_one_refresh() {
    let fixture = OidcFixture::start(json!({"refresh": "0s"}), json!({})).await;
    let browser = fixture.logged_in_browser().await;
    fixture.provider.update_state(|state| state.claims["groups"] = json!(["art"]));
    let fetches = (0..8).map(|_| async {
        let mut tab = fixture.browser().await;
        tab.cookies.clone_from(&browser.cookies);
        let response = tab.fetch("/").await;
        (response.status(), tab.cookies)
    });
    let responses = join_all(fetches).await;
    assert!(responses.iter().all(|(status, cookies)| *status == 200 && *cookies != browser.cookies));
    assert!(
        responses.iter().all(|(_, cookies)| *cookies == responses[0].1),
        "all tabs must get the same session"
    );
    assert_eq!(fixture.provider.state.lock().unwrap().refresh_count, 1);
    let requests = fixture.backend.requests();
    assert!(requests.iter().all(|request| request.header("x-forwarded-groups") == Some("art")));

    fixture.provider.update_state(|state| state.allow_refresh = false);
    let mut tab = fixture.browser().await;
    tab.cookies.clone_from(&responses[0].1);
    let expired = tab.fetch("/").await;
    assert_eq!(expired.status(), 401);
    assert!(expired.text().contains("revoked by the issuer"), "{}", expired.text());
    assert_eq!(tab.navigate("/").await.status(), 302);
}

#[tokio::test]
async fn rejects_refresh_with_different_subject() {
    let fixture = OidcFixture::start(json!({"refresh": "0s"}), json!({})).await;
    let mut browser = fixture.logged_in_browser().await;
    fixture.provider.update_state(|state| state.claims["sub"] = json!("8"));
    let response = browser.fetch("/").await;
    assert_eq!(response.status(), 401, "{}", response.text());
    assert_eq!(fixture.backend.requests().len(), 0);
}

#[tokio::test]
async fn incomplete_refresh_keeps_new_refresh_token() {
    let fixture = OidcFixture::start(json!({"refresh": "0s"}), json!({})).await;
    let mut browser = fixture.logged_in_browser().await;
    let changes: [fn(&mut OidcProviderState); 3] = [
        |state| state.user_info = json!({"sub": "8"}),
        |state| (state.user_info, state.clock_skew_secs) = (json!({"sub": "7"}), -3600),
        |state| state.clock_skew_secs = 0,
    ];
    for (change, refreshes) in changes.into_iter().zip(1..) {
        fixture.provider.update_state(change);
        let before = browser.cookies.clone();
        assert_eq!(browser.fetch("/").await.status(), 200, "{refreshes}");
        assert_ne!(browser.cookies, before);
        assert_eq!(fixture.provider.state.lock().unwrap().refresh_count, refreshes);
    }
    let requests = fixture.backend.requests();
    assert!(requests.iter().all(|request| request.header("x-forwarded-groups") == Some("math,code")));
}

#[tokio::test]
async fn sign_out_does_not_refresh_session() {
    let fixture = OidcFixture::start(json!({"refresh": "0s", "forwardIdToken": true}), json!({})).await;
    let mut browser = fixture.logged_in_browser().await;
    let sign_out = browser.navigate("/oauth2/sign_out").await;
    let params = parse_query(sign_out.header("location").unwrap().split_once('?').unwrap().1);
    assert!(
        params["id_token_hint"].starts_with("ey"),
        "without id_token_hint the issuer would ask the user to confirm"
    );
    assert!(browser.cookies.is_empty());
    fixture.logged_in_browser().await;
    assert_eq!(fixture.provider.state.lock().unwrap().refresh_count, 0);
}

#[tokio::test]
async fn public_path_refreshes_optional_session() {
    let public = json!({"public": [{"path": {"value": "/public"}}]});
    let fixture = OidcFixture::start(json!({"refresh": "0s"}), public).await;
    let mut browser = fixture.logged_in_browser().await;
    let before = browser.cookies.clone();
    assert_eq!(browser.fetch("/public").await.status(), 200);
    assert_ne!(browser.cookies, before, "the cookie must be updated because its refresh token was consumed");
    fixture.provider.update_state(|state| state.allow_refresh = false);
    assert_eq!(browser.fetch("/public").await.status(), 200);
    assert_eq!(browser.fetch("/private").await.status(), 401);
    let requests = fixture.backend.requests();
    let users: Vec<_> = requests.iter().map(|request| request.header("x-forwarded-user")).collect();
    assert_eq!(users, [Some("7"), None]);
}

#[tokio::test]
async fn session_survives_issuer_outage() {
    let fixture = OidcFixture::start(json!({"refresh": "0s"}), json!({})).await;
    let mut browser = fixture.logged_in_browser().await;
    let broken = raw_response("502 Bad Gateway", "text/html", "<html>");
    fixture.provider.update_state(|state| state.token_response_override = Some(broken));
    assert_eq!(browser.fetch("/").await.status(), 200);
    assert_eq!(browser.fetch("/").await.status(), 200);
}

#[tokio::test]
async fn splits_large_session_and_rejects_oversized() {
    let tokens = json!({"forwardIdToken": true, "forwardAccessToken": true});
    let fixture = OidcFixture::start(tokens, json!({})).await;
    let groups = |count: usize| {
        move |state: &mut OidcProviderState| {
            // Random IDs, because sessions are compressed.
            let groups: Vec<_> = (0..count).map(|_| format!("{:032x}", fastrand::u128(..))).collect();
            state.claims["groups"] = json!(groups);
        }
    };
    fixture.provider.update_state(groups(300));
    let mut browser = fixture.logged_in_browser().await;
    assert!(browser.cookies.len() > 1);
    browser.extra_headers = "Authorization: Basic YTpi\r\n".to_owned();
    assert_eq!(browser.fetch("/").await.status(), 200);
    let requests = fixture.backend.requests();
    let authorization = requests[0].header("authorization").unwrap();
    assert!(authorization.starts_with("Bearer ey") && requests[0].header("cookie").is_none());
    assert_eq!(requests[0].header("x-forwarded-access-token"), Some("access"));
    fixture.provider.update_state(groups(2000));
    browser.cookies.clear();
    let response = browser.log_in(&fixture.provider, "/").await;
    assert_eq!(response.status(), 502);
    assert!(response.text().contains("too large for cookies"), "{}", response.text());
}
