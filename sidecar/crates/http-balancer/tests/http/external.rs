//! External authorization tests.

use serde_json::{Value, json};

use crate::support::{MockBackend, RawClient, TestSidecar, TestSite, refusing_address};

/// Starts an authorization service that decides by cookie and redirects unknown users to a login page.
async fn auth_service() -> MockBackend {
    MockBackend::start(|mut conn| async move {
        while let Some(request) = conn.read_request().await {
            conn
                .send(match request.header("cookie") {
                    Some("user=ada") => "HTTP/1.1 200 OK\r\nX-User: ada\r\nX-Other: a\r\nContent-Length: 0\r\n\r\n",
                    Some("user=eve") => "HTTP/1.1 403 Forbidden\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}",
                    Some("user=bug") => "HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n",
                    _ => "HTTP/1.1 302 Found\r\nLocation: https://login.test/\r\nSet-Cookie: a=b\r\nX-Secret: c\r\nContent-Length: 0\r\n\r\n",
                })
                .await;
        }
    })
    .await
}

async fn start_with_external_auth(url: String, backend: &MockBackend) -> TestSidecar {
    let external: Value = json!({"url": url, "responseHeaders": ["X-User"]});
    let fields = json!({"authentication": {"external": external}});
    let sidecar = TestSidecar::with_config(fields, vec![TestSite::new("primary", &[backend.address])]);
    sidecar.wait_ready().await;
    sidecar
}

async fn post_as(client: &mut RawClient, user: &str) -> crate::support::HttpMessage {
    let headers = format!(
        "Host: a\r\nCookie: user={user}\r\nX-User: root\r\nX-Forwarded-Uri: /public\r\nX_Forwarded_Uri: /public\r\n\
         X-Original-URL: https://a/public\r\nX-Original-URI: /public\r\nX-Real-IP: 10.0.0.1\r\nForwarded: for=10.0.0.1\r\n"
    );
    client.send(format!("POST /private?a HTTP/1.1\r\n{headers}Content-Length: 3\r\n\r\nabc")).await;
    client.receive().await.unwrap()
}

#[tokio::test]
async fn service_decides_from_request_headers() {
    let service = auth_service().await;
    let backend = MockBackend::named("a").await;
    let sidecar = start_with_external_auth(format!("http://{}/check", service.address), &backend).await;
    let mut client = sidecar.client().await;
    assert_eq!(post_as(&mut client, "ada").await.status(), 200);
    let [request] = &backend.requests()[..] else { panic!("{:?}", backend.requests()) };
    assert_eq!(
        (request.header("x-user"), request.header("x-other"), &*request.text()),
        (Some("ada"), None, "abc")
    );
    let check = &service.requests()[0];
    assert_eq!(check.start_line, "GET /check HTTP/1.1");
    for name in ["x_forwarded_uri", "x-original-url", "x-original-uri", "forwarded"] {
        assert_eq!(
            check.header(name),
            None,
            "client-supplied {name} must be stripped because the service may trust it"
        );
    }
    for (name, value) in [
        ("x-forwarded-method", "POST"),
        ("x-forwarded-uri", "/private?a"),
        ("x-forwarded-host", "a"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-real-ip", "127.0.0.1"),
    ] {
        assert_eq!(check.header(name), Some(value), "{name}");
    }
    let denied = post_as(&mut sidecar.client().await, "eve").await;
    assert_eq!((denied.status(), &*denied.text()), (403, "{}"));
    assert_eq!(denied.header("content-type"), Some("application/json"));
    let redirected = post_as(&mut sidecar.client().await, "nobody").await;
    assert_eq!((redirected.status(), redirected.header("location")), (302, Some("https://login.test/")));
    assert_eq!((redirected.header("set-cookie"), redirected.header("x-secret")), (Some("a=b"), None));
    assert_eq!(backend.requests().len(), 1);
}

#[tokio::test]
async fn fails_closed_when_service_fails() {
    let service = auth_service().await;
    let backend = MockBackend::named("a").await;
    for address in [service.address, refusing_address()] {
        let url = format!("http://{address}/check?token=hush");
        let sidecar = start_with_external_auth(url.clone(), &backend).await;
        let response = post_as(&mut sidecar.client().await, "bug").await;
        assert_eq!(response.status(), 503, "{url}");
        let text = response.text();
        assert!(
            text.contains("authorization request failed") && !text.contains(&address.to_string()),
            "{text}"
        );
    }
    assert_eq!(backend.requests().len(), 0);
}

#[tokio::test]
async fn forwards_non_ascii_denial_headers() {
    let denial = "HTTP/1.1 302 Found\r\nLocation: /büro\r\nContent-Length: 0\r\n\r\n";
    let service = MockBackend::returning(denial).await;
    let sidecar =
        start_with_external_auth(format!("http://{}/check", service.address), &MockBackend::named("a").await)
            .await;
    assert_eq!(sidecar.get("/").await.header("location"), Some("/büro"));
}

#[tokio::test]
async fn renewed_cookies_reach_client_over_reused_connection() {
    // The service counts the requests of each connection, and closes it instead of answering the third.
    let service = MockBackend::start(|mut conn| async move {
        for number in 1..=2 {
            conn.read_request().await;
            let cookies = format!("Set-Cookie: n={number}\r\nSet-Cookie: b=c\r\n");
            conn.send(format!("HTTP/1.1 200 OK\r\n{cookies}Content-Length: 0\r\n\r\n")).await;
        }
        conn.read_request().await;
    })
    .await;
    let backend = MockBackend::named("a").await;
    let sidecar = start_with_external_auth(format!("http://{}/check", service.address), &backend).await;
    let mut client = sidecar.client().await;
    for expected in ["n=1", "n=2", "n=1"] {
        let response = post_as(&mut client, "ada").await;
        let cookies: Vec<_> =
            response.headers.iter().filter_map(|line| line.strip_prefix("set-cookie: ")).collect();
        assert_eq!(cookies, [expected, "b=c"]);
    }
}
