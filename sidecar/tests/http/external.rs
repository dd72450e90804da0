//! A service that is asked who is let in.

use serde_json::{Value, json};

use crate::support::{Backend, Client, Sidecar, Site, refusing};

/// Lets in who has the right cookie, and sends others to its page.
async fn service() -> Backend {
    Backend::start(|mut visit| async move {
        while let Some(request) = visit.request().await {
            visit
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

async fn guarded(url: String, backend: &Backend) -> Sidecar {
    let external: Value = json!({"url": url, "responseHeaders": ["X-User"]});
    let fields = json!({"authentication": {"external": external}});
    let sidecar = Sidecar::with_config(fields, vec![Site::new("primary", &[backend.address])]);
    sidecar.ready().await;
    sidecar
}

async fn post(client: &mut Client, cookie: &str) -> crate::support::Message {
    let fields = format!(
        "Host: a\r\nCookie: user={cookie}\r\nX-User: root\r\nX-Forwarded-Uri: /public\r\nX_Forwarded_Uri: /public\r\n\
         X-Original-URL: https://a/public\r\nX-Original-URI: /public\r\nX-Real-IP: 10.0.0.1\r\nForwarded: for=10.0.0.1\r\n"
    );
    client.send(format!("POST /private?a HTTP/1.1\r\n{fields}Content-Length: 3\r\n\r\nabc")).await;
    client.receive().await.unwrap()
}

#[tokio::test]
async fn a_service_decides_by_the_head_of_a_request() {
    let (service, backend) = (service().await, Backend::named("a").await);
    let sidecar = guarded(format!("http://{}/check", service.address), &backend).await;
    let mut client = sidecar.client().await;
    assert_eq!(post(&mut client, "ada").await.status(), 200);
    let [request] = &backend.requests()[..] else { panic!("{:?}", backend.requests()) };
    assert_eq!(
        (request.header("x-user"), request.header("x-other"), &*request.text()),
        (Some("ada"), None, "abc")
    );
    let asked = &service.requests()[0];
    assert_eq!(asked.start, "GET /check HTTP/1.1");
    for name in ["x_forwarded_uri", "x-original-url", "x-original-uri", "forwarded"] {
        assert_eq!(asked.header(name), None, "a service may go by {name}, which the client has written");
    }
    for (name, value) in [
        ("x-forwarded-method", "POST"),
        ("x-forwarded-uri", "/private?a"),
        ("x-forwarded-host", "a"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-real-ip", "127.0.0.1"),
    ] {
        assert_eq!(asked.header(name), Some(value), "{name}");
    }
    let refused = post(&mut sidecar.client().await, "eve").await;
    assert_eq!((refused.status(), &*refused.text()), (403, "{}"));
    assert_eq!(refused.header("content-type"), Some("application/json"));
    let sent = post(&mut sidecar.client().await, "nobody").await;
    assert_eq!((sent.status(), sent.header("location")), (302, Some("https://login.test/")));
    assert_eq!((sent.header("set-cookie"), sent.header("x-secret")), (Some("a=b"), None));
    assert_eq!(backend.requests().len(), 1);
}

#[tokio::test]
async fn no_request_is_let_in_without_a_decision() {
    let (service, backend) = (service().await, Backend::named("a").await);
    for address in [service.address, refusing()] {
        let url = format!("http://{address}/check?token=hush");
        let sidecar = guarded(url.clone(), &backend).await;
        let response = post(&mut sidecar.client().await, "bug").await;
        assert_eq!(response.status(), 503, "{url}");
        let text = response.text();
        assert!(text.contains("did not decide") && !text.contains(&address.to_string()), "{text}");
    }
    assert_eq!(backend.requests().len(), 0);
}

#[tokio::test]
async fn relays_non_ascii_headers_of_denial() {
    let denial = "HTTP/1.1 302 Found\r\nLocation: /büro\r\nContent-Length: 0\r\n\r\n";
    let service = Backend::returning(denial).await;
    let sidecar = guarded(format!("http://{}/check", service.address), &Backend::named("a").await).await;
    assert_eq!(sidecar.get("/").await.header("location"), Some("/büro"));
}
