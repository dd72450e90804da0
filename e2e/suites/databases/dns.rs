//! DNS-based backends. New connections reach a live server through any DNS failure, and addresses with the
//! same reverse DNS name count as one server.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use testkit::Sidecar;

use crate::support::{HyperResolver, Redis, add_loopback_addresses, redis_cli, reexec_in_netns, wait_for};

/// Server addresses. Loopback addresses would not work: they all reverse-resolve to one name without a DNS
/// query.
const ADDRESSES: [&str; 3] = ["10.0.0.1/32", "10.0.0.2/32", "fd00::1/128"];
const DNS_ADDRESS: &str = "127.0.0.1:53";
/// TTL of every record in these tests. The sidecar does not re-resolve more often than this.
const TTL: Duration = Duration::from_secs(1);
const MEMBERS: [&str; 2] = ["cache.test. 1 IN A 10.0.0.1", "cache.test. 1 IN A 10.0.0.2"];

/// A way in which the DNS server fails.
#[derive(Debug, Clone, Copy)]
enum DnsFault {
    Down,
    ServFail,
    NxDomain,
    NoRecords,
}

impl DnsFault {
    fn inject(self, dns_server: &mut HyperResolver) -> Result<()> {
        match self {
            Self::Down => dns_server.stop(),
            Self::ServFail => dns_server.respond_with_servfail()?,
            Self::NxDomain => dns_server.set_records(&[])?,
            Self::NoRecords => dns_server.set_records(&["cache.test. 1 IN TXT nothing"])?,
        }
        Ok(())
    }

    fn recover(self, dns_server: &mut HyperResolver, records: &[&str]) -> Result<()> {
        if let Self::Down = self {
            dns_server.spawn()?;
        }
        dns_server.set_records(records)
    }
}

/// The outages last only seconds, but a two-minute one would behave the same, because a backend set never
/// expires while lookups fail. An empty answer only replaces it after 30 seconds. So it is enough to check
/// that connections succeed after the TTL has expired and lookups have failed.
#[test]
fn connections_succeed_during_dns_failures() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    add_loopback_addresses(&ADDRESSES)?;
    let _one = start_named_redis("10.0.0.1", "one", &[])?;
    let mut two = start_named_redis("10.0.0.2", "two", &[])?;
    let mut dns_server = HyperResolver::start(DNS_ADDRESS.parse()?, &MEMBERS)?;
    let sidecars = [
        start_sidecar("{host: cache.test, port: 6379}"),
        Sidecar::start_l4(&["ring_domain=cache.test:6379"]),
    ];
    for sidecar in &sidecars {
        wait_for_servers(sidecar, &["one", "two"])?;
    }
    for fault in [DnsFault::Down, DnsFault::ServFail, DnsFault::NxDomain, DnsFault::NoRecords] {
        let failures = sidecars.each_ref().map(logged_lookup_failures);
        fault.inject(&mut dns_server)?;
        for (sidecar, before) in sidecars.iter().zip(failures) {
            wait_for(
                "a lookup fails",
                || Ok((self::logged_lookup_failures(sidecar) > before).then_some(())),
            )?;
        }
        ensure_served_by(&sidecars, 3 * TTL, &["one", "two"])?;
        // Stop one of the resolved servers during the outage.
        two.stop();
        ensure_served_by(&sidecars, TTL, &["one"])?;
        two.spawn()?;
        redis_cli(two.address, &["set", "who", "two"])?;
        for sidecar in &sidecars {
            wait_for_servers(sidecar, &["one", "two"])?;
        }
        // After the outage, new answers take effect again.
        fault.recover(&mut dns_server, &MEMBERS[1..])?;
        for sidecar in &sidecars {
            wait_for_servers(sidecar, &["two"])?;
        }
        dns_server.set_records(&MEMBERS)?;
        for sidecar in &sidecars {
            wait_for_servers(sidecar, &["one", "two"])?;
        }
    }
    Ok(())
}

