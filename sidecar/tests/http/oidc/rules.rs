//! Logins behind proxies, and what rules and limits make of their users.

use serde_json::{Value, json};

use super::Guarded;
use crate::support::provider::query;

#[tokio::test]
async fn behind_proxies_the_login_needs_to_know_that_the_browser_speaks_tls() {
    let unknown = Guarded::start(json!({}), json!({})).await;
    let known = Guarded::start(json!({}), json!({"trustedProxies": ["127.0.0.0/8"]})).await;
    let written = Guarded::start(json!({"redirectUrl": "https://app.example.com/back"}), json!({})).await;
    for (guarded, status, callback) in
        [(&unknown, 503, ""), (&known, 302, "/oauth2/callback"), (&written, 302, "/back")]
    {
        let mut browser = guarded.browser().await;
        browser.host = "app.example.com".to_owned();
        browser.fields = "X-Forwarded-Proto: https\r\n".to_owned();
        let response = browser.open("/").await;
        assert_eq!(response.status(), status);
        if status == 503 {
            assert!(response.text().contains("trustedProxies, or redirectUrl"), "{}", response.text());
            continue;
        }
        let location = response.header("location").unwrap();
        assert_eq!(query(location)["redirect_uri"], format!("https://app.example.com{callback}"));
        let back = guarded.provider.agree(location).replace("/oauth2/callback", callback);
        assert_eq!(browser.open(&back).await.status(), 302);
        assert_eq!(browser.cookies.keys().collect::<Vec<_>>(), ["__Host-_oauth2_proxy"]);
        assert_eq!(browser.open("/").await.status(), 200);
    }
}

#[tokio::test]
async fn only_a_trusted_proxy_says_where_a_browser_is() {
    let as_oauth2_proxy = json!({"oauth2Proxy": {"secure": true}});
    let proxies = json!({"trustedProxies": ["127.0.0.0/8"]});
    for (oidc, more, host, page) in [
        (&as_oauth2_proxy, &proxies, "app.example.com", "/a?b=c"),
        (&as_oauth2_proxy, &json!({}), "login.example.com", "/"),
        (&json!({}), &proxies, "login.example.com", "/"),
    ] {
        let guarded = Guarded::start(oidc.clone(), more.clone()).await;
        let mut browser = guarded.browser().await;
        browser.host = "login.example.com".to_owned();
        browser.fields =
            "X-Forwarded-Proto: https\r\nX-Forwarded-Host: app.example.com\r\nX-Forwarded-Uri: /a?b=c\r\n"
                .to_owned();
        let sent = browser.open("/oauth2/start").await;
        let location = sent.header("location").unwrap();
        assert_eq!(query(location)["redirect_uri"], format!("https://{host}/oauth2/callback"));
        let back = browser.open(&guarded.provider.agree(location)).await;
        assert_eq!((back.status(), back.header("location")), (302, Some(page)));
    }
}

#[tokio::test]
async fn as_with_oauth2_proxy_a_user_who_is_not_let_in_has_no_session() {
    let allow = json!([{"claims": [{"claim": "email", "values": ["*@example.com"]}]}]);
    let guarded = Guarded::start(json!({"oauth2Proxy": {}}), json!({"allow": allow})).await;
    let mut browser = guarded.browser().await;
    for (claim, value, status, text) in [
        ("email", json!("ada@example.org"), 403, "to log in as another one"),
        ("email", json!("Ada@Example.com"), 302, ""),
        ("email_verified", json!(false), 403, "not verified"),
    ] {
        browser.cookies.clear();
        guarded.provider.change(move |books| books.claims[claim] = value.clone());
        let response = browser.log_in(&guarded.provider, "/").await;
        assert_eq!((response.status(), browser.cookies.len()), (status, usize::from(status == 302)));
        assert!(response.text().contains(text), "{}", response.text());
    }
}

