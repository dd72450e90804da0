//! Applies every kind of configuration change while clients send requests over keep-alive connections.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
};

use crds::config::{HttpListener, SidecarConfig, Site};
use serde_json::{Value, json};
use testkit::{
    Sidecar, free_port, get,
    program::{Backend, unreachable_cache_config},
    retry,
};

const CLIENT_COUNT: usize = 3;

/// Minimum number of requests that each client sends under each configuration.
const REQUESTS_PER_CHANGE: usize = 20;

/// A set of clients that send requests in a loop. Each keeps its connection until it receives
/// `Connection: close`.
struct KeepAliveLoad {
    counts: Arc<[AtomicUsize; CLIENT_COUNT]>,
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Vec<String>>>,
}

impl KeepAliveLoad {
    fn start(address: SocketAddr) -> Self {
        let counts = Arc::<[AtomicUsize; CLIENT_COUNT]>::default();
        let stop = Arc::<AtomicBool>::default();
        let clients = (0..CLIENT_COUNT).map(|client| {
            let counts = Arc::clone(&counts);
            let stop = Arc::clone(&stop);
            thread::spawn(move || {
                let mut failures = Vec::new();
                let mut connection = None;
                while !stop.load(Ordering::Relaxed) {
                    match send_request(address, &mut connection) {
                        Ok(200) => {}
                        Ok(status) => failures.push(format!("status {status}")),
                        Err(error) => failures.push(error.to_string()),
                    }
                    counts[client].fetch_add(1, Ordering::Relaxed);
                }
                failures
            })
        });
        Self { clients: clients.collect(), counts, stop }
    }

    /// Waits until each client has finished its in-flight request and [`REQUESTS_PER_CHANGE`] more.
    fn wait_for_progress(&self) {
        let before = self.counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        retry("more requests", || {
            let mut pairs = self.counts.iter().zip(before);
            pairs
                .all(|(now, before)| now.load(Ordering::Relaxed) > before + REQUESTS_PER_CHANGE)
                .then_some(())
        });
    }

    fn stop_and_collect_failures(self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        self.clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    }
}

fn send_request(
    address: SocketAddr,
    idle_connection: &mut Option<BufReader<TcpStream>>,
) -> std::io::Result<u16> {
    let mut connection = match idle_connection.take() {
        Some(connection) => connection,
        None => BufReader::new(TcpStream::connect(address)?),
    };
    connection.get_mut().write_all(
        b"GET /bucket/key HTTP/1.1\r\nHost: test\r\nX-Tenant: one\r\nX-Api-Key: 0123456789abcdef\r\n\r\n",
    )?;
    let mut head = Vec::new();
    let mut line = String::new();
    while connection.read_line(&mut line)? > 2 {
        head.push(std::mem::take(&mut line).trim().to_ascii_lowercase());
    }
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    let length = header("content-length: ").and_then(|length| length.parse().ok()).unwrap_or(0);
    connection.read_exact(&mut vec![0; length])?;
    let status = header("http/1.1 ").and_then(|rest| rest.get(..3)?.parse().ok());
    if header("connection: close").is_none() {
        *idle_connection = Some(connection);
    }
    status.ok_or_else(|| std::io::Error::other(format!("no response: {head:?}")))
}

/// A sidecar together with an editable copy of its configuration.
pub(crate) struct ReloadFixture {
    sidecar: Sidecar,
    generation: u64,
    pub(crate) config: Value,
}

impl ReloadFixture {
    fn with_http_listener(listener: Value) -> Self {
        Self::with_config(json!({"http": [listener]}))
    }

    pub(crate) fn with_config(config: Value) -> Self {
        let mut fixture = Self { sidecar: Sidecar::start(&[]), generation: 0, config };
        fixture.apply_config();
        fixture.sidecar.wait_ready();
        fixture
    }

    /// Writes the configuration and waits until the sidecar has applied it.
    pub(crate) fn apply_config(&mut self) {
        self.generation += 1;
        let policy = json!({"namespace": "a", "name": "b", "generation": self.generation});
        self.config["policy"] = policy;
        self.sidecar.write_config(&self.config.to_string());
        let expected = format!("sidecar_config_generation {}\n", self.generation);
        retry("the change", || {
            get(self.sidecar.admin_address, "/metrics")?.1.contains(&expected).then_some(())
        });
    }
}

/// Returns the field names in the JSON schema of `T`, except for `excluded`.
pub(crate) fn schema_fields<T: schemars::JsonSchema>(excluded: &[&str]) -> BTreeSet<String> {
    let schema = schemars::schema_for!(T).to_value();
    let fields = schema["properties"].as_object().unwrap().keys().cloned();
    fields.filter(|field| !excluded.contains(&field.as_str())).collect()
}