#[test]
fn groups_dual_stack_addresses_by_reverse_name() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    add_loopback_addresses(&ADDRESSES)?;
    // Redis only uses the last --bind option.
    let _one = start_named_redis("10.0.0.1", "one", &["--bind", "10.0.0.1", "fd00::1"])?;
    let _two = start_named_redis("10.0.0.2", "two", &[])?;
    let addresses = [
        MEMBERS[0],
        "cache.test. 1 IN AAAA fd00::1",
        MEMBERS[1],
        "2.0.0.10.in-addr.arpa. 1 IN PTR two.test.",
    ];
    let ipv6_ptr = format!("1.{}0.0.d.f.ip6.arpa. 1 IN PTR one.test.", "0.".repeat(27));
    let one_server = [
        // DNS names are case-insensitive.
        "1.0.0.10.in-addr.arpa. 1 IN PTR ONE.test.",
        &ipv6_ptr,
    ];
    let dns_server = HyperResolver::start(DNS_ADDRESS.parse()?, &[&addresses[..], &one_server].concat())?;
    let sidecars = [
        start_sidecar("{host: cache.test, port: 6379, groupBy: ReverseName}"),
        Sidecar::start_l4(&["ring_domain=cache.test:6379"]),
    ];
    let even_split = BTreeMap::from([("one".to_owned(), 10), ("two".to_owned(), 10)]);
    for sidecar in &sidecars {
        // The sidecar is ready before it knows the reverse names.
        wait_for("the addresses are grouped", || {
            Ok((count_by_server(sidecar.address, 20)? == even_split).then_some(()))
        })?;
        let counts = count_by_server(sidecar.address, 20)?;
        ensure!(counts == even_split, "expected round robin over two servers: {counts:?}\n{}", sidecar.log());
    }
    // Stop listening on the address that is tried first.
    redis_cli("10.0.0.1:6379".parse()?, &["config", "set", "bind", "fd00::1"])?;
    for sidecar in &sidecars {
        let deadline = Instant::now() + 3 * TTL;
        while Instant::now() < deadline {
            ensure!(
                count_by_server(sidecar.address, 20)? == even_split,
                "the server should be reached through its other address"
            );
        }
    }
    // Without the PTR records each address is its own server, so `one` gets two thirds of the connections.
    redis_cli("[fd00::1]:6379".parse()?, &["config", "set", "bind", "10.0.0.1 fd00::1"])?;
    dns_server.set_records(&addresses)?;
    for sidecar in &sidecars {
        wait_for("connections are spread over three servers", || {
            let counts = count_by_server(sidecar.address, 21)?;
            Ok((counts == BTreeMap::from([("one".to_owned(), 14), ("two".to_owned(), 7)])).then_some(()))
        })?;
    }
    Ok(())
}

#[test]
fn srv_records_set_ports_and_weights() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    add_loopback_addresses(&ADDRESSES)?;
    let _heavy = start_named_redis_at("10.0.0.1:7001", "heavy", &[])?;
    let _light = start_named_redis_at("10.0.0.1:7002", "light", &[])?;
    let _spare = start_named_redis_at("10.0.0.1:7003", "spare", &[])?;
    let records = [
        MEMBERS[0],
        "_redis._tcp.cache.test. 1 IN SRV 10 3 7001 cache.test.",
        "_redis._tcp.cache.test. 1 IN SRV 10 1 7002 cache.test.",
        "_redis._tcp.cache.test. 1 IN SRV 20 9 7003 cache.test.",
    ];
    let dns_server = HyperResolver::start(DNS_ADDRESS.parse()?, &records)?;
    let sidecar = start_sidecar("{host: _redis._tcp.cache.test, record: Srv}");
    let counts = count_by_server(sidecar.address, 40)?;
    // Each sidecar thread has its own round-robin state, so the split is approximate.
    ensure!(
        counts.len() == 2 && (26..=34).contains(&counts["heavy"]),
        "expected about three quarters on the heavy server: {counts:?}"
    );
    dns_server.set_records(&[records[0], records[3]])?;
    wait_for_servers(&sidecar, &["spare"])?;
    Ok(())
}

/// Starts a sidecar with a round-robin listener for the given DNS backend.
fn start_sidecar(dns: &str) -> Sidecar {
    Sidecar::with_config(|port| {
        format!(
            "tcp:\n- name: cache\n  port: {port}\n  balance: RoundRobin\n  backends: [{{dns: {dns}}}]\n  health: {{interval: 1s, timeout: 1s}}\n"
        )
    })
}

/// Starts a Redis server on the default port, with `name` stored under the key `who`.
fn start_named_redis(ip: &str, name: &str, arguments: &[&str]) -> Result<Redis> {
    start_named_redis_at(&format!("{ip}:6379"), name, arguments)
}

fn start_named_redis_at(address: &str, name: &str, arguments: &[&str]) -> Result<Redis> {
    let server = Redis::start_at(address.parse()?, arguments)?;
    redis_cli(server.address, &["set", "who", name])?;
    Ok(server)
}

/// Counts logged lookup failures. A failure is only logged after a success or a different error.
fn logged_lookup_failures(sidecar: &Sidecar) -> usize {
    sidecar.log().matches("keeping the last good backends").count()
}

/// Opens `count` connections and returns how many each server received.
fn count_by_server(address: SocketAddr, count: usize) -> Result<BTreeMap<String, usize>> {
    let mut counts = BTreeMap::new();
    for _ in 0..count {
        *counts.entry(redis_cli(address, &["get", "who"])?).or_default() += 1;
    }
    Ok(counts)
}

/// Opens connections until exactly the given servers receive them.
fn wait_for_servers(sidecar: &Sidecar, servers: &[&str]) -> Result<()> {
    wait_for("connections reach exactly the expected servers", || {
        let counts = count_by_server(sidecar.address, 10)?;
        ensure!(
            counts.keys().eq(servers),
            "expected {servers:?}, got {counts:?}; sidecar log:\n{}",
            sidecar.log()
        );
        Ok(Some(()))
    })
}

/// Opens connections sequentially for `duration`, and checks that all succeed and reach exactly the given
/// servers.
fn ensure_served_by(sidecars: &[Sidecar], duration: Duration, servers: &[&str]) -> Result<()> {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        for sidecar in sidecars {
            let counts = count_by_server(sidecar.address, 10)?;
            ensure!(
                counts.keys().eq(servers),
                "expected {servers:?}, got {counts:?}; sidecar log:\n{}",
                sidecar.log()
            );
        }
    }
    Ok(())
}
