//! Applies every kind of change to TCP and UDP listeners, while existing connections and sessions stay open
//! and new ones are created.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use crds::config::{
    PostgresCheck, RedisCheck, ServerCheck, TcpListener as Tcp, UdpCheck, UdpListener as Udp,
};
use serde_json::{Value, json};
use testkit::{Sidecar, free_port, get, retry};

use crate::reload::{ReloadFixture, schema_fields};

const READ_TIMEOUT: Duration = Duration::from_secs(10);

fn spawn_tcp_echo() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut reader = stream.unwrap();
            let mut writer = reader.try_clone().unwrap();
            thread::spawn(move || std::io::copy(&mut reader, &mut writer));
        }
    });
    address
}

pub(crate) fn spawn_udp_echo() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((count, from)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&buffer[..count], from);
        }
    });
    address
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
    stream
}

fn echoes_byte(mut stream: &TcpStream, byte: u8) -> std::io::Result<bool> {
    stream.write_all(&[byte])?;
    let mut response = [0];
    stream.read_exact(&mut response)?;
    Ok(response == [byte])
}

/// Sends `byte` until it is echoed back, since datagrams may be lost.
fn exchange(socket: &UdpSocket, byte: u8) {
    retry("a response", || {
        socket.send(&[byte]).ok()?;
        let mut response = [0; 16];
        socket.recv(&mut response).ok().filter(|count| response[..*count] == [byte])
    });
}

/// Returns the fields that `changes` sets in `health` and in each of its nested check types.
fn changed_health_fields(changes: &[(&str, Value)]) -> BTreeMap<String, BTreeSet<String>> {
    let mut fields = BTreeMap::<String, BTreeSet<String>>::new();
    for check in changes.iter().filter_map(|(field, value)| value.as_object().filter(|_| *field == "health"))
    {
        fields.entry("health".to_owned()).or_default().extend(check.keys().cloned());
        for (check_type, settings) in
            check.iter().filter_map(|(check_type, value)| Some((check_type, value.as_object()?)))
        {
            fields.entry(check_type.clone()).or_default().extend(settings.keys().cloned());
        }
    }
    fields
}

