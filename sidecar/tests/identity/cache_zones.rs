//! The reads of a cache group stay in the reader's zone.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener},
    thread,
};

use crds::{
    admin::{STATUS_PATH, SidecarStatus},
    diagnosis::Code,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Sidecar, ca::TestCa, free_port, get, program::run_with_env, raw_http::RawClient, retry};

use crate::{directory::IdentityDir, pods::localhost};

/// With this many objects, each member almost certainly owns one.
const OBJECTS: usize = 24;
const BUCKET: &str = "lake";
/// All clients use one host, because it is part of the cache key.
const HOST: &str = "store";

struct Group {
    authority: TestCa,
    origin: SocketAddr,
    directory: TempDir,
    addresses: Vec<SocketAddr>,
    /// The value of `cache.group.members`.
    sources: Value,
}

struct Pod {
    sidecar: Sidecar,
    address: SocketAddr,
    _state: TempDir,
}

impl Group {
    fn with_addresses(count: usize) -> Self {
        let addresses: Vec<_> = (0..count).map(|_| localhost(free_port())).collect();
        let origin = start_origin();
        let sources = json!([{"addresses": addresses}]);
        Self { authority: TestCa::new(), origin, directory: tempfile::tempdir().unwrap(), addresses, sources }
    }

    /// Lists the members in an EndpointSlice of a mock API server.
    fn with_service(zones: &[&str]) -> Self {
        let mut group = Self::with_addresses(zones.len());
        let port = group.addresses[0].port();
        let mut endpoints = Vec::new();
        for (index, zone) in zones.iter().enumerate() {
            group.addresses[index] = ([127, 0, 0, 1 + index as u8], port).into();
            endpoints.push(json!({"addresses": [group.addresses[index].ip()], "zone": zone}));
        }
        group.sources = json!([{"service": {"namespace": "shop", "name": "members"}}]);
        let slice = json!({
            "metadata": {"name": "members"}, "addressType": "IPv4", "ports": [{"port": 1}], "endpoints": endpoints,
        });
        let list = json!({"metadata": {"resourceVersion": "1"}, "items": [slice]}).to_string();
        let server =
            serve(move |head| (!head.contains("watch=true")).then(|| (200, String::new(), list.clone())));
        let kubeconfig = json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": format!("http://{server}")}}],
        });
        fs::write(group.directory.path().join("kubeconfig"), kubeconfig.to_string()).unwrap();
        group
    }

    /// An empty `zone` is unknown. `cache` has further settings.
    fn start_member(&self, index: usize, zone: &str, mut cache: Value) -> Pod {
        cache["group"] = json!({"address": self.addresses[index].ip(), "port": self.addresses[index].port()});
        cache["local"] = json!({"directory": self.directory.path().join(index.to_string())});
        self.start(zone, cache)
    }

    fn start_members<const N: usize>(&self, zones: [&str; N], cache: &Value) -> [Pod; N] {
        std::array::from_fn(|index| self.start_member(index, zones[index], cache.clone()))
    }

    fn start_reader(&self, zone: &str, mut cache: Value) -> Pod {
        cache["group"] = json!({"port": self.addresses[0].port()});
        cache["local"] = json!({"capacity": 0});
        self.start(zone, cache)
    }

    fn start(&self, zone: &str, mut cache: Value) -> Pod {
        cache["group"]["members"] = self.sources.clone();
        cache["timeout"] = json!("10s");
        let address = localhost(free_port());
        let sites = json!([{"name": "a", "backends": [{"addresses": [self.origin]}]}]);
        let config =
            json!({"http": [{"name": "s3", "port": address.port(), "sites": sites, "cache": cache}]});
        let state = tempfile::tempdir().unwrap();
        IdentityDir::new(&state.path().join("identity"), &self.authority, "shop/cache");
        let file = state.path().join("sidecar.yaml");
        fs::write(&file, config.to_string()).unwrap();
        let kubeconfig = self.directory.path().join("kubeconfig");
        let sidecar = Sidecar::start_subcommand_with_env(
            &["run", "--config", file.to_str().unwrap(), "--state-dir", state.path().to_str().unwrap()],
            &[("SIDECAR_ZONE", zone), ("KUBECONFIG", kubeconfig.to_str().unwrap())],
        );
        sidecar.wait_ready();
        Pod { sidecar, address, _state: state }
    }
}

impl Pod {
    /// Returns the `Cache-Status` of each object's response.
    async fn read_all(&self, body: &str) -> Vec<String> {
        let mut statuses = Vec::new();
        for number in 0..OBJECTS {
            let response = self.request("GET", number).await;
            assert!(response.starts_with("HTTP/1.1 200") && response.ends_with(body), "{response}");
            statuses.push(response.lines().filter(|line| line.starts_with("Cache-Status")).collect());
        }
        statuses
    }

