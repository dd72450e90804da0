//! Tests a sidecar whose operator is newer, and writes fields that it does not know.

use std::net::{SocketAddr, TcpStream};

use crds::admin::{STATUS_PATH, SidecarStatus, configuration_hash};
use serde_json::{Value, json};
use testkit::{Sidecar, free_port, get, retry};

fn is_open(port: u16) -> bool {
    TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port))).is_ok()
}

/// Writes a configuration, and returns the sidecar's reasons for not applying all of it.
fn apply(sidecar: &Sidecar, config: &Value) -> String {
    let hash = configuration_hash(&config.to_string());
    sidecar.write_config(&config.to_string());
    retry("the configuration's status", || {
        let status: SidecarStatus = serde_json::from_str(&get(sidecar.admin_address, STATUS_PATH)?.1).ok()?;
        let refused = status.refused.iter().find(|refused| refused.hash == hash);
        refused
            .map(|refused| refused.problems.join("\n"))
            .or(status.hash.filter(|own| *own == hash).map(|_| String::new()))
    })
}

#[test]
fn part_with_unknown_field_stays_as_it_was() {
    let [old, moved, added, guarded, store, redis] = [(); 6].map(|()| free_port());
    let listener =
        |name, port| json!({"name": name, "port": port, "backends": [{"addresses": ["127.0.0.1:1"]}]});
    let policy = json!({"namespace": "shop", "name": "web", "generation": 1});
    let mut config = json!({"policy": policy, "tcp": [listener("db", old)], "kv": {"port": store}});
    let sidecar = Sidecar::start(&[]);
    assert_eq!(apply(&sidecar, &config), "");
    sidecar.wait_ready();

    config["tcp"] = json!([listener("db", moved), listener("guarded", guarded), listener("added", added)]);
    config["kv"]["redis"] = json!({"port": redis});
    let known = config.clone();
    for part in ["/tcp/0", "/tcp/1", "/kv/redis", ""] {
        config.pointer_mut(part).unwrap()["allowedNetworks"] = json!(["10.0.0.0/8"]);
    }
    let reasons = apply(&sidecar, &config);
    assert_eq!([old, added, store].map(is_open), [true; 3]);
    assert_eq!([moved, guarded, redis].map(is_open), [false; 3]);
    for field in ["tcp[0].", "tcp[1].", "kv.redis.", ""] {
        let names_field = |line: &&str| line.starts_with(&format!("{field}allowedNetworks"));
        assert!(
            reasons.lines().find(names_field).is_some_and(|line| line.contains("restart the pod")),
            "{reasons}"
        );
    }

    assert_eq!(apply(&sidecar, &known), "");
    assert_eq!([moved, guarded, redis].map(is_open), [true; 3]);
}
