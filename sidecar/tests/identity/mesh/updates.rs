//! The mode and the access rules apply whatever happens to the rest of an update.

use sidecar_core::config::{AccessTracker, AccessVersion, source::ConfigOrigin};
use testkit::{
    get,
    mesh::{TestMesh, TestService, mesh_config},
};

use super::*;

fn allow_only(caller: &str) -> Value {
    mesh_config(&json!({"mode": "Strict", "allow": [{"to": ["cart"], "from": [caller]}]}), &[])
}

/// Starts a server with `config` and a client, and returns them in that order.
fn start(mesh: &TestMesh, config: &Value) -> (SocketAddr, [Sidecar; 2]) {
    let service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let server = mesh.start_pod("shop/cart", pod_ip(1), config, &[]);
    (service.address, [server, mesh.start_client(&strict(), &[&service])])
}

fn wait_for_status(address: SocketAddr, status: u16) {
    retry(&format!("status {status}"), || (post(&mut connect(address)).0 == status).then_some(()));
}

/// Writes a configuration, and waits until `/status` lists it as rejected.
fn write_rejected(server: &Sidecar, text: &str) {
    server.write_config(text);
    let hash = crds::admin::format_fingerprint(crds::admin::config_fingerprint(text.as_bytes()));
    retry("the update is reported as rejected", || {
        let status: Value = serde_json::from_str(&get(server.admin_address, "/status")?.1).unwrap();
        assert_ne!(status["hash"], json!(hash));
        status.to_string().contains(&hash).then_some(())
    });
}

#[test]
fn unrelated_error_does_not_delay_revocation() {
    let original = mesh_config(&permissive(), &[]);
    let (address, [server, _client]) = start(&TestMesh::new(), &original);
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let backends = json!([{"addresses": [start_server(pod_ip(2), serve_greeting)]}]);
    let missing_ca = json!({"caFile": server.config_path().with_file_name("missing")});
    for (pointer, value) in [
        ("/tcp", json!([{"name": "a", "port": "none"}])),
        ("/tcp", json!([{"name": "a", "port": busy.local_addr().unwrap().port(), "backends": backends}])),
        ("/tcp", json!([{"name": "a", "port": free_port(), "backends": backends, "backendTls": missing_ca}])),
        ("/mesh/services", json!([{"namespace": "shop", "name": "a", "ports": [{"port": 80}]}])),
    ] {
        let mut config = allow_only("shop/checkout");
        config["tcp"] = json!([]);
        *config.pointer_mut(pointer).unwrap() = value;
        write_rejected(&server, &config.to_string());
        wait_for_status(address, 403);
        assert!(get(server.admin_address, "/mesh").unwrap().1.contains("Strict"));
        server.write_config(&original.to_string());
        wait_for_status(address, 200);
    }
}

#[test]
fn error_in_rules_admits_nobody_new() {
    let (address, [server, _client]) = start(&TestMesh::new(), &allow_only("shop/checkout"));
    for text in [
        "mesh: {mode: Strict, alow: [{to: [cart], from: []}]}",
        "mesh: {mode: strict}",
        "mesh: {mode: Strict}\nallow: [{to: [cart], from: []}]\ntcp: 1",
        "mseh: {mode: Strict}",
        "mesh: {",
    ] {
        write_rejected(&server, text);
        assert_eq!(post(&mut connect(address)).0, 403, "{text}");
    }
}

#[test]
fn revocation_in_rejected_update_survives_restart() {
    let mesh = TestMesh::new();
    let (address, [mut server, _client]) = start(&mesh, &allow_only("shop/web"));
    let mut config = allow_only("shop/checkout");
    config["tcp"] = json!(1);
    write_rejected(&server, &config.to_string());
    server.signal("KILL");
    server.wait();
    let file = server.config_path();
    std::fs::remove_file(&file).unwrap();
    let state = file.parent().unwrap().to_str().unwrap();
    let tunnel = format!("--mesh-address={}:{}", pod_ip(1), mesh.tunnel_port);
    let file = file.to_str().unwrap();
    let restarted = Sidecar::start_subcommand(&[
        "run",
        "--config",
        file,
        "--state-dir",
        state,
        "--mesh=HostsFile",
        &tunnel,
    ]);
    restarted.wait_ready();
    assert_eq!(post(&mut connect(address)).0, 403);
    assert!(
        get(restarted.admin_address, "/ready").unwrap().1.contains("only a part of the mesh's configuration")
    );
}

/// The control loop reads no updates while it drains, as when it waits for a listener's backends.
#[test]
fn revocation_does_not_wait_for_control_loop() {
    let mesh = TestMesh::new();
    let service = TestService::new("db", &[start_server(pod_ip(1), serve_greeting)]);
    let mut config = allow_only("shop/web");
    config["drainTimeout"] = json!("5m");
    let server = mesh.start_pod("shop/cart", pod_ip(1), &config, &[]);
    let _client = mesh.start_client(&strict(), &[&service]);
    let mut stream = connect(service.address);
    assert_eq!(read_line(&mut stream).unwrap(), "hello\n");
    server.signal("TERM");
    retry("the drain starts", || server.log().contains("stopping").then_some(()));
    server.write_config(&allow_only("shop/checkout").to_string());
    assert_eq!(read_line(&mut stream).unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

/// A version is named by a letter and its policy's generation.
#[test]
fn newest_rules_win_across_sources_and_restarts() {
    let version = |name: &str| {
        let mut config = allow_only(&format!("shop/{name}"));
        config["policy"] =
            json!({"namespace": "shop", "name": "own", "generation": name[1..].parse::<u8>().unwrap()});
        AccessVersion::read(config.to_string().as_bytes(), ([127, 0, 0, 1], 1).into()).unwrap()
    };
    for (events, expected) in [
        ("file:a1 api:b1 restart file:a1", "b1"),
        ("file:a1 api:b1 restart file:c1", "c1"),
        ("file:a9 api:b1 restart file:a9", "b1"),
        ("file:b2 restart file:a1", "b2"),
        ("file:a9 restart file:a9 file:b1", "b1"),
        ("api:b1 file:a1 outage restart file:a1", "b1"),
        ("file:a1 api:b1 api:c1 outage file:b1", "c1"),
        ("file:a1 api:b1 file:b1 outage file:a1", "a1"),
        ("file:a1 api:a1 file:b1", "a1"),
        ("file:a1 api:a1 file:b1 outage", "b1"),
        ("file:a1 api:a1 file:b2", "b2"),
    ] {
        let mut tracker = AccessTracker::default();
        for event in events.split(' ') {
            match event.split_once(':') {
                Some(("file", name)) => tracker.observe(ConfigOrigin::File, version(name)),
                Some((_, name)) => tracker.observe(ConfigOrigin::Api, version(name)),
                None if event == "outage" => tracker.observe_api_failure(),
                None => tracker = serde_json::from_value(json!(tracker)).unwrap(),
            }
        }
        assert_eq!(tracker.current().unwrap().access, version(expected).access, "{events}");
    }
}
