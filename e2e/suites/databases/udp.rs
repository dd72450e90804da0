//! DNS through a UDP listener, with dig as the client and CoreDNS as the backend.

use std::{collections::BTreeSet, net::SocketAddr};

use anyhow::{Result, ensure};
use testkit::{Sidecar, free_port};

use crate::support::{HyperResolver, dig, static_backends, wait_for};

/// Starts two servers on the same port, each answering with its own name. Returns them and the port.
fn start_servers() -> Result<([HyperResolver; 2], u16)> {
    let port = free_port();
    let start = |last_octet: u8, name: &str| {
        HyperResolver::start(
            SocketAddr::from(([127, 0, 0, last_octet], port)),
            &[&format!("who.test. 0 IN TXT {name}")],
        )
    };
    Ok(([start(2, "one")?, start(3, "two")?], port))
}

fn server_addresses(servers: &[HyperResolver; 2]) -> [SocketAddr; 2] {
    servers.each_ref().map(|server| server.address)
}

/// Sends `count` queries and returns the names of the servers that answered. Each query uses a new client
/// that tries up to three times, as resolvers do.
fn responding_servers(address: SocketAddr, count: usize) -> Result<BTreeSet<String>> {
    let query = |_| {
        let output = dig(address, &["who.test", "TXT", "+short", "+tries=3", "+time=1"])?;
        // dig reports earlier failed attempts as comments.
        Ok(output.lines().filter(|line| !line.starts_with(";")).map(|name| name.replace('"', "")).collect())
    };
    (0..count).map(query).collect()
}

fn is_exactly(answers: &BTreeSet<String>, names: &[&str]) -> bool {
    answers.iter().eq(names)
}

#[test]
fn dig_survives_server_restart() -> Result<()> {
    let (mut servers, port) = start_servers()?;
    let backends = static_backends(&server_addresses(&servers));
    let sidecar = Sidecar::with_config(|listener| {
        format!(
            "udp:\n- name: names\n  port: {listener}\n  balance: RoundRobin\n  backends: [{backends}]\n  health: {{port: {port}, interval: 1s, timeout: 1s}}\n"
        )
    });
    ensure!(
        is_exactly(&responding_servers(sidecar.address, 10)?, &["one", "two"]),
        "both servers should answer"
    );
    servers[0].stop();
    ensure!(
        is_exactly(&responding_servers(sidecar.address, 10)?, &["two"]),
        "only the live server should answer"
    );
    servers[0].spawn()?;
    wait_for("the restarted server answers", || {
        Ok(is_exactly(&responding_servers(sidecar.address, 4)?, &["one", "two"]).then_some(()))
    })
}

#[test]
fn dig_fails_over_without_active_checks() -> Result<()> {
    let (mut servers, _) = start_servers()?;
    let [one, two] = server_addresses(&servers);
    let sidecar = Sidecar::start_l4(&[&format!("backends={one},{two}"), "proto=udp"]);
    ensure!(
        is_exactly(&responding_servers(sidecar.address, 10)?, &["one", "two"]),
        "both servers should answer"
    );
    servers[1].stop();
    ensure!(
        is_exactly(&responding_servers(sidecar.address, 10)?, &["one"]),
        "only the live server should answer"
    );
    Ok(())
}

#[test]
fn large_response_is_not_truncated() -> Result<()> {
    let port = free_port();
    let records: Vec<String> =
        (0..15).map(|n| format!("long.test. 0 IN TXT \"{n} {}\"", "x".repeat(240))).collect();
    let records: Vec<&str> = records.iter().map(String::as_str).collect();
    let server = HyperResolver::start(SocketAddr::from(([127, 0, 0, 1], port)), &records)?;
    let backends = static_backends(&[server.address]);
    let sidecar = Sidecar::with_config(|listener| {
        format!("udp:\n- name: names\n  port: {listener}\n  backends: [{backends}]\n")
    });
    // `+ignore` stops dig from falling back to TCP after a truncated response.
    let question = ["long.test", "TXT", "+short", "+bufsize=4096", "+ignore"];
    let sorted = |answer: String| answer.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    let direct = sorted(server.dig(&question)?);
    let proxied = sorted(dig(sidecar.address, &question)?);
    ensure!(
        direct.len() == records.len(),
        "{} of {} records without the sidecar",
        direct.len(),
        records.len()
    );
    ensure!(proxied == direct, "{proxied:?}");
    Ok(())
}
