//! What requests with a session are, and how it is renewed.

use std::fs;

use futures::future::join_all;
use http::Request;
use serde_json::json;

use super::Guarded;
use crate::support::{
    h2::H2Client,
    in_time,
    provider::{Books, query, with_body},
};

#[tokio::test]
async fn a_session_is_the_same_in_http2_where_each_cookie_has_a_field() {
    let guarded = Guarded::start(json!({}), json!({})).await;
    let browser = guarded.logged_in().await;
    let session = format!("_oauth2_proxy={}", browser.cookies["_oauth2_proxy"]);
    let mut request = Request::get(format!("http://{}/", browser.host)).body(()).unwrap();
    for cookie in ["theme=dark", &session, "a=b"] {
        request.headers_mut().append("cookie", cookie.parse().unwrap());
    }
    let client = H2Client::connect(guarded.sidecar.address()).await;
    let response = in_time("a response", client.begin(request).await).await.unwrap();
    assert_eq!(response.status(), 200);
    let requests = guarded.backend.requests();
    assert_eq!(requests[0].header("cookie"), Some("theme=dark; a=b"));
    assert_eq!(requests[0].header("x-forwarded-user"), Some("7"));
}

#[tokio::test]
async fn a_session_that_was_changed_or_is_of_a_former_secret_is_none() {
    let guarded = Guarded::start(json!({}), json!({})).await;
    let mut browser = guarded.logged_in().await;
    assert_eq!(browser.fetch("/").await.status(), 200);
    let good = browser.cookies["_oauth2_proxy"].clone();
    let last = if good.ends_with('A') { "Q" } else { "A" };
    for bad in
        [format!("{}{last}", &good[..good.len() - 1]), good[..9].to_owned(), "1".to_owned(), String::new()]
    {
        browser.cookies.insert("_oauth2_proxy".to_owned(), bad.clone());
        assert_eq!(browser.fetch("/").await.status(), 401, "{bad}");
    }
    browser.cookies.insert("_oauth2_proxy".to_owned(), good);
    let secret = guarded.secrets.path().join("cookie");
    for (text, status) in
        [("another-secret-1\n0123456789abcdef", 200), ("short", 200), ("another-secret-1", 401)]
    {
        fs::write(&secret, text).unwrap();
        // It is read when nothing has written to it since the look before.
        for _ in 0..2 {
            guarded.sidecar.keyring.logins.refresh();
        }
        let response = browser.fetch("/").await;
        assert_eq!(response.status(), status, "{text}");
        assert!(
            status == 200 || response.text().contains("a cookie secret that is no longer in use"),
            "{}",
            response.text()
        );
    }
    assert_eq!(browser.log_in(&guarded.provider, "/").await.status(), 302);
    assert_eq!(browser.fetch("/").await.status(), 200);
}

#[tokio::test]
async fn an_issuer_is_asked_once_for_a_session_however_many_requests_need_it() {
    let guarded = Guarded::start(json!({"refresh": "0s"}), json!({})).await;
    let browser = guarded.logged_in().await;
    guarded.provider.change(|books| books.claims["groups"] = json!(["art"]));
    let fetches = (0..8).map(|_| async {
        let mut tab = guarded.browser().await;
        tab.cookies.clone_from(&browser.cookies);
        let response = tab.fetch("/").await;
        (response.status(), tab.cookies)
    });
    let responses = join_all(fetches).await;
    assert!(responses.iter().all(|(status, cookies)| *status == 200 && *cookies != browser.cookies));
    assert!(responses.iter().all(|(_, cookies)| *cookies == responses[0].1), "all get the same session");
    assert_eq!(guarded.provider.books.lock().unwrap().refreshes, 1);
    let requests = guarded.backend.requests();
    assert!(requests.iter().all(|request| request.header("x-forwarded-groups") == Some("art")));

    guarded.provider.change(|books| books.refreshable = false);
    let mut tab = guarded.browser().await;
    tab.cookies.clone_from(&responses[0].1);
    let over = tab.fetch("/").await;
    assert_eq!(over.status(), 401);
    assert!(over.text().contains("the issuer has ended it"), "{}", over.text());
    assert_eq!(tab.open("/").await.status(), 302);
}

#[tokio::test]
async fn a_session_never_becomes_that_of_another_user() {
    let guarded = Guarded::start(json!({"refresh": "0s"}), json!({})).await;
    let mut browser = guarded.logged_in().await;
    guarded.provider.change(|books| books.claims["sub"] = json!("8"));
    let response = browser.fetch("/").await;
    assert_eq!(response.status(), 401, "{}", response.text());
    assert_eq!(guarded.backend.requests().len(), 0);
}

