//! Access log tests: one line per request, with secrets redacted.

use std::time::Duration;

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::support::{
    MockBackend, TestSidecar, TestSite, h2::H2Client, refusing_address, wait_until, with_step_timeout,
};

/// Starts a sidecar with the given `accessLog` settings.
async fn start_with_access_log(settings: Value, backend: &MockBackend) -> TestSidecar {
    let site = TestSite::new("primary", &[backend.address]);
    let sidecar = TestSidecar::with_config(json!({ "accessLog": settings }), vec![site]);
    sidecar.wait_ready().await;
    sidecar
}

#[tokio::test]
async fn logs_all_fields_per_request() {
    let backend = MockBackend::returning("HTTP/1.1 206 Part\r\nContent-Length: 5\r\n\r\nhello").await;
    let sidecar = start_with_access_log(json!({}), &backend).await;
    let mut client = sidecar.client().await;
    client
        .send(
            "PUT /b//o%2f?partNumber=1&X-Amz-Signature=0af HTTP/1.1\r\nHost: data:9000\r\nUser-Agent: spark \"3\"\r\n\
             Content-Length: 3\r\n\r\nabc",
        )
        .await;
    client.receive().await.unwrap();
    client.get("/next").await;
    let lines = sidecar.output.wait_for_json_lines(2).await;
    let line = &lines[0];
    let field = |name: &str| line[name].clone();
    assert_eq!(field("listener"), "test");
    assert_eq!(field("method"), "PUT");
    assert_eq!(field("host"), "data:9000");
    assert_eq!(field("path"), "/b//o%2f?partNumber=1&X-Amz-Signature=REDACTED");
    assert_eq!(field("status"), 206);
    assert_eq!((field("receivedBytes"), field("sentBytes")), (json!(3), json!(5)));
    assert_eq!((field("site"), field("backend")), (json!("primary"), json!(backend.address.to_string())));
    assert_eq!(field("tries"), 1);
    assert_eq!(field("userAgent"), "spark \"3\"");
    assert_eq!((field("trace"), field("cause")), (Value::Null, Value::Null));
    assert!(field("client").as_str().unwrap().starts_with("127.0.0.1:"));
    assert!(field("durationSeconds").as_f64().unwrap() > 0.0);
    let time = field("time");
    let time: jiff::Timestamp = time.as_str().unwrap().parse().unwrap();
    let age = jiff::Timestamp::now().duration_since(time);
    assert!(age.as_secs().abs() < 60, "{age:?}");
    assert_eq!(lines[1]["path"], "/next");
}