    async fn request(&self, method: &str, number: usize) -> String {
        let mut client = RawClient::connect(self.address).await;
        let head = format!("{method} /{BUCKET}/{number} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n");
        client.send(&format!("{head}\r\n")).await;
        client.read_to_string().await
    }

    /// Returns whether the command has succeeded, and its output.
    fn warm(&self, options: &[&str]) -> (bool, String) {
        let endpoint = format!("http://{}", self.address);
        let arguments =
            [&["cache", "warm", BUCKET, "--endpoint", &endpoint, "--host", HOST], options].concat();
        let env_vars = [
            ("AWS_ACCESS_KEY_ID", "a"),
            ("AWS_SECRET_ACCESS_KEY", "b"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        let (code, stdout, stderr) = run_with_env(&arguments, &env_vars);
        (code == Some(0), stdout + &stderr)
    }

    fn degradation(&self) -> Option<String> {
        let (_, page) = get(self.sidecar.admin_address, STATUS_PATH).unwrap();
        let status: SidecarStatus = serde_json::from_str(&page).unwrap();
        status
            .problems
            .into_iter()
            .find(|problem| problem.code == Code::CacheDegraded)
            .map(|problem| problem.message)
    }

    fn wait_for_degradation(&self, text: &str) {
        retry(text, || self.degradation().filter(|message| message.contains(text)));
    }
}

/// Passes each request's lowercase head to `respond`, which returns a status, header lines and a body. A request
/// without a response stays open.
fn serve(mut respond: impl FnMut(&str) -> Option<(u16, String, String)> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let mut open = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n").to_lowercase();
            let Some((status, headers, body)) = respond(&head) else {
                open.push(stream);
                continue;
            };
            let framing = format!("Connection: close\r\nContent-Length: {}\r\n", body.len());
            let _ =
                stream.write_all(format!("HTTP/1.1 {status} X\r\n{headers}{framing}\r\n{body}").as_bytes());
        }
    });
    address
}

/// Starts a store whose objects all read `old` until any is written, and then `new`.
fn start_origin() -> SocketAddr {
    let mut content = "old";
    serve(move |head| {
        if head.contains("list-type=2") {
            let entries =
                (0..OBJECTS).map(|key| format!("<Contents><Key>{key}</Key><Size>3</Size></Contents>"));
            let page = format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(entries));
            return Some((200, String::new(), page));
        }
        if head.starts_with("put ") {
            content = "new";
        }
        let headers = format!("ETag: \"{content}\"\r\nLast-Modified: Mon, 14 Dec 2020 10:00:00 GMT\r\n");
        let is_unchanged = head.contains(&format!("if-none-match: \"{content}\""));
        Some(if is_unchanged { (304, headers, String::new()) } else { (200, headers, content.to_owned()) })
    })
}

fn separate() -> Value {
    json!({"zones": "Separate"})
}

/// Reads all objects through `pod`, and returns how many of them each member has served.
async fn count_responses<const N: usize>(pod: &Pod, members: &[Pod; N]) -> [usize; N] {
    let count = |member: &Pod| member.sidecar.metric("sidecar_http_cache_requests_total") as usize;
    let before = members.each_ref().map(count);
    pod.read_all("old").await;
    std::array::from_fn(|index| count(&members[index]) - before[index])
}

fn count_hits(statuses: &[String]) -> usize {
    statuses.iter().filter(|status| status.contains("fwd-status=304") || status.contains("; hit")).count()
}

