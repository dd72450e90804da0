use std::{
    fs,
    io::{BufRead, BufReader, ErrorKind, Write},
    net::{TcpListener, TcpStream},
    thread,
    time::Duration,
};

use crds::mesh::{EdgeTransport, MESH_PATH, MeshReport};
use serde_json::{Value, json};
use testkit::{
    STEP_TIMEOUT, Sidecar,
    mesh_pods::{PodNetwork, TestPod, shell},
    reexec_in_netns, retry,
};

use self::Outcome::{Refused, Reset, Served};
use super::operator::{ScriptedOperator, URL};

/// A client at 10.0.0.2 and a server at 10.0.0.3. The server is Strict, so every call that it serves was encrypted.
struct Fixture {
    network: PodNetwork,
    operator: ScriptedOperator,
    client: TestPod,
    server: TestPod,
    sidecar: Sidecar,
    _server_sidecar: Sidecar,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Served,
    /// `connect()` failed.
    Refused,
    /// `connect()` succeeded, but no server answered.
    Reset,
}

fn client_config() -> Value {
    let backends = json!([{"addresses": ["10.0.0.3:80"]}]);
    let listener = json!({"name": "static", "port": 7000, "backends": backends});
    json!({"identity": {"issuer": URL}, "mesh": {"mode": "Strict"}, "tcp": [listener]})
}

impl Fixture {
    fn start() -> Option<Self> {
        reexec_in_netns().then_some(())?;
        let network = PodNetwork::create();
        let operator = ScriptedOperator::start(&network.mesh.authority);
        let (server, _server_sidecar) =
            network.add_meshed_pod(3, "pay/api", &json!({"mesh": {"mode": "Strict"}}), &[]);
        listen(&server, "0.0.0.0:80");
        announce_pod(&operator, &server, "api");
        operator.answer(json!("emptyServices"), json!({"emptyServices": ["10.96.0.9:5432"]}));
        let (client, sidecar) = network.add_meshed_pod(2, "shop/web", &client_config(), &[]);
        Some(Self { network, operator, client, server, sidecar, _server_sidecar })
    }
}

fn announce_pod(operator: &ScriptedOperator, pod: &TestPod, account: &str) {
    let record =
        json!({"uid": "a", "namespace": "pay", "account": account, "ips": pod.ips(), "samePort": true});
    for ip in pod.ips() {
        operator.answer(json!({"address": ip}), json!({"pod": record}));
    }
}

/// Announces a Service at 10.96.0.9:5432 that leads to the server.
fn announce_service(operator: &ScriptedOperator) {
    let backend = json!({"service": {"namespace": "pay", "name": "db", "clusterAddress": "10.96.0.9:5432"}});
    let service = json!({"namespace": "pay", "name": "db", "ports": [{"port": 5432, "backends": [backend]}]});
    operator.answer(
        json!({"address": "10.96.0.9"}),
        json!({"service": {"service": service, "tunnelPorts": [5432]}}),
    );
    let slice =
        json!({"addressType": "IPv4", "ports": [{"port": 80}], "endpoints": [{"addresses": ["10.0.0.3"]}]});
    operator.answer(json!({"endpoints": "pay/db"}), json!({"endpoints": {"a": slice}}));
    operator.answer(json!("emptyServices"), json!({"emptyServices": []}));
}

/// Starts a server that greets each client with the client's IP.
fn listen(pod: &TestPod, address: &str) {
    let listener = pod.enter(|| TcpListener::bind(address).unwrap());
    thread::spawn(move || {
        while let Ok((mut stream, client)) = listener.accept() {
            let _ = writeln!(stream, "{}", client.ip());
        }
    });
}

fn call(pod: &TestPod, address: &str) -> Outcome {
    let stream = match pod.enter(|| TcpStream::connect_timeout(&address.parse().unwrap(), STEP_TIMEOUT)) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Refused,
        Err(error) if error.kind() == ErrorKind::ConnectionReset => return Reset,
        stream => stream.unwrap(),
    };
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    let Some(Ok(seen)) = BufReader::new(stream).lines().next() else { return Reset };
    assert!(pod.ips().contains(&seen.parse().unwrap()), "the server saw {seen}");
    Served
}

fn wait_for(pod: &TestPod, address: &str, expected: Outcome) {
    retry(&format!("{address} is {expected:?}"), || (call(pod, address) == expected).then_some(()));
}