#[tokio::test]
async fn logs_cause_of_failed_requests() {
    let backend = MockBackend::start(|mut conn| async move {
        while let Some(request) = conn.read_request().await {
            match request.start_line.split(' ').nth(1) {
                Some("/short") => {
                    conn.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort").await;
                    return;
                }
                Some("/closed") => return,
                _ => {}
            }
        }
    })
    .await;
    let sidecar = start_with_access_log(json!({"sampleOneIn": 1_000_000}), &backend).await;
    sidecar.client().await.send("GET / HTTP/1.1\r\n\r\n").await;
    let bad_request = &sidecar.output.wait_for_json_lines(1).await[0];
    assert_eq!((&bad_request["cause"], &bad_request["status"]), (&json!("BadRequest"), &json!(400)));
    assert_eq!((&bad_request["method"], &bad_request["path"]), (&json!("GET"), &json!("/")));

    let mut client = sidecar.client().await;
    client.send("GET /short HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(client.receive().await.is_err());
    let truncated = &sidecar.output.wait_for_json_lines(2).await[1];
    assert_eq!(
        (&truncated["cause"], &truncated["status"], &truncated["sentBytes"]),
        (&json!("BackendBroke"), &json!(200), &json!(5))
    );

    client = sidecar.client().await;
    client.post("/closed", "a").await;
    let failed = &sidecar.output.wait_for_json_lines(3).await[2];
    assert_eq!((&failed["cause"], &failed["status"]), (&json!("BackendsFailed"), &json!(502)));

    client = sidecar.client().await;
    client.send("GET /never HTTP/1.1\r\nHost: a\r\n\r\n").await;
    wait_until("the request", || {
        backend.requests().iter().any(|request| request.start_line.contains("/never"))
    })
    .await;
    client.reset();
    let disconnected = &sidecar.output.wait_for_json_lines(4).await[3];
    assert_eq!((&disconnected["cause"], &disconnected["status"]), (&json!("ClientGone"), &Value::Null));

    sidecar.sites[0].set_backends(&[refusing_address()]);
    wait_until("the backend is down", || sidecar.metric("sidecar_http_backend_up") == Some(0.0)).await;
    let response = sidecar.get("/").await;
    assert_eq!(response.status(), 503);
    let rejected = &sidecar.output.wait_for_json_lines(5).await[4];
    assert_eq!((&rejected["status"], &rejected["sentBytes"]), (&json!(503), &json!(response.body.len())));
    for (cause, count) in [
        ("BadRequest", 1.0),
        ("BackendsFailed", 1.0),
        ("NoBackend", 1.0),
        ("BackendsFull", 0.0),
        ("TimedOut", 0.0),
        ("RateLimited", 0.0),
        ("Unauthorized", 0.0),
        ("Forbidden", 0.0),
        ("NoKeys", 0.0),
    ] {
        let series = format!("sidecar_http_refused_total{{listener=\"test\",cause=\"{cause}\"}}");
        assert_eq!(sidecar.metric(&series), Some(count), "{cause}");
    }
}

#[tokio::test]
async fn logs_rejected_http2_request() {
    let sidecar = start_with_access_log(json!({}), &status_backend().await).await;
    let client = H2Client::connect(sidecar.address()).await;
    let request = http::Request::get("http://app/path?a=b").header("host", "other").body(()).unwrap();
    assert_eq!(client.start_request(request).await.await.unwrap().status(), 400);
    let line = &sidecar.output.wait_for_json_lines(1).await[0];
    assert_eq!((&line["cause"], &line["status"]), (&json!("BadRequest"), &json!(400)));
    assert_eq!(
        (&line["method"], &line["path"], &line["host"]),
        (&json!("GET"), &json!("/path?a=b"), &json!("other"))
    );
}

/// Starts a backend that responds with the status code given in the path, or with a truncated body for
/// `/short`.
async fn status_backend() -> MockBackend {
    MockBackend::start(|mut conn| async move {
        while let Some(request) = conn.read_request().await {
            match request.start_line.split([' ', '/', '?']).nth(2) {
                Some("short") => {
                    conn.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort").await;
                    return;
                }
                status => {
                    let status = status.unwrap_or_default();
                    conn.send(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n")).await;
                }
            }
        }
    })
    .await
}

#[tokio::test]
async fn filters_by_status_and_errors_only() {
    let backend = status_backend().await;
    for (settings, expected) in [
        (json!({"statuses": [404, "500-599"]}), vec!["/404", "/500"]),
        (json!({"errorsOnly": true}), vec!["/404", "/403", "/500", "/short"]),
        (json!({"errorsOnly": true, "statuses": ["200-299", 403]}), vec!["/403", "/short"]),
        (json!({"statuses": [200], "sampleOneIn": 1}), vec!["/200", "/200", "/short"]),
    ] {
        let sidecar = start_with_access_log(settings.clone(), &backend).await;
        let mut client = sidecar.client().await;
        for path in ["/200", "/404", "/403", "/500", "/200"] {
            client.get(path).await;
        }
        client.send("GET /short HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(client.receive().await.is_err());
        let (listener, output, _rest) = sidecar.into_parts_with_log();
        with_step_timeout("the drain", listener.drain(Duration::from_secs(5))).await;
        let lines = output.wait_for_json_lines(expected.len()).await;
        let paths: Vec<_> = lines.iter().map(|line| line["path"].as_str().unwrap()).collect();
        assert_eq!(paths, expected, "{settings}");
    }
}

#[tokio::test]
async fn logs_health_checks_when_enabled() {
    let backend = status_backend().await;
    for (scope, kinds) in
        [("Requests", &["Request"][..]), ("Checks", &["Check"]), ("All", &["Check", "Request"])]
    {
        let fields = json!({
            "accessLog": {"of": scope},
            "health": {"path": "/204?token=secret", "host": "s3", "expectedStatuses": ["200-299"], "interval": "1h"},
        });
        let sidecar = TestSidecar::with_config(fields, vec![TestSite::new("primary", &[backend.address])]);
        sidecar.wait_ready().await;
        assert_eq!(sidecar.get("/200").await.status(), 200);
        let (listener, output, _rest) = sidecar.into_parts_with_log();
        with_step_timeout("the drain", listener.drain(Duration::from_secs(5))).await;
        let lines = output.wait_for_json_lines(kinds.len()).await;
        assert_eq!(
            lines.iter().map(|line| line["kind"].as_str().unwrap()).collect::<Vec<_>>(),
            kinds,
            "{scope}"
        );
        let Some(check) = lines.iter().find(|line| line["kind"] == "Check") else { continue };
        let field = |name: &str| check[name].clone();
        assert_eq!((field("client"), field("cause"), field("tries")), (Value::Null, Value::Null, json!(1)));
        assert_eq!(
            (field("method"), field("host"), field("status")),
            (json!("GET"), json!("s3"), json!(204))
        );
        assert_eq!(field("path"), "/204?token=REDACTED");
        assert_eq!((field("site"), field("backend")), (json!("primary"), json!(backend.address.to_string())));
        assert!(field("userAgent").as_str().unwrap().starts_with("sidecar/"));
    }
}

#[tokio::test]
async fn errors_only_logs_failed_health_checks() {
    let backend = status_backend().await;
    let closed_port = refusing_address();
    let fields = json!({
        "accessLog": {"of": "Checks", "errorsOnly": true},
        "health": {"path": "/418", "expectedStatuses": [418], "interval": "1h"},
    });
    let mut sidecar =
        TestSidecar::with_config(fields, vec![TestSite::new("primary", &[backend.address, closed_port])]);
    sidecar.wait_ready().await;
    for refused in sidecar.output.wait_for_json_lines(1).await {
        assert_eq!((&refused["cause"], &refused["status"]), (&json!("Refused"), &Value::Null));
        assert_eq!(refused["backend"], closed_port.to_string());
    }
    sidecar
        .replace_config(json!({"accessLog": {"of": "Checks"}, "health": {"path": "/500", "interval": "1h"}}));
    wait_until("the reconfigured health check", || sidecar.output.text().contains("UnexpectedStatus")).await;
    let lines = sidecar.output.wait_for_json_lines(2).await;
    let unexpected = lines.iter().find(|line| line["cause"] == "UnexpectedStatus").unwrap();
    assert_eq!((&unexpected["status"], &unexpected["path"]), (&json!(500), &json!("/500")));
}

#[tokio::test]
async fn samples_successful_requests() {
    let backend = MockBackend::named("a").await;
    let sidecar = start_with_access_log(json!({"sampleOneIn": 4, "format": "Text"}), &backend).await;
    let mut client = sidecar.client().await;
    for _ in 0..400 {
        client.get("/").await;
    }
    let (listener, output, _rest) = sidecar.into_parts_with_log();
    with_step_timeout("the drain", listener.drain(Duration::from_secs(5))).await;
    wait_until("the last lines", || {
        let lines = output.text().lines().count();
        (50..150).contains(&lines)
    })
    .await;
    assert!(
        output
            .text()
            .lines()
            .all(|line| line.starts_with("time=") && line.ends_with(" cause=- kind=Request outcome=Success"))
    );
}

#[tokio::test]
async fn logs_requests_aborted_by_drain() {
    let backend = MockBackend::start(|mut conn| async move {
        conn.read_request().await;
        std::future::pending::<()>().await;
    })
    .await;
    let sidecar = start_with_access_log(json!({}), &backend).await;
    let mut client = sidecar.client().await;
    client.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n").await;
    wait_until("the request", || backend.connections() == 1).await;
    let (listener, output, _rest) = sidecar.into_parts_with_log();
    with_step_timeout("the drain", listener.drain(Duration::from_millis(10))).await;
    let line = &output.wait_for_json_lines(1).await[0];
    assert_eq!((&line["path"], &line["cause"]), (&json!("/slow"), &json!("CutOff")));
}

#[tokio::test]
async fn toggling_log_applies_to_open_connection() {
    let backend = MockBackend::named("a").await;
    let mut sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    assert_eq!(client.get("/before").await.status(), 200);
    sidecar.replace_config(json!({"accessLog": {}}));
    with_step_timeout("logging to start", async {
        while !sidecar.output.text().contains("/on") {
            assert_eq!(client.get("/on").await.status(), 200);
        }
    })
    .await;
    sidecar.replace_config(json!({}));
    // If they were logged, these long lines would fill the log buffer several times and flush it.
    let off = format!("/off{}", "x".repeat(2_000));
    with_step_timeout("logging to stop", async {
        loop {
            let before = sidecar.output.text().matches("/off").count();
            for _ in 0..200 {
                assert_eq!(client.get(&off).await.status(), 200);
            }
            if sidecar.output.text().matches("/off").count() == before {
                break;
            }
        }
    })
    .await;
    assert!(!sidecar.output.text().contains("/before"));
}

/// Generates requests with secrets in query parameters and headers.
fn request_with_secrets() -> impl Strategy<Value = String> {
    let name = prop::sample::select(vec![
        "X-Amz-Signature",
        "x-amz-credential",
        "X-AMZ-SECURITY-TOKEN",
        "X%2dAmz-Signature",
        "Signature",
        "AWSAccessKeyId",
        "access_token",
        "ticket",
        "voucher",
    ]);
    let header = prop::sample::select(vec![
        "Authorization: AWS4-HMAC-SHA256 Credential=",
        "authorization: Bearer ",
        "Cookie: session=",
        "X-Amz-Security-Token: ",
        "Proxy-Authorization: Basic ",
        "X-Api-Key: ",
    ]);
    let plain = "[a-z0-9%;=/.-]{0,12}";
    let parameters = prop::collection::vec((name, plain, plain), 0..4);
    (plain, parameters, prop::collection::vec(header, 0..4), "[ -~]{0,20}").prop_map(
        |(path, parameters, headers, agent)| {
            let query: Vec<String> = parameters
                .iter()
                .map(|(name, before, after)| format!("p={before}&{name}={before}SECRET{after}"))
                .collect();
            let headers: String = headers.iter().map(|header| format!("{header}SECRET\r\n")).collect();
            format!(
                "GET /{path}?{} HTTP/1.1\r\nHost: a\r\nUser-Agent: {agent}\r\n{headers}\r\n",
                query.join("&")
            )
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, ..ProptestConfig::default() })]
    #[test]
    fn never_logs_secrets(requests in prop::collection::vec(request_with_secrets(), 100)) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let backend = MockBackend::named("a").await;
            for format in ["Json", "Text"] {
                let sidecar = start_with_access_log(json!({"format": format, "redact": ["Voucher"]}), &backend).await;
                let mut client = sidecar.client().await;
                for request in &requests {
                    client.send(request).await;
                    assert_eq!(client.receive().await.unwrap().status(), 200, "{request}");
                }
                let text = sidecar.output.wait_for_lines(requests.len()).await.join("\n");
                assert!(!text.contains("SECRET"), "{text}");
            }
        });
    }
}
