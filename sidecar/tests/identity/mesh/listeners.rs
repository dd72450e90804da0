//! Configured listeners whose backends are in the mesh, and their health checks.

use crds::mesh::{MESH_PATH, MeshReport};
use sidecar_base::housekeeping::{ACTIVE_INTERVAL, REST_INTERVAL};
use tempfile::NamedTempFile;
use testkit::{
    get,
    mesh::{TestMesh, TestService, mesh_config},
    retry_with_timeout,
};

use super::*;

/// More than outlier detection needs to eject a backend.
const CALLS: u64 = 12;

/// A Strict pod with one listener for the Service `cart`.
struct Client {
    sidecar: Sidecar,
    address: SocketAddr,
    kind: &'static str,
    _kubeconfig: NamedTempFile,
}

impl Client {
    fn start(mesh: &TestMesh, kind: &'static str, mut health: Value, backend: SocketAddr) -> Self {
        health["interval"] = json!("200ms");
        health["timeout"] = json!("10s");
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let backends = json!([{"service": {"namespace": "shop", "name": "cart"}}]);
        let mut listener = json!({"name": "cart", "port": address.port(), "health": health});
        match kind {
            "http" => listener["sites"] = json!([{"name": "main", "backends": backends}]),
            _ => listener["backends"] = backends,
        }
        let mut config = mesh_config(&strict(), &[&TestService::new("cart", &[backend])]);
        config[kind] = json!([listener]);
        let kubeconfig = start_api_server(backend);
        let env_vars = [("KUBECONFIG", kubeconfig.path().to_str().unwrap())];
        let sidecar = mesh.start_pod("shop/web", pod_ip(2), &config, &env_vars);
        Self { sidecar, address, kind, _kubeconfig: kubeconfig }
    }

    fn backend_metric(&self, name: &str) -> Vec<f64> {
        let (_, page) = get(self.sidecar.admin_address, "/metrics").unwrap();
        testkit::metric_values(&page, &format!("sidecar_{}_backend_{name}", self.kind))
    }

    fn wait_until_up(&self) {
        retry("the check passes", || (self.backend_metric("up") == [1.0]).then_some(()));
    }

    fn wait_for_log(&self, text: &str) {
        retry(text, || self.sidecar.log().contains(text).then_some(()));
    }
}

/// Starts a mock API server that lists `backend` as the only endpoint, and returns its kubeconfig.
fn start_api_server(backend: SocketAddr) -> NamedTempFile {
    let slice = json!({
        "metadata": {"name": "cart"}, "addressType": "IPv4",
        "ports": [{"port": backend.port()}], "endpoints": [{"addresses": [backend.ip()]}],
    });
    let list = json!({"metadata": {"resourceVersion": "1"}, "items": [slice]}).to_string();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut watches = Vec::new();
        for mut stream in listener.incoming().flatten() {
            match read_head(&mut BufReader::new(&stream)) {
                Some(head) if head.contains("watch=true") => watches.push(stream),
                _ => drop(write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{list}")),
            }
        }
    });
    let content = json!({
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": server}}],
    });
    let kubeconfig = NamedTempFile::new().unwrap();
    std::fs::write(&kubeconfig, content.to_string()).unwrap();
    kubeconfig
}

fn every_check() -> [(&'static str, Value); 8] {
    [
        ("http", json!({})),
        ("http", json!({"path": "/", "panic": false})),
        ("http", json!({"grpc": {}})),
        ("tcp", json!({})),
        ("tcp", json!({"http": {"path": "/"}})),
        ("tcp", json!({"postgres": {}})),
        ("tcp", json!({"mysql": {}})),
        ("tcp", json!({"redis": {"role": "Master"}})),
    ]
}

fn deny_all(mode: &str) -> Value {
    mesh_config(&json!({"mode": mode, "allow": [{"to": ["cart"], "from": []}]}), &[])
}

#[test]
fn checks_do_not_end_rest() {
    let mesh = TestMesh::new();
    let server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
    let client = Client::start(&mesh, "http", json!({"path": "/"}), start_server(pod_ip(1), serve_client_id));
    client.wait_until_up();
    // The main thread does the housekeeping, and other threads answer the checks.
    let wakeups = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.id())).unwrap();
        status.lines().find(|line| line.starts_with("voluntary_ctxt_switches")).unwrap().to_owned()
    };
    let is_quiet = || {
        let before = wakeups();
        thread::sleep(3 * ACTIVE_INTERVAL);
        Ok((wakeups() == before).then_some(()))
    };
    retry_with_timeout(6 * REST_INTERVAL, "the main thread sleeps", is_quiet).unwrap();
    assert_eq!(client.backend_metric("up"), [1.0]);
}

#[test]
fn checks_are_not_calls() {
    for (kind, health) in every_check() {
        let mesh = TestMesh::new();
        let server = mesh.start_pod("shop/cart", pod_ip(1), &deny_all("Permissive"), &[]);
        let client = Client::start(&mesh, kind, health.clone(), start_server(pod_ip(1), drop));
        retry("a check has finished", || client.backend_metric("up").pop());
        let report: MeshReport =
            serde_json::from_str(&get(server.admin_address, MESH_PATH).unwrap().1).unwrap();
        assert_eq!(service_edges(&server, "cart"), [], "{kind} {health}");
        assert_eq!(report.health_checks[0].peer, "shop/web");
        assert_eq!(service_edges(&client.sidecar, "cart"), [], "{kind} {health}");
        assert!(!server.log().contains("mesh.allow"), "{}", server.log());
    }
}