async fn read_until_cached(pod: &Pod) {
    testkit::with_step_timeout("all reads are hits", async {
        while count_hits(&pod.read_all("old").await) < OBJECTS {}
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_response_crosses_zones_that_members_announce() {
    let group = Group::with_addresses(4);
    let members = group.start_members(["a", "a", "b", "c"], &separate());
    for pod in [&members[0], &members[1], &group.start_reader("a", separate())] {
        let [first, second, b, c] = count_responses(pod, &members).await;
        assert!(first > 0 && second > 0, "{first} {second}");
        assert_eq!((first + second, b, c), (OBJECTS, 0, 0));
        assert_eq!(pod.degradation(), None);
    }
    assert_eq!(count_responses(&members[2], &members).await, [0, 0, OBJECTS, 0]);
    assert_eq!(count_responses(&group.start_reader("c", separate()), &members).await, [0, 0, 0, OBJECTS]);
}

/// These members name no zone in their replies, like those of the previous release.
#[tokio::test(flavor = "multi_thread")]
async fn no_response_crosses_zones_of_endpoints_without_pod_labels() {
    let group = Group::with_service(&["a", "b", "c"]);
    let members = group.start_members(["", "", ""], &separate());
    assert_eq!(count_responses(&members[0], &members).await, [OBJECTS, 0, 0]);
    assert_eq!(members[0].degradation(), None);
    assert_eq!(count_responses(&group.start_reader("b", separate()), &members).await, [0, OBJECTS, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_without_working_member_in_its_zone_uses_origin() {
    let group = Group::with_addresses(2);
    let members = group.start_members(["a", "b"], &separate());
    let stranded = group.start_reader("c", separate());
    assert_eq!(count_responses(&stranded, &members).await, [0, 0]);
    stranded.wait_for_degradation("zone c has no member");

    let reader = group.start_reader("a", separate());
    assert_eq!(count_responses(&reader, &members).await, [OBJECTS, 0]);
    let [stopped, other] = members;
    drop(stopped);
    assert_eq!(count_responses(&reader, &[other]).await, [0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_stores_pool_zones_and_keep_their_data_when_separated() {
    let group = Group::with_addresses(2);
    let members = group.start_members(["a", "b"], &json!({}));
    let pooled = group.start_reader("a", json!({}));
    let [near, far] = count_responses(&pooled, &members).await;
    assert!(near > 0 && far > 0, "{near} {far}");
    assert_eq!(pooled.degradation(), None);
    read_until_cached(&pooled).await;
    assert_eq!(count_hits(&group.start_reader("a", separate()).read_all("old").await), near);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_zones_are_reported_and_used_until_they_are_known() {
    let group = Group::with_addresses(2);
    let members = group.start_members(["a", ""], &separate());
    for (pod, text) in
        [(&members[0], "the zone of member 127.0.0.1:"), (&members[1], "sidecar's zone is unknown")]
    {
        assert!(!count_responses(pod, &members).await.contains(&0));
        pod.wait_for_degradation(text);
    }
    let reader = group.start_reader("a", separate());
    assert!(!count_responses(&reader, &members).await.contains(&0));

    let [near, outdated] = members;
    drop(outdated);
    let members = [near, group.start_member(1, "b", separate())];
    assert_eq!(count_responses(&reader, &members).await, [OBJECTS, 0]);
    // The reader learns the zone from a later read if it is still skipping the restarted member.
    testkit::with_step_timeout("the problem is gone", async {
        while reader.degradation().is_some() {
            assert_eq!(count_responses(&reader, &members).await, [OBJECTS, 0]);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_in_one_zone_is_seen_in_all() {
    let group = Group::with_addresses(3);
    let members = group.start_members(["a", "b", "c"], &separate());
    for member in &members {
        read_until_cached(member).await;
    }
    assert_eq!(count_responses(&members[1], &members).await, [0, OBJECTS, 0]);
    for number in 0..OBJECTS {
        assert!(members[0].request("PUT", number).await.starts_with("HTTP/1.1 200"));
    }
    for member in &members {
        member.read_all("new").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn warm_fills_every_zone_through_reader_or_member() {
    // With a grant, a member could answer the reads for other zones from its own disk.
    let granting = json!({"zones": "Separate", "revalidateAfter": "1h", "immutable": ["/*"]});
    for (cache, is_through_reader) in [(separate(), true), (granting, false)] {
        let group = Group::with_addresses(4);
        let members = group.start_members(["a", "b", "b", "c"], &cache);
        let readers = ["a", "b", "c"].map(|zone| group.start_reader(zone, cache.clone()));
        let (is_success, output) = if is_through_reader { &readers[0] } else { &members[0] }.warm(&[]);
        assert!(is_success && output.contains("all 24 objects are cached, here and in b, c"), "{output}");
        for reader in &readers {
            assert_eq!(count_hits(&reader.read_all("old").await), OBJECTS);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn warm_names_zone_that_stays_empty_unless_limited_to_its_own() {
    let group = Group::with_service(&["a", "b", "c"]);
    let [first, last] = [0, 2].map(|index| group.start_member(index, "", separate()));
    let (is_success, output) = first.warm(&["--own-zone"]);
    assert!(is_success, "{output}");
    assert_eq!(last.sidecar.metric("sidecar_http_cache_requests_total"), 0.0);

    let (is_success, output) = first.warm(&[]);
    assert!(!is_success && output.contains("in zone b: only 0 of 24 objects"), "{output}");
    assert_eq!(count_hits(&last.read_all("old").await), OBJECTS);
}
