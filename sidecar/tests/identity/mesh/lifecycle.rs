//! How a meshed pod starts and ends.

use std::{io::ErrorKind, process::Command, time::Duration};

use crds::mesh::MeshCapture;
use testkit::{
    get,
    mesh::{TestMesh, TestService, mesh_config},
};

use super::*;

fn wait_for_startup_reason(sidecar: &Sidecar, reason: &str) {
    retry(reason, || {
        get(sidecar.admin_address, "/ready").filter(|(status, body)| *status == 503 && body.contains(reason))
    });
}

fn start_termination(sidecar: &Sidecar) {
    let state = sidecar.config_path().with_file_name("");
    let mut leave = Command::new(env!("CARGO_BIN_EXE_sidecar"));
    assert!(leave.args(["leave", "--state-dir"]).arg(state).status().unwrap().success());
}

#[test]
fn only_permissive_pod_starts_without_identity() {
    let mesh = TestMesh::new();
    let [strict, permissive, default] =
        [(strict(), 1), (permissive(), 2), (json!({}), 3)].map(|(access, pod)| {
            let sidecar =
                mesh.spawn_pod(None, MeshCapture::HostsFile, pod_ip(pod), &mesh_config(&access, &[]), &[]);
            wait_for_startup_reason(&sidecar, "identity");
            sidecar
        });
    thread::sleep(Duration::from_secs(30));
    permissive.wait_ready();
    for waiting in [strict, default] {
        wait_for_startup_reason(&waiting, "identity");
        mesh.write_identity(&waiting.config_path().with_file_name("identity"), "shop/cart");
        waiting.wait_ready();
    }
}

#[test]
fn redirected_pod_waits_for_access_rules() {
    let mesh = TestMesh::new();
    let stale = json!({"drainTimeout": "1s"});
    let sidecar = mesh.spawn_pod(Some("shop/cart"), MeshCapture::Transparent, pod_ip(1), &stale, &[]);
    wait_for_startup_reason(&sidecar, "a configuration that has the mesh");
    sidecar.write_config(&mesh_config(&strict(), &[]).to_string());
    sidecar.wait_ready();
}

#[test]
fn terminating_pod_asks_clients_to_disconnect() {
    let mesh = TestMesh::new();
    let mut service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    // As with a headless Service, the client's sidecar only relays bytes.
    service.entry["ports"][0]["protocol"] = json!("Opaque");
    let mut declared = TestService::new("cart", &[]);
    declared.entry["headless"] = json!(true);
    declared.entry["ports"][0] = json!({"port": 80, "protocol": "Http"});
    let application: SocketAddr =
        serde_json::from_value(service.entry["ports"][0]["backends"][0]["addresses"][0].clone()).unwrap();
    let served = format!("{}=cart:80", application.port());
    let env_vars = [(crds::mesh::SERVED_PORTS_ENV_VAR, &*served)];
    let server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[&declared]), &env_vars);
    let _client = mesh.start_client(&strict(), &[&service]);
    let mut stream = connect(service.address);
    assert_eq!(post(&mut stream), (200, WEB_ID.to_owned()));

    start_termination(&server);
    retry("the response closes the connection", || {
        stream.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let head = read_head(&mut stream).unwrap().to_ascii_lowercase();
        stream.read_exact(&mut [0; WEB_ID.len()]).unwrap();
        head.contains("connection: close").then_some(())
    });
}

