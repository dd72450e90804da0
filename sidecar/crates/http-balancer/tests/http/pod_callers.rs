//! A site with `asPod` lends its signature only to a caller that could have made the same one.

use std::time::{Duration, SystemTime};

use aws_sigv4::sign::v4::{calculate_signature, generate_signing_key};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::{civil::DateTime, tz::Offset};
use ring::hmac;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use testkit::sigv4::S3Client;

use crate::{
    pod_endpoint::{HOME, KEY, pod_client, send, start_named},
    support::{HttpMessage, MockBackend, TestSidecar, TestSite},
};

const STORE: &str = "store.example";
const MINUTE: Duration = Duration::from_secs(60);

struct Endpoint {
    origin: MockBackend,
    sidecar: TestSidecar,
    _files: TempDir,
}

impl Endpoint {
    /// Starts a sidecar in front of an origin that `respond` gives a status and a body.
    async fn start(host: &str, settings: Value, respond: fn(&HttpMessage) -> (u16, &'static str)) -> Self {
        let origin = MockBackend::start(move |mut connection| async move {
            while let Some(request) = connection.read_request().await {
                let (status, body) = respond(&request);
                let body = if request.start_line.starts_with("HEAD") { "" } else { body };
                connection
                    .send(format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
                    .await;
            }
        })
        .await;
        let (sidecar, _files) =
            start_named(TestSite::new("primary", &[]), origin.address, host, settings).await;
        Self { origin, sidecar, _files }
    }

    async fn aws(settings: Value) -> Self {
        Self::start(HOME, settings, |_| (200, "")).await
    }

    /// Returns the access key with which the origin got the request, or the code of the sidecar's error.
    async fn outcome(&self, head: &str) -> String {
        let count = self.origin.requests().len();
        let response = send(&self.sidecar, head, "").await;
        let between = |text: &str, start, end| Some(text.split_once(start)?.1.split_once(end)?.0.to_owned());
        let requests = self.origin.requests();
        let forwarded = requests[count..].iter().find(|request| !request.start_line.starts_with("HEAD"));
        match forwarded {
            Some(request) => request
                .header("authorization")
                .and_then(|signature| between(signature, "Credential=", "/"))
                .unwrap_or("unsigned".to_owned()),
            None => between(&response.text(), "<Code>", "<").unwrap_or_else(|| response.status().to_string()),
        }
    }
}

fn bare(method: &str, target: &str) -> String {
    format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\n")
}

fn signed_at(time: SystemTime) -> S3Client {
    S3Client { time, ..pod_client() }
}

#[tokio::test]
async fn only_verified_callers_are_signed_for() {
    let now = SystemTime::now();
    let get = |client: S3Client| client.head("GET", "/lake/a", "");
    let url = |client: S3Client, lifetime| bare("GET", &client.presign("GET", "/lake/a", "", lifetime));
    let session = || S3Client::new("ASIAOTHER", "secret", Some("token"));
    let expired_session = || S3Client { time: now - 16 * MINUTE, ..session() };
    let with_range = pod_client().head("GET", "/lake/a", "range: bytes=0-0\r\n");
    // The outcomes by default, and with `anySessionActsAsPod`.
    let cases = [
        (get(pod_client()), [KEY; 2]),
        (get(signed_at(now - 14 * MINUTE)), [KEY; 2]),
        (url(signed_at(now - 59 * MINUTE), 60 * MINUTE), [KEY; 2]),
        (bare("GET", "/lake/a"), ["unsigned"; 2]),
        (get(S3Client::new(KEY, "wrong", None)), ["SignatureDoesNotMatch"; 2]),
        (url(S3Client::new(KEY, "wrong", None), MINUTE), ["SignatureDoesNotMatch"; 2]),
        (get(S3Client::new("stranger", KEY, None)), ["AccessDenied"; 2]),
        (get(S3Client::new("AKIASTRANGER", KEY, Some("token"))), ["AccessDenied"; 2]),
        (get(session()), ["AccessDenied", KEY]),
        (url(session(), MINUTE), ["AccessDenied", KEY]),
        (get(expired_session()), ["AccessDenied", "RequestTimeTooSkewed"]),
        (url(expired_session(), MINUTE), ["AccessDenied"; 2]),
        (get(signed_at(now - 16 * MINUTE)), ["RequestTimeTooSkewed"; 2]),
        (get(signed_at(now + 16 * MINUTE)), ["RequestTimeTooSkewed"; 2]),
        (url(signed_at(now - 2 * MINUTE), MINUTE), ["AccessDenied"; 2]),
        (url(signed_at(now + 16 * MINUTE), MINUTE), ["AccessDenied"; 2]),
        (url(pod_client(), 8 * 24 * 60 * MINUTE), ["AuthorizationHeaderMalformed"; 2]),
        (get(pod_client()) + "x-amz-acl: public-read\r\n", ["AccessDenied"; 2]),
        (url(pod_client(), MINUTE) + "x-amz-copy-source: /lake/b\r\n", ["AccessDenied"; 2]),
        (with_range + "Connection: range\r\n", ["AuthorizationHeaderMalformed"; 2]),
    ];
    for (index, any_session) in [false, true].into_iter().enumerate() {
        let endpoint = Endpoint::aws(json!({"anySessionActsAsPod": any_session})).await;
        for (head, expected) in &cases {
            assert_eq!(endpoint.outcome(head).await, expected[index], "{any_session}: {head}");
        }
    }
}

#[tokio::test]
async fn no_change_to_a_signed_request_is_signed_for() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = fastrand::Rng::with_seed(seed);
    let endpoint = Endpoint::aws(json!({})).await;
    for _ in 0..150 {
        let method = rng.choice(["GET", "PUT", "DELETE", "POST"]).unwrap();
        let key = rng.choice(["a", "a%20b", "%C3%A9/%2B", "a//b", "~_-.", "%28%29", "(raw)"]).unwrap();
        let query = rng.choice(["", "?uploads", "?b=1&a-b=&a=%2F", "?versionId=a%2B%20"]).unwrap();
        let more =
            rng.choice(["", "x-amz-meta-b: 2\r\nx-amz-meta-b: 1\r\n", "content-type: a;  b\r\n"]).unwrap();
        let target = format!("/lake/{key}{query}");
        let lines = format!("x-amz-meta-a: original\r\n{more}");
        let head = match rng.bool() {
            true => pod_client().head(method, &target, &lines),
            false => bare(method, &pod_client().presign(method, &target, &lines, MINUTE)) + &lines,
        };
        assert_eq!(endpoint.outcome(&head).await, KEY, "SEED={seed}: {head}");
        assert_eq!(
            endpoint.origin.requests().pop().unwrap().start_line,
            format!("{method} {target} HTTP/1.1")
        );
        let added_parameter = if head.contains('?') { "&acl HTTP/1.1" } else { "?acl HTTP/1.1" };
        let changes = [
            (method, "PATCH"),
            ("/lake/", "/lake/b"),
            ("/lake/", "/lake/../"),
            (" HTTP/1.1", added_parameter),
            ("Host: localhost", "Host: other.s3.amazonaws.com"),
            ("original", "altered"),
            ("x-amz-meta-a: original\r\n", ""),
            ("x-amz-meta-a: original\r\n", "x-amz-meta-a: original\r\nx-amz-meta-a: more\r\n"),
            ("x-amz-meta-a: original\r\n", "x-amz-meta-a: original\r\nX-Amz-Acl: public-read\r\n"),
        ];
        let (part, replacement) = rng.choice(changes).unwrap();
        let changed = head.replacen(part, replacement, 1);
        assert_ne!(endpoint.outcome(&changed).await, KEY, "SEED={seed}: {changed}");
    }
}

#[tokio::test]
async fn version_2_url_is_signed_again_only_if_it_verifies() {
    let endpoint = Endpoint::aws(json!({})).await;
    let url = |expiry: u64| {
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, KEY.as_bytes());
        let text = format!("GET\n\n\n{expiry}\n/lake/a?versionId=a+");
        let signature = STANDARD.encode(hmac::sign(&key, text.as_bytes())).replace('+', "%2B");
        bare(
            "GET",
            &format!("/lake/a?versionId=a%2B&AWSAccessKeyId={KEY}&Signature={signature}&Expires={expiry}"),
        )
    };
    let valid = url(99_999_999_999);
    assert_eq!(endpoint.outcome(&valid).await, KEY);
    assert_eq!(endpoint.origin.requests().pop().unwrap().start_line, "GET /lake/a?versionId=a%2B HTTP/1.1");
    assert_eq!(endpoint.outcome(&url(1)).await, "AccessDenied");
    for (part, altered) in [("/a?", "/b?"), ("?", "?acl&"), ("=9", "=8"), ("localhost", "b.s3.amazonaws.com")]
    {
        assert_eq!(endpoint.outcome(&valid.replacen(part, altered, 1)).await, "unsigned", "{altered}");
        assert!(endpoint.origin.requests().pop().unwrap().start_line.contains("&Signature="));
    }
}

