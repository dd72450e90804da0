//! A site with `asPod` takes whatever an SDK sends to its S3 endpoint.

use std::{net::SocketAddr, sync::Arc};

use aws_sigv4::sign::v4::{calculate_signature, generate_signing_key};
use crds::config::BackendProtocol;
use jiff::{civil::DateTime, tz::Offset};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use sidecar_core::balance::{BackendSet, Endpoint};
use sidecar_net::dns::SystemDns;
use tempfile::TempDir;
use testkit::sigv4::S3Client;

use crate::support::{
    HttpMessage, MockBackend, TestSidecar, TestSite,
    h2::H2Backend,
    refusing_address,
    tls::{self, TestCa, TlsClient, TlsTerminator},
};

pub(super) const HOME: &str = "s3.eu-west-1.amazonaws.com";
const ABROAD: &str = "s3.us-west-2.amazonaws.com";
pub(super) const KEY: &str = "0123456789abcdef";
const SIGNED_CHUNKS: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD";

async fn start(site: TestSite, backend: SocketAddr) -> (TestSidecar, TempDir) {
    start_named(site, backend, HOME, json!({})).await
}

/// Starts a sidecar whose backend has the name `host`. All names resolve to loopback, or not at all.
pub(super) async fn start_named(
    site: TestSite,
    backend: SocketAddr,
    host: &str,
    settings: Value,
) -> (TestSidecar, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        std::fs::write(directory.path().join(name), text).unwrap();
        directory.path().join(name)
    };
    let endpoint = Endpoint { host: Some(host.into()), ..Endpoint::new(backend) };
    site.send_backend_set(BackendSet { endpoints: vec![endpoint], synced: true, ..BackendSet::default() });
    let mut sidecar = TestSidecar::with_sites(vec![site]);
    let hosts = file("hosts", &format!("127.0.0.1 {ABROAD}\n127.0.0.2 s3.ap-south-1.amazonaws.com\n"));
    let servers = file("resolv.conf", "nameserver 127.0.0.1\n");
    sidecar.services.signing.dns = Arc::new(SystemDns::from_files(hosts, servers, refusing_address().port()));
    let key = file("key", KEY);
    let mut signing =
        json!({"region": "eu-west-1", "asPod": true, "accessKeyFile": key, "secretKeyFile": key});
    signing.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    sidecar.replace_config(json!({
        "sites": [{"name": "primary", "backends": [], "awsSigv4": signing}],
    }));
    sidecar.wait_ready().await;
    (sidecar, directory)
}

async fn start_plain(origin: &MockBackend) -> (TestSidecar, TempDir) {
    start(TestSite::new("primary", &[]), origin.address).await
}