#[test]
fn tcp_config_changes_drop_no_connections() {
    let one = spawn_tcp_echo();
    let two = spawn_tcp_echo();
    let port = free_port();
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let listener = json!({"name": "db", "port": port, "backends": [{"addresses": [one, two]}]});
    let mut fixture = ReloadFixture::with_config(json!({"tcp": [listener]}));
    let base_config = fixture.config.clone();
    let open: Vec<TcpStream> = (0..4).map(|_| connect(address)).collect();
    open.iter().for_each(|stream| assert!(echoes_byte(stream, 0).unwrap()));
    let mut changed = BTreeSet::new();
    let password = tempfile::NamedTempFile::new().unwrap();
    fs::write(&password, "secret\n").unwrap();
    let secret = password.path();
    let changes: Vec<(&str, Value)> = vec![
        ("backends", json!([{"addresses": [two]}])),
        ("backends", json!([{"addresses": [one], "weight": 0}, {"addresses": [two], "weight": 7}])),
        ("balance", json!("RoundRobin")),
        ("balance", json!("TwoChoices")),
        ("balance", json!("Random")),
        ("balance", json!("SourceHash")),
        ("sites", json!([{"name": "main", "backends": [{"addresses": [two]}]}])),
        ("slowStart", json!("10s")),
        ("trafficDistribution", json!("None")),
        ("health", json!({"interval": "100ms", "jitterPercent": 1, "timeout": "1s", "panic": true})),
        ("health", json!({"port": two.port(), "healthyThreshold": 2, "unhealthyThreshold": 2})),
        ("health", json!({"http": {"path": "/", "host": "a", "expectedStatuses": ["200-299"]}})),
        ("health", json!({"mysql": {"user": "a"}})),
        ("health", json!({"enabled": false})),
        ("health", json!({"postgres": {"user": "a", "database": "b", "passwordFile": secret}})),
        ("health", json!({"postgres": {"role": "Primary"}, "tls": {"insecureSkipVerify": true}})),
        ("health", json!({"redis": {"user": "a", "passwordFile": secret, "role": "Master"}})),
        ("outlierDetection", json!({"consecutiveErrors": 1})),
        ("backendLimits", json!({"maxConnections": 100})),
        ("timeouts", json!({"connect": "1s", "idle": "10m"})),
        ("connectTries", json!(1)),
        ("timeouts", json!({"user": "1m"})),
        ("keepAlive", json!({"after": "10s", "interval": "1s", "probes": 9})),
        ("onBackendDown", json!("Close")),
        ("rebalance", json!({"connectionsPerSecond": 10, "quiet": "1h"})),
        ("accessLog", json!({"format": "Text"})),
        ("proxyProtocol", json!({"accept": true})),
        ("protocol", json!("Postgres")),
        (
            "routes",
            json!([{"name": "a", "serverNames": ["a.example.com"], "backends": [{"addresses": [two]}]}]),
        ),
        ("tls", json!({"selfSigned": {"hosts": ["localhost"]}})),
        (
            "tls",
            json!({"selfSigned": {"hosts": ["localhost"]}, "startTls": "Postgres", "plainText": "Allow"}),
        ),
        ("backendTls", json!({"insecureSkipVerify": true, "startTls": "Postgres"})),
        ("backendTls", json!({"insecureSkipVerify": true})),
    ];
    let covered = changed_health_fields(&changes);
    assert_eq!(covered["health"], schema_fields::<ServerCheck>(&["udp"]));
    assert_eq!(covered["postgres"], schema_fields::<PostgresCheck>(&[]));
    assert_eq!(covered["redis"], schema_fields::<RedisCheck>(&[]));
    for (round, (field, value)) in (1u8..).zip(changes) {
        // Role checks keep a backend out until it reports its role, which these echo servers never do.
        let checks_role = ["postgres", "redis"].iter().any(|protocol| value[protocol]["role"].is_string());
        fixture.config = base_config.clone();
        let value_text = value.to_string();
        if field == "sites" {
            fixture.config["tcp"][0].as_object_mut().unwrap().remove("backends");
        }
        fixture.config["tcp"][0][field] = value;
        changed.insert(field.to_owned());
        fixture.apply_config();
        for stream in &open {
            assert!(echoes_byte(stream, round).unwrap_or(false), "{field}: an open connection was closed");
        }
        // Skip changes after which new clients or the backends would have to speak another protocol.
        if !checks_role && !["protocol", "routes", "proxyProtocol", "tls", "backendTls"].contains(&field) {
            for _ in 0..4 {
                assert!(
                    echoes_byte(&connect(address), round).unwrap_or(false),
                    "{field}: {value_text}: a new connection failed"
                );
            }
        }
    }
    assert_eq!(
        changed,
        schema_fields::<Tcp>(&["name", "address", "port", "captured", "targetPorts"]),
        "every listener field should be covered"
    );
}

#[test]
fn missing_health_check_password_defers_update() {
    let backend = spawn_tcp_echo();
    let port = free_port();
    let secrets = tempfile::tempdir().unwrap();
    let secret = secrets.path().join("password");
    let config = |health: Value| {
        let listener =
            json!({"name": "db", "port": port, "backends": [{"addresses": [backend]}], "health": health});
        json!({"tcp": [listener]}).to_string()
    };
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&config(json!({})));
    sidecar.wait_ready();
    let wait_for_metric_line = |line: &str| {
        retry(line, || {
            get(sidecar.admin_address, "/metrics")?.1.contains(&format!("{line}\n")).then_some(())
        });
    };
    sidecar.write_config(&config(json!({"redis": {"passwordFile": secret}})));
    wait_for_metric_line("sidecar_config_last_reload_success 0");
    assert!(echoes_byte(&connect(([127, 0, 0, 1], port).into()), 1).unwrap());
    fs::write(&secret, "secret\n").unwrap();
    wait_for_metric_line("sidecar_config_last_reload_success 1");
}