#[tokio::test]
async fn a_refresh_that_returns_too_little_loses_no_refresh_token() {
    let guarded = Guarded::start(json!({"refresh": "0s"}), json!({})).await;
    let mut browser = guarded.logged_in().await;
    let changes: [fn(&mut Books); 3] = [
        |books| books.user_info = json!({"sub": "8"}),
        |books| (books.user_info, books.ahead) = (json!({"sub": "7"}), -3600),
        |books| books.ahead = 0,
    ];
    for (change, refreshes) in changes.into_iter().zip(1..) {
        guarded.provider.change(change);
        let before = browser.cookies.clone();
        assert_eq!(browser.fetch("/").await.status(), 200, "{refreshes}");
        assert_ne!(browser.cookies, before);
        assert_eq!(guarded.provider.books.lock().unwrap().refreshes, refreshes);
    }
    let requests = guarded.backend.requests();
    assert!(requests.iter().all(|request| request.header("x-forwarded-groups") == Some("math,code")));
}

#[tokio::test]
async fn a_session_that_ends_is_not_refreshed_for_that() {
    let guarded = Guarded::start(json!({"refresh": "0s", "forwardIdToken": true}), json!({})).await;
    let mut browser = guarded.logged_in().await;
    let out = browser.open("/oauth2/sign_out").await;
    let asked = query(out.header("location").unwrap().split_once('?').unwrap().1);
    assert!(asked["id_token_hint"].starts_with("ey"), "the issuer would ask whether the user means it");
    assert!(browser.cookies.is_empty());
    guarded.logged_in().await;
    assert_eq!(guarded.provider.books.lock().unwrap().refreshes, 0);
}

#[tokio::test]
async fn a_public_page_renews_a_session_and_is_served_without_one_too() {
    let public = json!({"public": [{"path": {"value": "/public"}}]});
    let guarded = Guarded::start(json!({"refresh": "0s"}), public).await;
    let mut browser = guarded.logged_in().await;
    let before = browser.cookies.clone();
    assert_eq!(browser.fetch("/public").await.status(), 200);
    assert_ne!(browser.cookies, before, "the issuer has taken the token that was in it");
    guarded.provider.change(|books| books.refreshable = false);
    assert_eq!(browser.fetch("/public").await.status(), 200);
    assert_eq!(browser.fetch("/private").await.status(), 401);
    let requests = guarded.backend.requests();
    let users: Vec<_> = requests.iter().map(|request| request.header("x-forwarded-user")).collect();
    assert_eq!(users, [Some("7"), None]);
}

#[tokio::test]
async fn a_session_outlives_an_issuer_that_fails() {
    let guarded = Guarded::start(json!({"refresh": "0s"}), json!({})).await;
    let mut browser = guarded.logged_in().await;
    let broken = with_body("502 Bad Gateway", "text/html", "<html>");
    guarded.provider.change(|books| books.broken = Some(broken));
    assert_eq!(browser.fetch("/").await.status(), 200);
    assert_eq!(browser.fetch("/").await.status(), 200);
}

#[tokio::test]
async fn a_large_session_is_cut_and_a_larger_one_refused() {
    let tokens = json!({"forwardIdToken": true, "forwardAccessToken": true});
    let guarded = Guarded::start(tokens, json!({})).await;
    let groups = |count: usize| {
        move |books: &mut Books| {
            let groups: Vec<_> = (0..count).map(|number| format!("group-{number:04}")).collect();
            books.claims["groups"] = json!(groups);
        }
    };
    guarded.provider.change(groups(300));
    let mut browser = guarded.logged_in().await;
    assert!(browser.cookies.len() > 1);
    browser.fields = "Authorization: Basic YTpi\r\n".to_owned();
    assert_eq!(browser.fetch("/").await.status(), 200);
    let requests = guarded.backend.requests();
    let authorization = requests[0].header("authorization").unwrap();
    assert!(authorization.starts_with("Bearer ey") && requests[0].header("cookie").is_none());
    assert_eq!(requests[0].header("x-forwarded-access-token"), Some("access"));
    guarded.provider.change(groups(2000));
    browser.cookies.clear();
    let response = browser.log_in(&guarded.provider, "/").await;
    assert_eq!(response.status(), 502);
    assert!(response.text().contains("larger than cookies hold"), "{}", response.text());
}