/// Returns the listener fields to change, each with a new value. Every change is applied to the base
/// configuration on its own.
fn listener_changes(other: SocketAddr, keys: &Path) -> Vec<(&'static str, Value)> {
    let other = json!([{"name": "other", "backends": [{"addresses": [other]}]}]);
    vec![
        ("sites", other),
        (
            "routes",
            json!([{"name": "a", "backendRefs": [{"name": "main"}]}, {"name": "b", "matches": [{"method": "GET"}]}]),
        ),
        ("balance", json!("PeakEwma")),
        ("balance", json!("RoundRobin")),
        ("balance", json!("Random")),
        ("hashHeader", json!("X-Tenant")),
        ("hedging", json!({})),
        ("slowStart", json!("10s")),
        ("trafficDistribution", json!("None")),
        ("outlierDetection", json!({"consecutiveErrors": 1})),
        ("backendLimits", json!({"maxRequests": 100, "maxConnections": 100, "maxPending": 100})),
        ("timeouts", json!({"firstByte": "10s", "total": "1m", "keepAlive": "1s"})),
        ("retries", json!({"slow": true, "attempts": 1})),
        ("http2", json!({"maxConcurrentStreams": 10})),
        ("onClientClose", json!("Cancel")),
        ("health", json!({"path": "/", "interval": "100ms", "initial": "Down"})),
        ("forwardedHeaders", json!(true)),
        ("trustedProxies", json!(["10.0.0.0/8"])),
        ("downAnswer", json!("BackendDown")),
        ("sidekick", json!({"health": true, "certificates": true, "metrics": true})),
        ("tls", json!({"selfSigned": {"hosts": ["localhost"]}})),
        ("accessLog", json!({})),
        ("accessLog", json!({"of": "All", "statuses": [404, "500-599"], "errorsOnly": true})),
        ("tracing", json!({})),
        ("maxBodySize", json!("1Mi")),
        ("rateLimits", json!([{"name": "all", "requests": 1_000_000}])),
        ("authentication", json!({"apiKeys": {"file": keys}})),
        ("cache", unreachable_cache_config(keys)),
    ]
}

/// Like [`listener_changes`], for the fields of a site.
fn site_changes(
    one: SocketAddr,
    two: SocketAddr,
    secure: SocketAddr,
    keys: &Path,
) -> Vec<(&'static str, Value)> {
    let sigv4 = json!({"region": "us-east-1", "accessKeyFile": keys, "secretKeyFile": keys});
    let secured = json!([{"addresses": [secure]}]);
    vec![
        ("backends", json!([{"addresses": [one]}])),
        ("backends", json!([{"addresses": [two]}])),
        ("backends", json!([{"addresses": [one], "weight": 0}, {"addresses": [two], "weight": 7}])),
        ("host", json!("app.example.com")),
        ("awsSigv4", json!({"awsSigv4": sigv4})),
        ("tls", json!({"tls": {"insecureSkipVerify": true}, "backends": secured})),
        ("protocol", json!({"protocol": "Http2", "tls": {"insecureSkipVerify": true}, "backends": secured})),
    ]
}

#[test]
fn config_changes_drop_no_requests() {
    let one = Backend::start("one");
    let two = Backend::start("two");
    let listener = |port: u16, fields: Value| {
        let mut listener = json!({"name": "web", "port": port, "sites": [
            {"name": "main", "backends": [{"addresses": [one.address, two.address]}]},
        ]});
        listener.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        listener
    };
    let secure = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let _terminator = ReloadFixture::with_http_listener(listener(
        secure.port(),
        json!({"tls": {"selfSigned": {"hosts": ["localhost"]}}}),
    ));
    let port = free_port();
    let mut fixture = ReloadFixture::with_http_listener(listener(port, json!({})));
    let load = KeepAliveLoad::start(([127, 0, 0, 1], port).into());
    let base_config = fixture.config.clone();
    let mut changed = BTreeSet::new();
    let mut site_changed = BTreeSet::new();

    let keys = fixture.sidecar.config_path().with_file_name("keys");
    std::fs::write(&keys, "app 0123456789abcdef\n").unwrap();
    for (field, value) in listener_changes(two.address, &keys) {
        fixture.config = base_config.clone();
        let target = &mut fixture.config["http"][0];
        if field == "hashHeader" {
            target["balance"] = json!("HeaderHash");
        }
        target[field] = value;
        changed.insert(field.to_owned());
        fixture.apply_config();
        load.wait_for_progress();
    }
    for (field, value) in site_changes(one.address, two.address, secure, &keys) {
        fixture.config = base_config.clone();
        let target = &mut fixture.config["http"][0]["sites"][0];
        match value {
            Value::Object(merged_fields) => target.as_object_mut().unwrap().extend(merged_fields),
            value => target[field] = value,
        }
        site_changed.insert(field.to_owned());
        fixture.apply_config();
        load.wait_for_progress();
    }
    // Change the top-level fields around the listener.
    fixture.config = base_config.clone();
    let with_second = |fields: Value| json!([base_config["http"][0], listener(free_port(), fields)]);
    for (field, value) in [
        ("http", with_second(json!({"name": "second"}))),
        ("http", with_second(json!({"name": "renamed"}))),
        ("http", base_config["http"].clone()),
        ("drainTimeout", json!("5s")),
        ("files", json!({"directory": "/nowhere", "items": []})),
        ("identity", json!({"trustDomain": "example.org"})),
        ("mesh", json!({})),
        ("tcp", json!([{"name": "db", "port": free_port(), "backends": [{"addresses": [one.address]}]}])),
        ("udp", json!([{"name": "names", "port": free_port(), "backends": [{"addresses": [one.address]}]}])),
    ] {
        fixture.config[field] = value;
        fixture.apply_config();
        load.wait_for_progress();
    }

    assert_eq!(load.stop_and_collect_failures(), Vec::<String>::new());
    assert_eq!(
        changed,
        // `proxyProtocol` is excluded because it requires client support.
        schema_fields::<HttpListener>(&[
            "name",
            "address",
            "port",
            "captured",
            "targetPorts",
            "proxyProtocol"
        ]),
        "every listener field should be covered"
    );
    // `onlyByRoute` is excluded because, without routes, such a site serves no requests.
    let site_fields = schema_fields::<Site>(&["name", "onlyByRoute"]);
    assert_eq!(site_changed, site_fields, "every site field should be covered");
    let all = ["awsCredentials", "drainTimeout", "files", "http", "identity", "mesh", "tcp", "udp"];
    assert_eq!(schema_fields::<SidecarConfig>(&["kv", "policy"]), all.map(str::to_owned).into());
}