#[test]
fn health_check_follows_tls_config_changes() {
    let plain = spawn_tcp_echo();
    let inner = free_port();
    let outer = free_port();
    let over_tls = SocketAddr::from(([127, 0, 0, 1], inner));
    let server = json!({
        "name": "server", "port": inner, "backends": [{"addresses": [plain]}],
        "tls": {"selfSigned": {"hosts": ["localhost"]}, "minVersion": "TLSv1.3"},
    });
    let sidecar = Sidecar::start(&[]);
    for (tls, expected_up) in [
        (json!({"insecureSkipVerify": true}), 1),
        (json!({"insecureSkipVerify": true, "maxVersion": "TLSv1.2"}), 0),
        (json!({"insecureSkipVerify": true, "minVersion": "TLSv1.3"}), 1),
    ] {
        let db = json!({
            "name": "db", "port": outer, "backends": [{"addresses": [plain, over_tls]}],
            "health": {"tls": tls, "interval": "100ms", "timeout": "5s", "panic": false},
        });
        sidecar.write_config(&json!({"tcp": [server, db]}).to_string());
        retry("the health check results", || {
            let (_, metrics) = get(sidecar.admin_address, "/metrics")?;
            let has_state = |backend: SocketAddr, up: u8| {
                let series =
                    format!("sidecar_tcp_backend_up{{listener=\"db\",backend=\"{backend}\"}} {up}\n");
                metrics.contains(&series)
            };
            (has_state(plain, 0) && has_state(over_tls, expected_up)).then_some(())
        });
    }
}

#[test]
fn udp_config_changes_drop_no_sessions() {
    let one = spawn_udp_echo();
    let two = spawn_udp_echo();
    let port = free_port();
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let listener = json!({"name": "names", "port": port, "backends": [{"addresses": [one, two]}]});
    let mut fixture = ReloadFixture::with_config(json!({"udp": [listener]}));
    let base_config = fixture.config.clone();
    let client = || {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.connect(address).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        socket
    };
    let open = client();
    exchange(&open, 0);
    let mut changed = BTreeSet::new();
    let changes: Vec<(&str, Value)> = vec![
        ("backends", json!([{"addresses": [two]}])),
        ("balance", json!("RoundRobin")),
        ("balance", json!("SourceHash")),
        ("trafficDistribution", json!("None")),
        ("health", json!({"port": spawn_tcp_echo().port(), "interval": "100ms"})),
        ("health", json!({"udp": {"send": "a", "expect": "a"}})),
        ("health", json!({"udp": {"sendHex": "00", "expectHex": "00"}})),
        ("health", json!({"udp": {"send": "a", "expect": "b"}})),
        ("sites", json!([{"name": "main", "backends": [{"addresses": [two]}]}])),
        ("sessionTimeout", json!("10s")),
        ("maxSessions", json!(10)),
        ("accessLog", json!({"format": "Text"})),
    ];
    assert_eq!(changed_health_fields(&changes)["udp"], schema_fields::<UdpCheck>(&[]));
    for (round, (field, value)) in (1u8..).zip(changes) {
        fixture.config = base_config.clone();
        if field == "sites" {
            fixture.config["udp"][0].as_object_mut().unwrap().remove("backends");
        }
        fixture.config["udp"][0][field] = value;
        changed.insert(field.to_owned());
        fixture.apply_config();
        exchange(&open, round);
        exchange(&client(), round);
    }
    assert_eq!(
        changed,
        schema_fields::<Udp>(&["name", "address", "port", "captured", "targetPorts"]),
        "every listener field should be covered"
    );
}

#[test]
fn routes_only_listener_logs_no_backend_warning() {
    let backend = spawn_tcp_echo();
    let sidecar = Sidecar::with_config(|port| {
        format!(
            "tcp:\n- name: test\n  port: {port}\n  \
             routes: [{{name: a, serverNames: [a], backends: [{{addresses: ['{backend}']}}]}}]\n"
        )
    });
    let log = sidecar.log();
    assert!(log.contains("ready") && !log.contains("no live backend"), "{log}");
}