#[tokio::test]
async fn rules_say_who_may_do_what_without_or_after_a_login() {
    let allow = json!([{"claims": [{"claim": "email", "values": ["*@example.com"]}, {"claim": "acr", "values": ["1"]}]}]);
    let public = json!([{"path": {"value": "/assets"}}, {"method": "OPTIONS"}]);
    let guarded = Guarded::start(json!({}), json!({"allow": allow, "public": public})).await;
    guarded.provider.change(|books| books.user_info = json!({"sub": "7", "acr": "1", "name": "Ada"}));
    let mut browser = guarded.browser().await;
    browser.fields = "X-Forwarded-User: root\r\n".to_owned();
    assert_eq!(browser.fetch("/assets/a.css").await.status(), 200);
    assert_eq!(browser.send("OPTIONS", "/", "").await.status(), 200);
    assert!(guarded.backend.requests().iter().all(|request| request.header("x-forwarded-user").is_none()));
    for path in ["/", "/assets/../a", "/assets/..%2Fa", "/assets2", "/oauth2/userinfo", "/oauth2/auth"] {
        assert_eq!(browser.fetch(path).await.status(), 401, "{path}");
    }
    browser.log_in(&guarded.provider, "/").await;
    assert_eq!(browser.fetch("/").await.status(), 200);
    browser.fetch("/assets/a.css").await;
    assert_eq!(guarded.backend.requests().last().unwrap().header("x-forwarded-user"), Some("7"));
    let user = browser.fetch("/oauth2/userinfo").await;
    let expected = json!({"user": "7", "email": "ada@example.com", "groups": ["math", "code"]});
    assert_eq!(serde_json::from_str::<Value>(&user.text()).unwrap(), expected);
    let auth = browser.fetch("/oauth2/auth").await;
    assert_eq!((auth.status(), auth.header("x-auth-request-email")), (202, Some("ada@example.com")));
    for (query, status) in [
        ("allowed_groups=art,code", 202),
        ("allowed_groups=art", 403),
        ("allowed_groups=", 403),
        ("allowed_email_domains=example.com&allowed_groups=art", 403),
        ("allowed_emails=ada@example.com", 202),
    ] {
        assert_eq!(browser.fetch(&format!("/oauth2/auth?{query}")).await.status(), status, "{query}");
    }

    guarded.provider.change(|books| books.claims["email"] = json!("ada@example.org"));
    browser.cookies.clear();
    browser.log_in(&guarded.provider, "/").await;
    assert_eq!(browser.open("/").await.status(), 403);
    assert_eq!(browser.fetch("/oauth2/auth").await.status(), 403);
    let out = browser.open("/oauth2/sign_out?rd=/bye").await;
    let location = out.header("location").unwrap();
    let expected = format!("http://{}/bye", browser.host);
    assert!(location.starts_with(&format!("{}/end?", guarded.provider.issuer)), "{location}");
    assert_eq!(query(location)["post_logout_redirect_uri"], expected);
    assert!(browser.cookies.is_empty());
}

#[tokio::test]
async fn a_limit_may_go_by_who_has_logged_in() {
    let limits = json!([{"name": "each", "scope": "User", "requests": 2, "per": "1h"}]);
    let public = json!([{"path": {"value": "/assets"}}]);
    let guarded = Guarded::start(json!({}), json!({"rateLimits": limits, "public": public})).await;
    let (mut one, mut same) = (guarded.logged_in().await, guarded.logged_in().await);
    guarded.provider.change(|books| {
        (books.claims["sub"], books.user_info["sub"]) = (json!("8"), json!("8"));
    });
    let mut other = guarded.logged_in().await;
    assert_eq!((one.fetch("/").await.status(), same.fetch("/").await.status()), (200, 200));
    assert_eq!((one.fetch("/").await.status(), same.fetch("/").await.status()), (429, 429));
    assert_eq!(other.fetch("/").await.status(), 200);
    let mut stranger = guarded.browser().await;
    for _ in 0..3 {
        assert_eq!(stranger.fetch("/assets/a.css").await.status(), 200, "no user's");
    }
}

#[tokio::test]
async fn forwards_200_groups() {
    let guarded = Guarded::start(json!({}), json!({})).await;
    let groups: Vec<_> = (0..200).map(|number| format!("{number:036}")).collect();
    guarded.provider.change(|books| books.claims["groups"] = json!(groups));
    let mut browser = guarded.logged_in().await;
    assert_eq!(browser.open("/").await.status(), 200);
    let expected = groups.join(",");
    assert_eq!(guarded.backend.requests()[0].header("x-forwarded-groups"), Some(&*expected));
    assert_eq!(browser.fetch("/oauth2/auth").await.header("x-auth-request-groups"), Some(&*expected));
}

#[tokio::test]
async fn escapes_commas_in_single_group() {
    let guarded = Guarded::start(json!({}), json!({})).await;
    guarded.provider.change(|books| books.claims["groups"] = json!("guests,admins"));
    assert_eq!(guarded.logged_in().await.fetch("/").await.status(), 200);
    assert_eq!(guarded.backend.requests()[0].header("x-forwarded-groups"), Some("guests%2Cadmins"));
}

#[tokio::test]
async fn auth_query_keeps_ldap_names_whole() {
    let guarded = Guarded::start(json!({}), json!({})).await;
    guarded.provider.change(|books| books.claims["groups"] = json!(["o=Acme", "ou=groups", "team=b"]));
    let mut browser = guarded.logged_in().await;
    for (groups, status) in
        [("cn=admins,dc=example,o=Acme", 403), ("gidNumber=500,ou=groups", 403), ("team=a,team=b", 202)]
    {
        let response = browser.fetch(&format!("/oauth2/auth?allowed_groups={groups}")).await;
        assert_eq!(response.status(), status, "{groups}");
    }
}

#[tokio::test]
async fn auth_query_keeps_commas_in_groups() {
    let guarded = Guarded::start(json!({}), json!({})).await;
    guarded.provider.change(|books| books.claims["groups"] = json!(["OU=Berlin", "a,b"]));
    let mut browser = guarded.logged_in().await;
    for (groups, status) in [("CN=Admins,OU=Berlin", 403), ("a,b", 403), ("c,%22a,b%22", 202)] {
        let response = browser.fetch(&format!("/oauth2/auth?allowed_groups={groups}")).await;
        assert_eq!(response.status(), status, "{groups}");
    }
}
