//! Disk caches, cache buckets and the IDs of a group's members.

use std::{net::SocketAddr, path::Path, sync::Arc};

use http::{Method, Response};
use jiff::Timestamp;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{
    Process, STEP_TIMEOUT,
    ca::TestCa,
    eventually, free_port, get, metric_sum,
    program::sidecar_path,
    raw_http::{RawClient, StoreResponse},
    retry,
    s3::{BUCKET, MockS3},
    with_step_timeout,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UnixListener},
};
use tokio_rustls::TlsConnector;

use super::{copy_fixture, fixture_path, read_tree, serve_connection, write_file};

/// Cache keys and group IDs depend on the backends. This address is always the same, and yet belongs to one test,
/// because each sidecar has its own working directory.
const ORIGIN_ADDRESS: &str = "unix:/proc/self/cwd/origin.sock";
const ETAG: &str = "\"first\"";
/// The ID of a group with the names and backends of these tests.
const GROUP_ID: &str = "3ae3792d0a818138d7737820fee6c532";
const MEMBER_ID: &str = "8256095348289800351";

#[tokio::test(flavor = "multi_thread")]
async fn disk_cache_serves_its_object() {
    let disk = copy_fixture("e50d466/disk-cache");
    let cache = Cache::start(json!({"local": {"directory": disk.path(), "capacity": "64Mi"}}));
    cache.assert_hit().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_serves_its_object() {
    let s3 = MockS3::start().await;
    for (name, content) in read_tree(&fixture_path("fe2a9d1/bucket")) {
        s3.state().put(&name, content.into(), Timestamp::now().as_second());
    }
    let keys = tempfile::tempdir().unwrap();
    let cache = Cache::start(json!({
        "endpoint": format!("http://{}", s3.address),
        "bucket": BUCKET,
        "minSize": "1Ki",
        "accessKeyFile": write_file(keys.path(), "access-key", "dummy"),
        "secretKeyFile": write_file(keys.path(), "secret-key", "dummy-secret-key"),
        "sealKeyFile": write_file(keys.path(), "seal-key", "a dummy key that seals the cache"),
    }));
    cache.assert_hit().await;
    let requests = s3.state().requests.clone();
    let changes = requests.iter().filter(|(method, _)| [Method::PUT, Method::DELETE].contains(method));
    let changes: Vec<_> = changes.filter(|(_, name)| !name.contains("-janitor/")).collect();
    assert!(changes.is_empty(), "{changes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_keeps_its_id_and_object() {
    let disk = copy_fixture("c1ee8cc/disk-cache");
    let ca = TestCa::new();
    let peer = ca.issue(&["peer"]);
    let keys = tempfile::tempdir().unwrap();
    let member = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let certificate = json!({
        "certificateFile": write_file(keys.path(), "tls.crt", &peer.certificate),
        "keyFile": write_file(keys.path(), "tls.key", &peer.key),
        "caFile": write_file(keys.path(), "ca.crt", &ca.pem),
    });
    let cache = Cache::start(json!({
        "local": {"directory": disk.path(), "capacity": "64Mi"},
        "group": {
            "address": member.ip(), "port": member.port(), "members": [{"addresses": [member]}],
            "certificate": certificate,
        },
    }));
    cache.assert_hit().await;
    let reply = with_step_timeout("the member's reply", ping_member(member, &ca)).await;
    assert_eq!(reply.header("sidecar-cache-disk"), Some(MEMBER_ID), "{reply:?}");
}

/// Sends the lookup from whose reply other members learn a member's ID.
async fn ping_member(member: SocketAddr, ca: &TestCa) -> StoreResponse {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem.as_bytes()).unwrap()).unwrap();
    let peer = ca.issue(&["peer"]);
    let config = testkit::tls::client()
        .with_root_certificates(roots)
        .with_client_auth_cert(peer.chain(), peer.private_key())
        .unwrap();
    let stream = TcpStream::connect(member).await.unwrap();
    let mut stream =
        TlsConnector::from(Arc::new(config)).connect("peer".try_into().unwrap(), stream).await.unwrap();
    let key = "0".repeat(64);
    let request = format!("OPTIONS /{key} HTTP/1.1\r\nHost: peer\r\nsidecar-cache-group: {GROUP_ID}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    StoreResponse::parse(&head)
}

/// A sidecar with a cache, and its origin.
struct Cache {
    address: SocketAddr,
    admin: SocketAddr,
    _process: Process,
    _directory: TempDir,
}

impl Cache {
    fn start(mut settings: Value) -> Self {
        let directory = tempfile::tempdir().unwrap();
        start_origin(&directory.path().join("origin.sock"));
        let [address, admin] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        // A lookup that times out on a busy machine would be a miss.
        settings["timeout"] = json!("20s");
        let config = json!({"http": [{
            "name": "objects", "port": address.port(), "cache": settings, "health": {"enabled": false},
            "sites": [{"name": "main", "backends": [{"addresses": [ORIGIN_ADDRESS]}]}],
        }]});
        let config = write_file(directory.path(), "sidecar.yaml", &config.to_string());
        let process = Process::start("KILL", &directory.path().join("log"), |command| {
            command.current_dir(directory.path()).env("AWS_EC2_METADATA_DISABLED", "true");
            command.args([sidecar_path(), "run", "--config", &config, "--admin-address", &admin.to_string()])
        });
        retry("the sidecar is ready", || get(admin, "/ready").filter(|(status, _)| *status == 200));
        Self { address, admin, _process: process.unwrap(), _directory: directory }
    }

    /// Asserts that the stored object is served with its headers, and is not stored again.
    async fn assert_hit(&self) {
        let read = async |headers| {
            RawClient::connect(self.address).await.request("GET /data/lines.txt", headers, "").await
        };
        // A read does not wait for the cache to open, or for its index if the origin answers sooner.
        let hit = eventually(STEP_TIMEOUT, "the origin only revalidates the object", async || {
            let response = read("").await;
            let status = response.header("Cache-Status");
            anyhow::ensure!(status == Some("sidecar; fwd=stale; fwd-status=304"), "{}", response.headers);
            Ok(Some(response))
        });
        let hit = hit.await.unwrap();
        assert_eq!((hit.status, &hit.body), (200, &stored_body()));
        let headers = hit.headers.to_ascii_lowercase();
        for expected in ["content-type: text/plain", "x-amz-meta-owner: ann"] {
            assert!(headers.lines().any(|line| line == expected), "no {expected} in {headers}");
        }
        let range = read("Range: bytes=1000-2999\r\n").await;
        assert_eq!((range.status, range.body.as_str()), (206, &stored_body()[1000..3000]));
        let (_, metrics) = get(self.admin, "/metrics").unwrap();
        assert_eq!(metric_sum(&metrics, "sidecar_cache_fills_total"), 0.0);
    }
}

fn stored_body() -> String {
    (0..500).map(|index| format!("line {index}\n")).collect()
}

/// Starts an origin that confirms the stored version, but never sends its bytes, so these must come from the cache.
fn start_origin(socket: &Path) {
    let listener = UnixListener::bind(socket).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_connection(stream, |request| {
                let response = Response::builder().header("ETag", ETAG);
                let response = match request.headers().get("If-None-Match") {
                    Some(etag) if etag == ETAG => response.status(304).body(String::new()),
                    _ => response
                        .header("Last-Modified", "Sun, 01 Dec 2019 00:00:00 GMT")
                        .header("Content-Type", "text/plain")
                        .header("x-amz-meta-owner", "ann")
                        .body("?".repeat(stored_body().len())),
                };
                response.unwrap()
            }));
        }
    });
}