/// Each bucket is named like its region. The key `terse` is redirected without the region.
async fn start_regions() -> MockBackend {
    MockBackend::start(|mut connection| async move {
        while let Some(request) = connection.read_request().await {
            let region = request.start_line.split([' ', '/', '?']).nth(2).unwrap();
            let is_here = request.header("host").unwrap().contains(region)
                && request.header("authorization").is_none_or(|signature| signature.contains(region));
            let head = match (is_here, request.start_line.contains("terse")) {
                (true, _) => "200 OK".to_owned(),
                (false, true) => "301 Moved".to_owned(),
                (false, false) => format!("301 Moved\r\nx-amz-bucket-region: {region}"),
            };
            connection.send(format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n")).await;
        }
    })
    .await
}

pub(super) fn pod_client() -> S3Client {
    S3Client::new(KEY, KEY, None)
}

pub(super) async fn send(sidecar: &TestSidecar, head: &str, body: &str) -> HttpMessage {
    let mut client = sidecar.client().await;
    let length = if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
    client.send(format!("{head}{length}\r\n{body}")).await;
    client.receive().await.unwrap()
}

async fn get(sidecar: &TestSidecar, path: &str) -> HttpMessage {
    send(sidecar, &pod_client().head("GET", path, ""), "").await
}

async fn put_chunks(sidecar: &TestSidecar, path: &str, sizes: &[usize]) -> HttpMessage {
    let (head, body) = chunked_upload(path, sizes);
    send(sidecar, &head, &body).await
}

/// Encodes chunks of these sizes as the signer of the request with this `authorization` and time must.
fn encode_chunks(sizes: &[usize], authorization: &str, time: &str) -> String {
    let signed_at = Offset::UTC.to_timestamp(DateTime::strptime("%Y%m%dT%H%M%SZ", time).unwrap()).unwrap();
    let region = authorization.split('/').nth(2).unwrap();
    let key = generate_signing_key(KEY, signed_at.into(), region, "s3");
    let start = format!("AWS4-HMAC-SHA256-PAYLOAD\n{time}\n{}/{region}/s3/aws4_request", &time[..8]);
    let mut signature = authorization.rsplit('=').next().unwrap().to_owned();
    let mut body = String::new();
    for size in sizes.iter().chain(&[0]) {
        let data = "d".repeat(*size);
        let [empty, hash] = ["", &data].map(|text| hex::encode(Sha256::digest(text)));
        signature = calculate_signature(&key, format!("{start}\n{signature}\n{empty}\n{hash}").as_bytes());
        body += &format!("{size:x};chunk-signature={signature}\r\n{data}\r\n");
    }
    body
}

/// Returns the head and the body of a client's upload.
fn chunked_upload(path: &str, sizes: &[usize]) -> (String, String) {
    let head = S3Client { payload_hash: SIGNED_CHUNKS.to_owned(), ..pod_client() }.head("PUT", path, "");
    let header = |prefix| head.lines().find_map(|line| line.strip_prefix(prefix)).unwrap();
    let body = encode_chunks(sizes, header("authorization: "), header("x-amz-date: "));
    (head, body)
}

fn assert_signed_chunks(origin: &MockBackend, sizes: &[usize]) {
    let request = origin.requests().pop().unwrap();
    let [authorization, time] = ["authorization", "x-amz-date"].map(|name| request.header(name).unwrap());
    assert!(request.text() == encode_chunks(sizes, authorization, time), "{sizes:?}");
}

#[tokio::test]
async fn chunks_are_signed_again_in_any_framing() {
    let origin = start_regions().await;
    let (sidecar, _files) = start_plain(&origin).await;
    let mut client = sidecar.client().await;
    for sizes in [&[][..], &[1], &[131_072, 300_000, 7]] {
        let (head, body) = chunked_upload("/eu-west-1/a", sizes);
        let (first, rest) = body.split_at(0x20);
        for framed in [
            format!("Content-Length: {}\r\n\r\n{body}", body.len()),
            format!(
                "Transfer-Encoding: chunked\r\n\r\n20\r\n{first}\r\n{:x}\r\n{rest}\r\n0\r\n\r\n",
                rest.len()
            ),
        ] {
            client.send(format!("{head}{framed}")).await;
            assert_eq!(client.receive().await.unwrap().status(), 200);
            assert_signed_chunks(&origin, sizes);
        }
    }
    let (head, body) = chunked_upload("/eu-west-1/a", &[100]);
    assert_eq!(send(&sidecar, &head, &body[..150]).await.status(), 400);
    let altered = send(&sidecar, &head, &body.replace("ddd\r\n", "dde\r\n")).await;
    assert!(altered.status() == 403 && altered.text().contains("SignatureDoesNotMatch"), "{altered:?}");
    assert!(origin.requests().iter().all(|request| !request.text().contains("dde\r\n")));
}

#[tokio::test]
async fn signed_chunks_reach_an_http2_backend() {
    let origin = H2Backend::named("").await;
    let site = TestSite::new("primary", &[]).with_protocol(BackendProtocol::Http2);
    let (sidecar, _files) = start(site, origin.address).await;
    let sizes = [131_072, 5];
    assert_eq!(put_chunks(&sidecar, "/lake/a", &sizes).await.status(), 200);
    let request = origin.requests().pop().unwrap();
    let [authorization, time] =
        ["authorization", "x-amz-date"].map(|name| request.head.headers()[name].to_str().unwrap());
    assert!(request.body == encode_chunks(&sizes, authorization, time));
}

#[tokio::test]
async fn upload_follows_a_bucket_that_has_moved() {
    let origin = MockBackend::start(|mut connection| async move {
        while let Some(request) = connection.read_request().await {
            let has_moved =
                request.start_line.starts_with("PUT") && request.header("host").unwrap().starts_with(HOME);
            let head = if has_moved { "301 Moved\r\nx-amz-bucket-region: us-west-2" } else { "200 OK" };
            connection.send(format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n")).await;
        }
    })
    .await;
    let (sidecar, _files) = start_plain(&origin).await;
    assert_eq!(put_chunks(&sidecar, "/lake/a", &[900, 9]).await.status(), 200);
    assert_signed_chunks(&origin, &[900, 9]);
}

#[tokio::test]
async fn first_upload_goes_straight_to_the_region_of_its_bucket() {
    let origin = start_regions().await;
    let ca = TestCa::new();
    let server =
        TlsTerminator::start(tls::server_config(&ca.issue(&[HOME, ABROAD]), None), origin.address).await;
    let client = TlsClient::from_ca_bundle(Some(ca.pem.as_bytes()), false).unwrap();
    let (sidecar, _files) = start(TestSite::with_tls(Arc::new(client), &[]), server.address).await;
    let sizes = [131_072; 3];
    assert_eq!(put_chunks(&sidecar, "/us-west-2/a", &sizes).await.status(), 200);
    assert_signed_chunks(&origin, &sizes);
    let methods: Vec<_> =
        origin.requests().iter().map(|request| request.start_line[..4].to_owned()).collect();
    assert_eq!(methods, ["HEAD", "HEAD", "PUT "]);
    assert!(server.handshakes().iter().any(|handshake| handshake.server_name.as_deref() == Some(ABROAD)));
}

#[tokio::test]
async fn region_is_learned_once() {
    for (path, first_count) in [("/eu-west-1/a", 1), ("/us-west-2?list-type=2", 2), ("/us-west-2/terse", 4)] {
        let origin = start_regions().await;
        let (sidecar, _files) = start_plain(&origin).await;
        for count in [first_count, first_count + 1] {
            assert_eq!((get(&sidecar, path).await.status(), origin.requests().len()), (200, count), "{path}");
        }
    }
}

#[tokio::test]
async fn requests_stay_in_their_partition() {
    let origin = start_regions().await;
    let (sidecar, _files) = start_plain(&origin).await;
    for region in ["cn-north-1", "us-gov-west-1", "example.test", "nowhere"] {
        assert_eq!(get(&sidecar, &format!("/{region}/a")).await.status(), 301, "{region}");
    }
    assert!(origin.requests().iter().all(|request| request.header("host").unwrap().starts_with(HOME)));
}

#[tokio::test]
async fn unreachable_region_fails_only_its_own_buckets() {
    let origin = start_regions().await;
    let (sidecar, _files) = start_plain(&origin).await;
    for _ in 0..10 {
        let response = get(&sidecar, "/ap-south-1/a").await;
        assert!(response.status() == 502 && response.text().starts_with("<Error><Code>ServiceUnavailable<"));
    }
    assert_eq!(get(&sidecar, "/eu-west-1/a").await.status(), 200);
}

#[tokio::test]
async fn bucket_is_created_in_the_region_of_its_client() {
    let origin = start_regions().await;
    let (sidecar, _files) = start_plain(&origin).await;
    let head = S3Client { region: "us-west-2".to_owned(), ..pod_client() }.head("PUT", "/us-west-2", "");
    assert_eq!((send(&sidecar, &head, "<a/>").await.status(), origin.requests().len()), (200, 1));
}

#[tokio::test]
async fn unsigned_request_stays_unsigned_and_finds_its_region() {
    let origin = start_regions().await;
    let (sidecar, _files) = start_plain(&origin).await;
    assert_eq!(sidecar.get("/us-west-2/a").await.status(), 200);
    let head = "PUT /us-west-2/a HTTP/1.1\r\nHost: a\r\nx-amz-content-sha256: UNSIGNED-PAYLOAD\r\n";
    assert_eq!(send(&sidecar, head, "body").await.status(), 200);
    let requests = origin.requests();
    assert!(requests.iter().all(|request| request.header("authorization").is_none()), "{requests:?}");
    assert_eq!(requests.last().unwrap().header("x-amz-content-sha256"), Some("UNSIGNED-PAYLOAD"));
}
