//! W3C Trace Context propagation to backends and the access log, and span export.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
    },
    common::v1::{KeyValue, any_value},
    trace::v1::{Span, span::SpanKind, status::StatusCode},
};
use prost::Message as _;
use serde_json::{Value, json};

use crate::support::{
    MockBackend, TestSidecar, TestSite, refusing_address,
    tls::{SecretVolume, TestCa, TlsTerminator, server_config},
    wait_until,
};

async fn start_sidecar(settings: Value, backend: &MockBackend) -> TestSidecar {
    let site = TestSite::new("primary", &[backend.address]);
    let sidecar = TestSidecar::with_config(settings, vec![site]);
    sidecar.wait_ready().await;
    sidecar
}

#[tokio::test]
async fn generates_and_logs_trace_id_when_absent() {
    let backend = MockBackend::named("a").await;
    let sidecar = start_sidecar(json!({"tracing": {}, "accessLog": {}}), &backend).await;
    let mut client = sidecar.client().await;
    client.get("/one").await;
    client.get("/two").await;
    let lines = sidecar.output.wait_for_json_lines(2).await;
    let requests = backend.requests();
    let mut ids = Vec::new();
    for (request, line) in requests.iter().zip(&lines) {
        let traceparent = request.header("traceparent").unwrap();
        let id = line["trace"].as_str().unwrap();
        assert!(
            traceparent.starts_with(&format!("00-{id}-")) && traceparent.ends_with("-01"),
            "{traceparent}"
        );
        ids.push(id);
    }
    assert_ne!(ids[0], ids[1]);
}

#[tokio::test]
async fn client_trace_context_is_forwarded_unchanged() {
    let backend = MockBackend::named("a").await;
    let sidecar = start_sidecar(json!({"tracing": {}, "accessLog": {}}), &backend).await;
    let mut client = sidecar.client().await;
    let trace_headers =
        "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00\r\ntracestate: a=1,b=2\r\n";
    client.send(format!("GET / HTTP/1.1\r\nHost: app\r\n{trace_headers}\r\n")).await;
    client.receive().await.unwrap();
    let headers = backend.requests()[0].headers.clone();
    assert_eq!(headers[1..].join("\r\n") + "\r\n", trace_headers);
    assert_eq!(sidecar.output.wait_for_json_lines(1).await[0]["trace"], "0af7651916cd43dd8448eb211c80319c");
}

#[tokio::test]
async fn no_trace_headers_when_tracing_disabled() {
    let backend = MockBackend::named("a").await;
    let sidecar = start_sidecar(json!({}), &backend).await;
    sidecar.get("/").await;
    assert_eq!(backend.requests()[0].headers, ["host: app"]);
}