#[test]
fn denial_fails_calls_but_not_backend() {
    for (kind, health) in every_check() {
        let mesh = TestMesh::new();
        let application = TcpListener::bind((pod_ip(1), free_port())).unwrap();
        let server = mesh.start_pod("shop/cart", pod_ip(1), &deny_all("Strict"), &[]);
        let client = Client::start(&mesh, kind, health.clone(), application.local_addr().unwrap());
        client.wait_for_log("may not call");
        assert_eq!(service_edges(&server, "cart"), [], "{kind} {health}");

        let call = || get(client.address, "/").map(|(status, _)| status);
        thread::scope(|scope| {
            for _ in 0..CALLS {
                scope.spawn(|| assert_eq!(call(), (kind == "http").then_some(403), "{health}"));
            }
        });
        let stats = retry("all calls are counted", || {
            service_edges(&client.sidecar, "cart")
                .pop()
                .map(|edge| edge.stats)
                .filter(|stats| stats.requests == CALLS)
        });
        assert_eq!((stats.failures, stats.denied), (CALLS, CALLS), "{kind} {health}");
        assert!(service_edges(&server, "cart").iter().all(|edge| edge.stats.failures == edge.stats.denied));
        assert!(client.backend_metric("up").is_empty(), "{kind} {health}");
        assert_eq!(client.backend_metric("ejected"), [0.0], "{kind} {health}");
        application.set_nonblocking(true).unwrap();
        assert!(application.accept().is_err(), "{kind} {health} has reached the application");
    }
}

#[test]
fn check_revoked_in_flight_is_not_outage() {
    // A TCP check is never in flight, and a gRPC check would need an application that speaks HTTP/2.
    let is_skipped = |health: &Value| *health == json!({}) || health.get("grpc").is_some();
    for (kind, health) in every_check().into_iter().filter(|(_, health)| !is_skipped(health)) {
        let mesh = TestMesh::new();
        let application = TcpListener::bind((pod_ip(1), free_port())).unwrap();
        let server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
        let client = Client::start(&mesh, kind, health.clone(), application.local_addr().unwrap());
        let _unanswered = application.accept().unwrap();
        server.write_config(&deny_all("Strict").to_string());
        client.wait_for_log("may not call");
        assert!(!client.sidecar.log().contains("backend is down"), "{health}: {}", client.sidecar.log());
    }
}

#[test]
fn denied_health_port_is_logged_until_admitted() {
    let mesh = TestMesh::new();
    let [application, health] = [(); 2].map(|()| start_server(pod_ip(1), serve_client_id));
    let rule = json!({"to": ["cart"], "from": ["shop/web"], "ports": [application.port()]});
    let config = mesh_config(&json!({"mode": "Strict", "allow": [rule]}), &[]);
    let server = mesh.start_pod("shop/cart", pod_ip(1), &config, &[]);
    let client = Client::start(&mesh, "http", json!({"path": "/", "port": health.port()}), application);
    client.wait_for_log("but not its health checks");
    assert_eq!(post(&mut connect(client.address)), (200, WEB_ID.to_owned()));
    server.write_config(&mesh_config(&strict(), &[]).to_string());
    client.wait_until_up();
}

#[test]
fn call_without_live_backend_counts_as_failed() {
    for (kind, protocol) in [("http", EdgeProtocol::Http), ("tcp", EdgeProtocol::Tcp)] {
        let mesh = TestMesh::new();
        let _server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
        let client = Client::start(&mesh, kind, json!({}), (pod_ip(1), free_port()).into());
        // Calls still try the backend until the workers learn that it is down.
        let edge = retry("a call is counted as not sent", || {
            assert_eq!(get(client.address, "/").map(|(status, _)| status), (kind == "http").then_some(503));
            service_edges(&client.sidecar, "cart")
                .into_iter()
                .find(|edge| edge.key.transport == EdgeTransport::NoBackend && edge.stats.failures > 0)
        });
        assert_eq!((edge.key.protocol, edge.stats.denied), (protocol, 0));
    }
}

#[test]
fn connection_to_service_without_pods_is_counted() {
    let mesh = TestMesh::new();
    let mut service = TestService::new("cart", &[]);
    // No endpoint has a port of this name.
    service.entry["ports"][0]["backends"] =
        json!([{"service": {"namespace": "shop", "name": "cart", "portName": "sql"}}]);
    let kubeconfig = start_api_server((pod_ip(1), free_port()).into());
    let captured = format!("{}=cart.shop.svc.cluster.local", service.address);
    let env_vars = [
        ("KUBECONFIG", kubeconfig.path().to_str().unwrap()),
        (crds::captured::INTERCEPTED_PORTS_ENV_VAR, &captured),
    ];
    let client = mesh.start_pod("shop/web", pod_ip(2), &mesh_config(&strict(), &[&service]), &env_vars);
    assert!(read_line(&mut connect(service.address)).is_err());
    assert_eq!(wait_for_edge(&client, "cart", EdgeProtocol::Tcp, EdgeTransport::NoBackend).stats.failures, 1);
}