#[tokio::test]
async fn other_credentials_keep_their_signature_only_where_the_host_does_not_matter() {
    let head = S3Client::new("tenant", "secret", None).head("PUT", "/lake/a", "");
    let any_host = Endpoint::start(STORE, json!({}), |_| (200, "")).await;
    for _ in 0..3 {
        assert_eq!(any_host.outcome(&head).await, "tenant");
    }
    let requests = any_host.origin.requests();
    assert_eq!(requests.iter().filter(|request| request.start_line.starts_with("HEAD /lake ")).count(), 2);
    assert_eq!(requests.last().unwrap().header("host"), Some("localhost"));
    let for_sts = pod_client().head("POST", "/", "").replace("/s3/", "/sts/");
    assert_eq!(send(&any_host.sidecar, &for_sts, "").await.status(), 200);
    assert!(for_sts.contains(any_host.origin.requests().pop().unwrap().header("authorization").unwrap()));

    // A gateway sends unknown hosts to a web site, which would swallow the upload.
    let by_host = |request: &HttpMessage| {
        let is_store = request.headers.iter().any(|line| line.contains(STORE));
        (if is_store { 403 } else { 200 }, "")
    };
    for endpoint in [Endpoint::start(STORE, json!({}), by_host).await, Endpoint::aws(json!({})).await] {
        assert_eq!(endpoint.outcome(&head).await, "AccessDenied");
        assert!(send(&endpoint.sidecar, &head, "").await.text().contains("its store&apos;s own endpoint"));
    }
}