/// Filters a pod's inbound connections before its own rules, as the enforcer of a NetworkPolicy would.
fn filter_inbound(pod: &TestPod, rule: &str) {
    pod.shell(&format!(
        "nft 'add table inet t; flush table inet t; add chain inet t c {{ type filter hook prerouting priority -300; }}
              add rule inet t c iif eth0 tcp flags == syn {rule}'"
    ));
}

#[test]
fn tunnels_by_any_address_to_announced_account() {
    let Some(Fixture { operator, client, server, .. }) = &Fixture::start() else { return };
    announce_service(operator);
    operator.answer(json!({"address": "10.0.0.1"}), json!("node"));
    operator.answer(json!({"nodePort": 30000}), json!({"serviceAddress": "10.96.0.9:5432"}));
    operator.answer(json!({"endpoints": "hostPort/10.0.0.1:4317"}), json!({"serviceAddress": "10.0.0.3:80"}));
    for address in ["10.0.0.3:80", "10.0.0.1:30000", "10.0.0.1:4317", "127.0.0.1:7000"] {
        assert_eq!(call(client, address), Served, "{address}");
    }
    announce_pod(operator, server, "other");
    wait_for(client, "10.0.0.3:80", Reset);
}

#[test]
fn only_written_permissive_mode_downgrades_calls_to_meshed_pod() {
    let Some(Fixture { network, operator, .. }) = &Fixture::start() else { return };
    // This server serves plaintext, and its tunnel port drops packets.
    let (server, _server_sidecar) = network.add_meshed_pod(4, "pay/db", &json!({"mesh": {}}), &[]);
    listen(&server, "0.0.0.0:80");
    filter_inbound(&server, "tcp dport 15472 drop");
    let record =
        json!({"uid": "a", "namespace": "pay", "account": "db", "ips": server.ips(), "samePort": false});
    operator.answer(json!({"address": "10.0.0.4"}), json!({"pod": record}));
    for (index, mesh, is_served) in [(5, json!({"mode": "Permissive"}), true), (6, json!({}), false)] {
        let listener = json!({
            "name": "db", "port": 7000, "backends": [{"addresses": ["10.0.0.4:80"]}], "timeouts": {"connect": "1s"},
        });
        let config = json!({"identity": {"issuer": URL}, "mesh": mesh, "tcp": [listener]});
        let (client, _sidecar) = network.add_meshed_pod(index, "shop/web", &config, &[]);
        assert_eq!(call(&client, "127.0.0.1:7000") == Served, is_served, "{mesh}");
    }
}

#[test]
fn local_traffic_policy_applies_only_to_cluster_ip() {
    let Some(Fixture { network, operator, .. }) = &Fixture::start() else { return };
    announce_service(operator);
    let backend = json!({"service": {"namespace": "pay", "name": "db", "nodeLocal": true}});
    let ports = json!([{"port": 5432, "backends": [backend]}]);
    let service = json!({"namespace": "pay", "name": "db", "clusterIPs": ["10.96.0.9"], "ports": ports});
    for ip in ["10.96.0.9", "10.2.0.1"] {
        operator.answer(json!({"address": ip}), json!({"service": {"service": service}}));
    }
    operator.answer(json!({"address": "10.0.0.1"}), json!("node"));
    operator.answer(json!({"nodePort": 30000}), json!({"serviceAddress": "10.96.0.9:5432"}));
    let (client, _sidecar) =
        network.add_meshed_pod(4, "shop/web", &client_config(), &[("NODE_NAME", "other")]);
    for (address, expected) in
        [("10.0.0.1:30000", Served), ("10.96.0.9:5432", Reset), ("10.2.0.1:5432", Served)]
    {
        assert_eq!(call(&client, address), expected, "{address}");
    }
}

#[test]
fn tunnel_takes_port_that_firewall_allows() {
    let Some(Fixture { client, server, .. }) = &Fixture::start() else { return };
    for port in [80, 15472, 80] {
        filter_inbound(server, &format!("tcp dport != {port} drop"));
        assert_eq!(call(client, "10.0.0.3:80"), Served, "only {port} is allowed");
    }
}