#[test]
fn killed_sidecar_resets_stream() {
    let (address, [_client, server]) = TestMesh::start_pair(start_server(pod_ip(1), serve_greeting));
    let mut stream = connect(address);
    assert_eq!(read_line(&mut stream).unwrap(), "hello\n");
    server.signal("KILL");
    assert_eq!(read_line(&mut stream).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn dead_client_fails_write_of_server_that_does_not_read() {
    let upgrade = "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    for opening in ["\0\r\n\r\n", upgrade] {
        let application = TcpListener::bind((pod_ip(1), free_port())).unwrap();
        let (address, _sidecars) = TestMesh::start_pair(application.local_addr().unwrap());
        let mut client = connect(address).into_inner();
        client.write_all(opening.as_bytes()).unwrap();
        let mut accepted = application.incoming().flatten();
        let mut server = accepted.find(|stream| read_head(&mut BufReader::new(stream)).is_some()).unwrap();
        server.write_all(b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").unwrap();
        let fill = |stream: &mut TcpStream, limit| {
            stream.set_write_timeout(Some(limit)).unwrap();
            std::io::copy(&mut std::io::repeat(0), stream).unwrap_err().kind()
        };
        assert_eq!(fill(&mut client, Duration::from_millis(500)), ErrorKind::WouldBlock);
        client.peek(&mut [0]).unwrap();
        drop(client);
        assert_ne!(fill(&mut server, STEP_TIMEOUT), ErrorKind::WouldBlock, "{opening:?}");
    }
}

/// Replaces a sidecar's configuration, and waits until it is active.
pub(super) fn reload(sidecar: &Sidecar, config: &Value) {
    let text = config.to_string();
    sidecar.write_config(&text);
    let hash = crds::admin::format_fingerprint(crds::admin::config_fingerprint(text.as_bytes()));
    retry("the configuration is active", || {
        let status: Value = serde_json::from_str(&get(sidecar.admin_address, "/status")?.1).unwrap();
        (status["hash"] == json!(hash)).then_some(())
    });
}

#[test]
fn tcp_connection_outlives_its_service() {
    let (address, [client, _server]) = TestMesh::start_pair(start_server(pod_ip(1), serve_greeting));
    let mut stream = connect(address);
    assert_eq!(read_line(&mut stream).unwrap(), "hello\n");
    reload(&client, &mesh_config(&strict(), &[]));
    // Twice the drain timeout, after which a removed listener of the configuration closes its connections.
    thread::sleep(Duration::from_secs(2));
    stream.get_mut().write_all(b"again\n").unwrap();
    assert_eq!(read_line(&mut stream).unwrap(), "again\n");
}

#[test]
fn outbound_connection_survives_reload_and_termination() {
    let mesh = TestMesh::new();
    let cart = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let _server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
    let client = mesh.start_client(&strict(), &[&cart]);
    let mut stream = connect(cart.address);
    assert_eq!(post(&mut stream).0, 200);

    let other = TestService::new("other", &[(pod_ip(2), free_port()).into()]);
    reload(&client, &mesh_config(&strict(), &[&cart, &other]));
    start_termination(&client);
    retry("the sidecar knows that the pod is terminating", || client.log().find("pod is terminating"));
    for _ in 0..3 {
        assert_eq!(post(&mut stream), (200, WEB_ID.to_owned()));
    }
}

#[test]
fn mesh_listener_is_absent_from_readiness_and_backends() {
    let mesh = TestMesh::new();
    let dead = TestService::new("dead", &[(pod_ip(1), free_port()).into()]);
    let client = mesh.start_client(&strict(), &[&dead]);
    assert!(post(&mut connect(dead.address)).0 >= 500);

    let store = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let backends = json!([{"addresses": [start_server(pod_ip(2), serve_greeting)]}]);
    let mut config = mesh_config(&strict(), &[&dead]);
    config["kv"] = json!({"port": store.port()});
    config["tcp"] = json!([{"name": "db", "port": free_port(), "backends": backends}]);
    reload(&client, &config);
    assert_eq!(get(client.admin_address, "/ready").unwrap().0, 200);
    let mut stream = connect(store);
    stream
        .get_mut()
        .write_all(b"GET /backends HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    read_head(&mut stream).unwrap();
    let body: Value = serde_json::from_reader(stream).unwrap();
    let names: Vec<_> = body["listeners"].as_array().unwrap().iter().map(|entry| &entry["name"]).collect();
    assert_eq!(names, ["db"]);
}