#[tokio::test]
async fn key_of_another_store_gets_an_error_that_names_the_fix() {
    let respond = |request: &HttpMessage| match request.start_line.split(' ').nth(1).unwrap() {
        "/lake/key" => (403, "<Error><Code>InvalidAccessKeyId</Code><Message>a</Message></Error>"),
        "/lake/region" => (
            400,
            "<Error><Code>AuthorizationHeaderMalformed</Code><Message>a</Message><Region>b</Region></Error>",
        ),
        _ => (403, "<Error><Code>AccessDenied</Code><Message>a</Message></Error>"),
    };
    let endpoint = Endpoint::start(STORE, json!({}), respond).await;
    for (path, status, kept, names_fix) in [
        ("/lake/key", 403, "<Code>InvalidAccessKeyId</Code>", true),
        ("/lake/region", 400, "<Region>b</Region>", true),
        ("/lake/denied", 403, "<Message>a</Message>", false),
    ] {
        let head = S3Client::new("other-store", "secret", None).head("PUT", path, "");
        let response = send(&endpoint.sidecar, &head, "body").await;
        let text = response.text();
        assert!(response.status() == status && text.contains(kept), "{text}");
        assert_eq!(text.contains("aws_endpoint_url_s3"), names_fix, "{text}");
    }
    let form = send(&endpoint.sidecar, &bare("POST", "/lake/key"), "signed form").await;
    assert!(form.text().contains("own endpoint"), "{form:?}");
}

/// Returns the signature that a PUT has in the dialect that counts these bytes as one space.
fn name_signature(headers: &[(&str, &str)], scope: &str, space: &str) -> String {
    let time = headers.iter().find(|(name, _)| *name == "x-amz-date").unwrap().1;
    let lines: String =
        headers.iter().map(|(name, value)| format!("{name}:{}\n", value.replace(space, " "))).collect();
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let query = if space == " " { "e=a&e=b" } else { "e=b&e=a" };
    let request = Sha256::digest(format!("PUT\n/lake/a\n{query}\n{lines}\n{names}\nUNSIGNED-PAYLOAD"));
    let signed_at = Offset::UTC.to_timestamp(DateTime::strptime("%Y%m%dT%H%M%SZ", time).unwrap()).unwrap();
    let key = generate_signing_key(KEY, signed_at.into(), "eu-west-1", "s3");
    calculate_signature(
        key,
        format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex::encode(request)).as_bytes(),
    )
}

fn verify_name(request: &HttpMessage, space: &str) -> (u16, &'static str) {
    if request.start_line.starts_with("HEAD") {
        return (200, "");
    }
    let names = ["host", "x-amz-content-sha256", "x-amz-date", "x-amz-meta-name"];
    let headers = names.map(|name| (name, request.header(name).unwrap()));
    let scope = format!("{}/eu-west-1/s3/aws4_request", &headers[2].1[..8]);
    let is_valid =
        request.header("authorization").unwrap().ends_with(&name_signature(&headers, &scope, space));
    (if is_valid { 200 } else { 403 }, "")
}

#[tokio::test]
async fn unicode_spaces_and_repeated_parameters_are_signed_as_the_store_expects() {
    let name = "10.15\u{202f}AM.png";
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/eu-west-1/s3/aws4_request", &time[..8]);
    let headers = [
        ("host", "localhost"),
        ("x-amz-content-sha256", "UNSIGNED-PAYLOAD"),
        ("x-amz-date", &time),
        ("x-amz-meta-name", name),
    ];
    let lines: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let unsigned = format!("PUT /lake/a?e=b&e=a HTTP/1.1\r\n{lines}");
    let like_minio: fn(&HttpMessage) -> _ = |request| verify_name(request, "\u{202f}");
    for (space, respond) in [("\u{202f}", like_minio), (" ", |request| verify_name(request, " "))] {
        let head = format!(
            "{unsigned}Authorization: AWS4-HMAC-SHA256 Credential={KEY}/{scope},SignedHeaders={},Signature={}\r\n",
            headers.map(|(name, _)| name).join(";"),
            name_signature(&headers, &scope, space)
        );
        let as_pod = Endpoint::start(STORE, json!({}), respond).await;
        assert_eq!(send(&as_pod.sidecar, &head, &"a".repeat(2 << 20)).await.status(), 200, "{space:?}");
        let plain = Endpoint::start(STORE, json!({"asPod": false}), respond).await;
        for body in ["a".to_owned(), "a".repeat(2 << 20)] {
            assert_eq!(send(&plain.sidecar, &unsigned, &body).await.status(), 200, "{space:?}");
        }
    }
}
