//! Where a sidecar signs, a permission belongs to the ServiceAccount and role, whichever session uses it.

use std::{
    collections::HashSet,
    convert::Infallible,
    fs,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use http::{Method, Request, Response, request::Parts};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{
    ca::TestCa,
    free_port,
    raw_http::{RawClient, StoreResponse},
    sigv4::S3Client,
    with_step_timeout,
};
use tokio::{io::AsyncReadExt, net::TcpListener};

use crate::pods::{TestPod, localhost, start_pod};

/// Differs from the region that the pods are configured with.
const BUCKET_REGION: &str = "eu-west-1";
const PATH: &str = "/lake/a.parquet";
const LARGE_PATH: &str = "/lake/large.parquet";
/// With disks of [`CAPACITY`], this is two stripes.
const LARGE_BYTES: usize = 6 << 20;
const CAPACITY: &str = "12Mi";
const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";

#[tokio::test(flavor = "multi_thread")]
async fn origin_authorizes_each_account_and_role_once_per_object() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = fastrand::Rng::with_seed(seed);
    let lake = Lake::start().await;
    // The members' own role may read everything, and must not help a reader.
    let members = lake.start_members("24h", Some("admin"));
    let callers = [("shop/job", "a"), ("shop/job", "a"), ("shop/job", "b"), ("shop/etl", "a")];
    let readers = callers.map(|(account, role)| (account, role, lake.start_reader(account, role)));
    let pods: Vec<_> = readers
        .iter()
        .map(|(account, role, pod)| (*account, *role, pod))
        .chain(members.iter().map(|pod| ("shop/cache", "admin", pod)))
        .collect();
    let paths = ["0.parquet", "1.parquet", "2.parquet", "3.parquet", "log"].map(|key| format!("/lake/{key}"));
    for path in &paths {
        lake.origin().denied.insert(format!("{} {path}", ["a", "b", "c"][rng.usize(..3)]));
    }
    let mut authorized = HashSet::new();
    for step in 0..300 {
        let (account, role, pod) = pods[rng.usize(..pods.len())];
        let path = &paths[rng.usize(..paths.len())];
        let (method, range) = [("GET", ""), ("GET", "Range: bytes=0-\r\n"), ("HEAD", "")][rng.usize(..3)];
        let response = pod.request(method, path, range).await;
        let roles = lake.take_roles();
        let case =
            format!("SEED={seed}, step {step}: {account} {role} {method} {path}: {roles:?} {response:?}");
        assert!(roles.iter().all(|seen| seen == role), "{case}");
        if lake.origin().denied.contains(&format!("{role} {path}")) {
            assert_eq!((response.status, &*response.body), (403, ""), "{case}");
            continue;
        }
        assert!(response.status < 300 && (method == "HEAD" || response.body == *path), "{case}");
        let is_repeated = !authorized.insert((account, role, method, path));
        assert_eq!(roles.is_empty(), is_repeated && path.ends_with(".parquet"), "{case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_gets_its_own_legal_hold_from_members() {
    let lake = Lake::start().await;
    let _members = lake.start_members("24h", None);
    let readers = ["a", "b"].map(|role| (role, lake.start_reader("shop/job", role)));
    lake.origin().auditor = Some("a");
    // The first has two stripes and gets grants. The second is confirmed at each read.
    for path in [LARGE_PATH, "/lake/log"].repeat(2) {
        for (role, reader) in &readers {
            let response = reader.request("GET", path, "").await;
            assert_eq!(response.header(LEGAL_HOLD), (*role == "a").then_some("ON"), "{role} {path}");
        }
    }
    lake.origin().auditor = None;
    assert_eq!(readers[0].1.request("GET", "/lake/log", "").await.header(LEGAL_HOLD), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_role_loses_access_after_time_of_members() {
    let lake = Lake::start().await;
    let _members = lake.start_members("300ms", None);
    let reader = lake.start_reader("shop/job", "a");
    for method in ["GET", "HEAD"] {
        lake.origin().denied.clear();
        assert_eq!(reader.request(method, PATH, "").await.status, 200);
        lake.origin().denied.insert(format!("a {PATH}"));
        let denial = async { while reader.request(method, PATH, "").await.status != 403 {} };
        with_step_timeout("a denial", denial).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_reader_gets_all_stripes_without_origin_until_it_deletes_them() {
    let lake = Lake::start().await;
    let _members = lake.start_members("24h", None);
    let readers = [(); 2].map(|()| lake.start_reader("shop/job", "a"));
    for (reader, is_first) in readers.iter().zip([true, false]) {
        assert_eq!(reader.request("HEAD", LARGE_PATH, "").await.status, 200);
        assert_eq!(reader.request("GET", LARGE_PATH, "").await.body.len(), LARGE_BYTES);
        assert_eq!(reader.request("GET", LARGE_PATH, "Range: bytes=0-\r\n").await.body.len(), LARGE_BYTES);
        assert_eq!(!lake.take_roles().is_empty(), is_first);
    }
    let deletion = "<Delete><Object><Key>large.parquet</Key></Object></Delete>";
    let mut client =
        readers[1].send("POST", "/lake?delete", &format!("Content-Length: {}\r\n", deletion.len())).await;
    client.send(deletion).await;
    client.expect_text("HTTP/1.1 200").await;
    for method in ["HEAD", "GET"] {
        assert_eq!(readers[1].request(method, LARGE_PATH, "").await.status, 404);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn open_range_needs_no_request_until_its_object_is_found_deleted() {
    let lake = Lake::start().await;
    let pod = lake.start_pod("shop/job", Some("a"), lake.disk_cache("24h"));
    assert_eq!(pod.request("GET", LARGE_PATH, "Range: bytes=0-2097151\r\n").await.status, 206);
    lake.take_roles();
    let mut client = pod.send("GET", LARGE_PATH, "Range: bytes=0-\r\n").await;
    client.expect_text("HTTP/1.1 206").await;
    assert!(lake.take_roles().is_empty());
    lake.origin().is_empty = true;
    let result = with_step_timeout("the abort", client.0.read_to_end(&mut Vec::new())).await;
    assert!(result.unwrap_or(0) < LARGE_BYTES);
    assert_eq!(pod.request("GET", LARGE_PATH, "Range: bytes=0-\r\n").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_decline_prefetches_for_which_they_would_evict() {
    const RANGE_BYTES: usize = LARGE_BYTES / 24;
    let lake = Lake::start().await;
    let _members = lake.group_ports.map(|port| {
        let mut cache = lake.disk_cache("24h");
        cache["local"]["capacity"] = json!("2Mi");
        cache["group"] = json!({"address": "127.0.0.1", "port": port, "readers": ["shop/*"]});
        lake.start_pod("shop/cache", None, cache)
    });
    let mut cache = lake.disk_cache("24h");
    (cache["local"], cache["group"]) = (json!({"capacity": 0}), json!({"memberAccount": "shop/cache"}));
    let reader = lake.start_pod("shop/job", Some("a"), cache);
    // After six ranges, the window covers the other 18. The last read waits for its prefetch.
    for start in [0, 1, 2, 3, 4, 5, 23].map(|number| number * RANGE_BYTES) {
        let range = format!("Range: bytes={start}-{}\r\n", start + RANGE_BYTES - 1);
        assert_eq!(reader.request("GET", LARGE_PATH, &range).await.body.len(), RANGE_BYTES);
    }
    let prefetched = reader.process.sidecar.metric("sidecar_http_cache_prefetched_bytes_total") as usize;
    assert!((1..=12).contains(&(prefetched / RANGE_BYTES)), "{prefetched}");
    assert!(lake.take_roles().len() <= 20);
}

/// An origin, and the settings that the pods of its cache group share.
struct Lake {
    origin: Arc<Mutex<Origin>>,
    address: SocketAddr,
    authority: TestCa,
    directory: TempDir,
    group_ports: [u16; 2],
}

impl Lake {
    async fn start() -> Self {
        let listener = TcpListener::bind(localhost(0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let origin = Arc::default();
        tokio::spawn(serve_origin(listener, Arc::clone(&origin)));
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("token"), "token").unwrap();
        Self { origin, address, authority: TestCa::new(), directory, group_ports: [free_port(), free_port()] }
    }

    fn origin(&self) -> MutexGuard<'_, Origin> {
        self.origin.lock().unwrap()
    }

    fn take_roles(&self) -> Vec<String> {
        std::mem::take(&mut self.origin().roles)
    }

    fn disk_cache(&self, interval: &str) -> Value {
        let local = json!({"directory": self.directory.path().join("cache"), "capacity": CAPACITY});
        json!({"local": local, "revalidateAfter": interval, "immutable": ["*.parquet"]})
    }

    fn start_members(&self, interval: &str, role: Option<&str>) -> [Pod; 2] {
        self.group_ports.map(|port| {
            let mut cache = self.disk_cache(interval);
            cache["group"] = json!({"address": "127.0.0.1", "port": port, "readers": ["shop/*"]});
            self.start_pod("shop/cache", role, cache)
        })
    }

    fn start_reader(&self, account: &str, role: &str) -> Pod {
        let cache = json!({"local": {"capacity": 0}, "group": {"memberAccount": "shop/cache"}});
        self.start_pod(account, Some(role), cache)
    }

    fn start_pod(&self, account: &str, role: Option<&str>, mut cache: Value) -> Pod {
        cache["timeout"] = json!("10s");
        if let Some(group) = cache.get_mut("group") {
            group["members"] = json!([{"addresses": self.group_ports.map(localhost)}]);
        }
        let port = free_port();
        let signing = json!({"region": "us-east-1", "asPod": true, "anySessionActsAsPod": true});
        let site = json!({"name": "a", "backends": [{"addresses": [self.address]}], "awsSigv4": signing});
        let mut config = json!({"http": [{"name": "s3", "port": port, "sites": [site], "cache": cache}]});
        if let Some(role) = role {
            config["awsCredentials"] = json!({
                "sts": format!("http://{}", self.address),
                "roleArn": format!("arn:aws:iam::123456789012:role/{role}"),
                "tokenFile": self.directory.path().join("token"),
                "authorizationFile": self.directory.path().join(port.to_string()),
            });
        }
        let (process, _) = start_pod(&self.authority, account, &config.to_string());
        process.sidecar.wait_ready();
        Pod { process, address: localhost(port) }
    }
}

struct Pod {
    process: TestPod,
    address: SocketAddr,
}

impl Pod {
    async fn request(&self, method: &str, path: &str, lines: &str) -> StoreResponse {
        StoreResponse::parse(&self.send(method, path, lines).await.read_to_string().await)
    }

    /// Sends a request that the application has signed with a new session.
    async fn send(&self, method: &str, path: &str, lines: &str) -> RawClient {
        let session = fastrand::u64(..).to_string();
        let signer = S3Client::new(&format!("app.{session}"), "secret", Some(&session));
        let mut client = RawClient::connect(self.address).await;
        client.send(&format!("{}Connection: close\r\n{lines}\r\n", signer.head(method, path, ""))).await;
        client
    }
}

/// Imitates STS and S3. An access key ID is `ROLE.SESSION`, and a small object's content is its path.
#[derive(Default)]
struct Origin {
    /// Each entry is `ROLE PATH`.
    denied: HashSet<String>,
    is_empty: bool,
    /// The role to which every object shows a legal hold.
    auditor: Option<&'static str>,
    /// The role of each signed request.
    roles: Vec<String>,
}

async fn serve_origin(listener: TcpListener, origin: Arc<Mutex<Origin>>) {
    while let Ok((socket, _)) = listener.accept().await {
        let origin = Arc::clone(&origin);
        let service = service_fn(move |request: Request<Incoming>| {
            let origin = Arc::clone(&origin);
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let response = match head.uri.path() {
                    "/" => assume_role(str::from_utf8(&body).unwrap()),
                    _ => origin.lock().unwrap().respond(&head),
                };
                Ok::<_, Infallible>(response.map(Full::<Bytes>::from))
            }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

fn assume_role(form: &str) -> Response<String> {
    let role = text_between(form, "role%2F", '&').unwrap();
    let session = fastrand::u64(..);
    Response::new(format!(
        "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
         <AccessKeyId>{role}.{session}</AccessKeyId><SecretAccessKey>{session}</SecretAccessKey>\
         <SessionToken>{session}</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>\
         </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
    ))
}

impl Origin {
    fn respond(&mut self, request: &Parts) -> Response<String> {
        let header = |name: &str| request.headers.get(name).map_or("", |value| value.to_str().unwrap());
        let empty = |status: u16| Response::builder().status(status).body(String::new()).unwrap();
        let path = request.uri.path();
        let Some(role) = text_between(header("authorization"), "Credential=", '.') else { return empty(403) };
        self.roles.push(role.to_owned());
        if !header("authorization").contains(BUCKET_REGION) {
            let redirect = Response::builder().status(301).header("x-amz-bucket-region", BUCKET_REGION);
            return redirect.body(String::new()).unwrap();
        }
        if self.denied.contains(&format!("{role} {path}")) {
            return empty(403);
        }
        if request.method == Method::POST {
            self.is_empty = true;
            return empty(200);
        }
        if self.is_empty {
            return empty(404);
        }
        let response = Response::builder()
            .header("etag", "\"1\"")
            .header("last-modified", "Mon, 01 Jan 2024 00:00:00 GMT");
        if !header("if-none-match").is_empty() {
            return response.status(304).body(String::new()).unwrap();
        }
        let response = if self.auditor == Some(role) { response.header(LEGAL_HOLD, "ON") } else { response };
        let content = if path == LARGE_PATH { "a".repeat(LARGE_BYTES) } else { path.to_owned() };
        let Some((first, last)) = header("range").trim_start_matches("bytes=").split_once('-') else {
            return response.body(content).unwrap();
        };
        let first: usize = first.parse().unwrap();
        let last = last.parse().unwrap_or(content.len() - 1);
        let range = format!("bytes {first}-{last}/{}", content.len());
        response.status(206).header("content-range", range).body(content[first..=last].to_owned()).unwrap()
    }
}

fn text_between<'a>(text: &'a str, prefix: &str, end: char) -> Option<&'a str> {
    text.split_once(prefix)?.1.split(end).next()
}