#[test]
fn refuses_empty_service_and_closed_port_until_they_open() {
    let Some(Fixture { operator, client, server, .. }) = &Fixture::start() else { return };
    assert_eq!(call(client, "10.96.0.9:5432"), Refused);
    announce_service(operator);
    let outcome = retry("connect() succeeds", || {
        Some(call(client, "10.96.0.9:5432")).filter(|outcome| *outcome != Refused)
    });
    assert_eq!(outcome, Served);

    shell("ip route add blackhole 10.96.0.9");
    let connect =
        || TcpStream::connect_timeout(&"10.96.0.9:7777".parse().unwrap(), Duration::from_millis(200));
    retry("connect() fails on a port that the Service lacks", || client.enter(connect).err());

    assert_eq!([(); 2].map(|()| call(client, "10.0.0.3:81")), [Reset, Refused]);
    listen(server, "0.0.0.0:81");
    wait_for(client, "10.0.0.3:81", Served);
    assert_eq!([(); 2].map(|()| call(client, "[fd00::3]:80")), [Served, Refused], "it listens only on IPv4");
}

#[test]
fn unmeshed_address_is_direct_until_meshed_pod_takes_it() {
    let Some(Fixture { network, operator, client, sidecar, .. }) = &Fixture::start() else { return };
    let pod = network.add_pod(4);
    listen(&pod, "0.0.0.0:80");
    assert_eq!(call(client, "10.0.0.4:80"), Served);
    sidecar.signal("STOP");
    assert_eq!(call(client, "10.0.0.4:80"), Served);
    sidecar.signal("CONT");
    announce_pod(operator, &pod, "api");
    wait_for(client, "10.0.0.4:80", Reset);
}

#[test]
fn destination_outside_mesh_is_counted() {
    let Some(Fixture { network, client, sidecar, .. }) = &Fixture::start() else { return };
    listen(&network.add_pod(4), "0.0.0.0:80");
    assert_eq!(["10.0.0.4:80", "10.0.0.4:81"].map(|address| call(client, address)), [Served, Reset]);
    let (_, body) = testkit::get(sidecar.admin_address, MESH_PATH).unwrap();
    let report: MeshReport = serde_json::from_str(&body).unwrap();
    let edges = report.edges.iter().filter(|edge| edge.key.peer == "10.0.0.4");
    let found: Vec<_> = edges.map(|edge| (edge.key.port, edge.key.transport, edge.stats.failures)).collect();
    assert_eq!(found, [(80, EdgeTransport::Plaintext, 0), (81, EdgeTransport::Plaintext, 1)]);
}

#[test]
fn restart_without_operator_uses_saved_answers() {
    let Some(Fixture { network, operator, client, server, sidecar, _server_sidecar }) = Fixture::start()
    else {
        return;
    };
    announce_service(&operator);
    wait_for(&client, "10.96.0.9:5432", Served);
    let saved = sidecar.config_path().with_file_name("mesh-lookups.jsonl");
    retry("the answers are saved", || {
        fs::read_to_string(&saved).ok().filter(|text| text.contains("endpoints"))
    });
    drop(operator);
    let sidecar = network.restart_sidecar(&client, sidecar);
    sidecar.wait_ready();

    filter_inbound(&server, "tcp dport 15472 drop");
    listen(&network.add_pod(4), "0.0.0.0:80");
    // The replies must pass the node too, which stands in for kube-proxy.
    server.shell("ip route add 10.0.0.2 via 10.0.0.1");
    shell(
        "echo 0 | tee /proc/sys/net/ipv4/conf/*/send_redirects
         nft 'add table ip t; add chain ip t c { type nat hook prerouting priority -100; }
              add rule ip t c ip daddr 10.96.0.9 tcp dport 5432 dnat to 10.0.0.3:80
              add rule ip t c ip daddr 10.96.0.10 dnat to 10.0.0.4'",
    );
    for (address, expected) in [
        ("10.96.0.9:5432", Served),
        ("10.0.0.3:80", Served),
        ("10.0.0.4:80", Served),
        ("10.96.0.10:80", Reset),
    ] {
        assert_eq!(call(&client, address), expected, "{address}");
    }
    assert!(sidecar.log().contains("Strict mode does not call its cluster IP"));
}

#[test]
fn malformed_answer_never_causes_plaintext() {
    let Some(Fixture { operator, client, sidecar, .. }) = &Fixture::start() else { return };
    assert_eq!(call(client, "10.0.0.3:80"), Served);
    operator.answer(json!({"address": "10.0.0.3"}), json!({"pod": 7}));
    retry("the error is logged", || sidecar.log().contains("an answer is malformed").then_some(()));
    assert_eq!(call(client, "10.0.0.3:80"), Served);
}