/// Starts a collector that accepts every export.
async fn start_collector() -> MockBackend {
    MockBackend::returning("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await
}

/// Waits until the collector has received at least `count` spans, then returns all of them.
async fn wait_for_spans(collector: &MockBackend, count: usize) -> Vec<Span> {
    let received_spans = || -> Vec<Span> {
        let requests = collector.requests();
        let decoded =
            requests.iter().map(|request| ExportTraceServiceRequest::decode(&request.body[..]).unwrap());
        let resources = decoded.flat_map(|request| request.resource_spans);
        resources.flat_map(|resource| resource.scope_spans).flat_map(|scope| scope.spans).collect()
    };
    wait_until("the spans", || received_spans().len() >= count).await;
    received_spans()
}

/// Returns an attribute's value as a string, or `?` if it is missing.
fn attribute(attributes: &[KeyValue], name: &str) -> String {
    let entry = attributes.iter().find(|pair| pair.key == name);
    match entry.and_then(|pair| pair.value.as_ref()?.value.as_ref()) {
        Some(any_value::Value::StringValue(text)) => text.clone(),
        Some(any_value::Value::IntValue(number)) => number.to_string(),
        _ => "?".to_owned(),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[tokio::test]
async fn exported_spans_follow_semantic_conventions() {
    let collector = start_collector().await;
    let backend = MockBackend::named("a").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "X-Key: collector-secret\n").unwrap();
    let url = format!("http://{}/v1/traces", collector.address);
    let export = json!({"url": url, "headersFile": file.path(), "serviceName": "orders"});
    let sidecar = start_sidecar(json!({"tracing": {"export": export}, "accessLog": {}}), &backend).await;
    let mut client = sidecar.client().await;
    let traceparent =
        "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\ntracestate: a=1\r\n";
    let head = "Host: data.example.com:9000\r\nUser-Agent: spark\r\nContent-Length: 3\r\n";
    client.send(format!("PUT /b/o?x=1&X-Amz-Signature=0af HTTP/1.1\r\n{head}{traceparent}\r\nabc")).await;
    client.receive().await.unwrap();
    client.send("GET / HTTP/1.1\r\nHost: a\r\ntraceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00\r\n\r\n").await;
    client.receive().await.unwrap();
    client.get("/new").await;
    let spans = wait_for_spans(&collector, 2).await;
    let span = &spans[0];
    assert_eq!(
        (hex(&span.trace_id).as_str(), hex(&span.parent_span_id).as_str()),
        ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331")
    );
    assert_eq!((span.name.as_str(), span.kind, &span.status), ("PUT", SpanKind::Server.into(), &None));
    assert!(span.end_time_unix_nano > span.start_time_unix_nano && span.start_time_unix_nano > 0);
    for (name, expected) in [
        ("http.request.method", "PUT"),
        ("http.response.status_code", "200"),
        ("url.scheme", "http"),
        ("url.path", "/b/o"),
        ("url.query", "x=1&X-Amz-Signature=REDACTED"),
        ("server.address", "data.example.com"),
        ("server.port", "9000"),
        ("client.address", "127.0.0.1"),
        ("user_agent.original", "spark"),
        ("http.request.body.size", "3"),
        ("http.request.resend_count", "?"),
        ("error.type", "?"),
        ("sidecar.listener", "test"),
        ("sidecar.site", "primary"),
        ("sidecar.backend", &backend.address.to_string()),
    ] {
        assert_eq!(attribute(&span.attributes, name), expected, "{name}");
    }
    let requests = backend.requests();
    let traceparents: Vec<_> =
        requests.iter().map(|request| request.header("traceparent").unwrap()).collect();
    assert_eq!(traceparents[0], format!("00-{}-{}-01", hex(&span.trace_id), hex(&span.span_id)));
    assert_eq!(requests[0].header("tracestate"), Some("a=1"));
    assert_eq!(
        traceparents[1], "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00",
        "not sampled, not exported"
    );
    assert_eq!(traceparents[2], format!("00-{}-{}-01", hex(&spans[1].trace_id), hex(&spans[1].span_id)));
    assert!(spans[1].parent_span_id.is_empty() && spans.len() == 2);
    let export = &collector.requests()[0];
    assert_eq!(export.start_line, "POST /v1/traces HTTP/1.1");
    assert_eq!(export.header("content-type"), Some("application/x-protobuf"));
    assert_eq!(export.header("x-key"), Some("collector-secret"));
    let decoded = ExportTraceServiceRequest::decode(&export.body[..]).unwrap();
    let resource = decoded.resource_spans[0].resource.clone().unwrap();
    assert_eq!(attribute(&resource.attributes, "service.name"), "orders");
}

#[tokio::test]
async fn signed_traceparent_is_exported_and_forwarded_unchanged() {
    let collector = start_collector().await;
    let backend = MockBackend::named("a").await;
    let export = json!({"url": format!("http://{}/v1/traces", collector.address)});
    let sidecar = start_sidecar(json!({"tracing": {"export": export}}), &backend).await;
    let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let signed = "AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host;traceparent, Signature=b";
    let mut client = sidecar.client().await;
    client
        .send(format!(
            "GET / HTTP/1.1\r\nHost: a\r\ntraceparent: {traceparent}\r\nAuthorization: {signed}\r\n\r\n"
        ))
        .await;
    client.receive().await.unwrap();
    assert_eq!(backend.requests()[0].header("traceparent"), Some(traceparent));
    let span = &wait_for_spans(&collector, 1).await[0];
    assert_eq!(
        (hex(&span.trace_id).as_str(), hex(&span.parent_span_id).as_str()),
        ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331")
    );
    assert_ne!(hex(&span.span_id), "b7ad6b7169203331");
}

#[tokio::test]
async fn span_records_error_and_unknown_method() {
    let collector = start_collector().await;
    let backend = MockBackend::returning("HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n").await;
    let export = json!({"url": format!("http://{}/v1/traces", collector.address)});
    let limits = json!([{"name": "all", "requests": 1, "per": "24h", "burst": 3}]);
    let sidecar = start_sidecar(json!({"tracing": {"export": export}, "rateLimits": limits}), &backend).await;
    let mut client = sidecar.client().await;
    client.post("/", "a").await;
    client.send("BREW /pot HTTP/1.1\r\nHost: a\r\n\r\n").await;
    client.receive().await.unwrap();
    let spans = wait_for_spans(&collector, 2).await;
    let code = |span: &Span| span.status.as_ref().map(|status| status.code);
    assert_eq!(
        (code(&spans[0]), attribute(&spans[0].attributes, "error.type")),
        (Some(StatusCode::Error.into()), "500".to_owned())
    );
    assert_eq!(spans[1].name, "HTTP");
    assert_eq!(attribute(&spans[1].attributes, "http.request.method"), "_OTHER");
    assert_eq!(attribute(&spans[1].attributes, "http.request.method_original"), "BREW");
}

#[tokio::test]
async fn unavailable_collector_does_not_block_requests() {
    let silent = MockBackend::start(|mut conn| async move {
        conn.read_request().await;
        std::future::pending::<()>().await;
    })
    .await;
    for url in [format!("http://{}/", silent.address), format!("http://{}/", refusing_address())] {
        let backend = MockBackend::named("a").await;
        let sidecar = start_sidecar(json!({"tracing": {"export": {"url": url}}}), &backend).await;
        // These overflow the queue. On a busy machine, one client would wait for the scheduler at every hop.
        let clients = (0..30).map(|_| async {
            let mut client = sidecar.client().await;
            for _ in 0..200 {
                assert_eq!(client.get("/").await.status(), 200);
            }
        });
        futures::future::join_all(clients).await;
        if url.contains(&silent.address.to_string()) {
            assert!(sidecar.metric("sidecar_trace_dropped_spans_total").unwrap() > 0.0);
        }
    }
}

#[tokio::test]
async fn exports_spans_over_mtls() {
    let collector = start_collector().await;
    let backend = MockBackend::named("a").await;
    let ca = TestCa::new();
    let pair = ca.issue(&["127.0.0.1"]);
    let server = TlsTerminator::start(server_config(&pair, Some(&ca)), collector.address).await;
    let volume = SecretVolume::from_cert(&ca.issue(&["sidecar.test"]), &ca);
    let mut tls = volume.backend_tls();
    tls.client_certificate = Some(volume.key_pair_files());
    let export = json!({"url": format!("https://{}/v1/traces", server.address), "tls": tls});
    let sidecar = start_sidecar(json!({"tracing": {"export": export}}), &backend).await;
    sidecar.get("/").await;
    assert_eq!(wait_for_spans(&collector, 1).await.len(), 1);
    assert!(
        server.handshakes().iter().all(|handshake| handshake.has_client_cert),
        "{:?}",
        server.handshakes()
    );
    assert_eq!(sidecar.metric("sidecar_trace_dropped_spans_total"), Some(0.0));
}

/// Starts a collector that answers the first export with `status` and accepts the rest.
async fn collector_failing_once(status: &'static str) -> MockBackend {
    let export_count = Arc::new(AtomicUsize::new(0));
    MockBackend::start(move |mut conn| {
        let export_count = Arc::clone(&export_count);
        async move {
            let Some(_) = conn.read_request().await else { return };
            let is_first = export_count.fetch_add(1, Ordering::Relaxed) == 0;
            let status = if is_first { status } else { "200 OK" };
            conn.send(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n")).await;
        }
    })
    .await
}

#[tokio::test]
async fn export_retry_only_on_transient_error() {
    let backend = MockBackend::named("a").await;
    let count_exports = async |status: &'static str, series: &str| {
        let collector = collector_failing_once(status).await;
        let export = json!({"url": format!("http://{}/", collector.address)});
        let sidecar = start_sidecar(json!({"tracing": {"export": export}}), &backend).await;
        sidecar.get("/").await;
        let counter = format!("sidecar_trace_{series}_spans_total");
        wait_until("the batch is sent or dropped", || sidecar.metric(&counter) == Some(1.0)).await;
        let bodies: Vec<_> = collector.requests().into_iter().map(|request| request.body).collect();
        assert!(bodies.iter().all(|body| *body == bodies[0]), "a retry must resend the same batch");
        bodies.len()
    };
    let (after_503, after_400) = tokio::join!(
        count_exports("503 Service Unavailable", "sent"),
        count_exports("400 Bad Request", "dropped")
    );
    assert_eq!((after_503, after_400), (2, 1));
}

#[tokio::test]
async fn rejected_spans_count_as_dropped() {
    let partial = ExportTracePartialSuccess { rejected_spans: 1, error_message: "too old".to_owned() };
    let response = ExportTraceServiceResponse { partial_success: Some(partial) }.encode_to_vec();
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", response.len());
    let collector = MockBackend::returning([head.as_bytes(), &response].concat()).await;
    let backend = MockBackend::named("a").await;
    let export = json!({"url": format!("http://{}/", collector.address)});
    let sidecar = start_sidecar(json!({"tracing": {"export": export}}), &backend).await;
    sidecar.get("/").await;
    wait_until("the dropped span is counted", || {
        sidecar.metric("sidecar_trace_dropped_spans_total") == Some(1.0)
    })
    .await;
    assert_eq!(sidecar.metric("sidecar_trace_sent_spans_total"), Some(0.0));
    assert_eq!(collector.requests().len(), 1);
}

#[tokio::test]
async fn pending_spans_flushed_on_listener_close() {
    let collector = start_collector().await;
    let backend = MockBackend::named("a").await;
    let export = json!({"url": format!("http://{}/", collector.address)});
    let sidecar = start_sidecar(json!({"tracing": {"export": export}}), &backend).await;
    sidecar.get("/").await;
    drop(sidecar);
    assert_eq!(wait_for_spans(&collector, 1).await.len(), 1);
}
