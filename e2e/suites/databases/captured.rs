//! Hostnames routed to the sidecar by the hosts file or by connection redirects, as in a pod whose policy
//! captures them. Clients keep their URLs, and servers keep the names in their certificates.

use std::fs;

use anyhow::{Result, ensure};
use crds::captured::REDIRECTED_PORTS;
use testkit::Sidecar;

use crate::support::{
    HyperResolver, Postgres, Redis, TestCa, add_loopback_addresses, redis_cli, reexec_in_netns, run, wait_for,
};

const HOSTS: &str = "127.0.0.1 localhost\n127.80.0.1 db.test\n127.80.0.2 cache.test\n";
const CAPTURED: &str = "127.80.0.1:5432=db.test,127.80.0.2:6379=cache.test,127.80.0.2:6380=cache.test";
/// The sidecar's source address is the local address that it connects to.
const PG_HBA_RULES: &str = "hostssl all postgres 10.0.0.1/32 trust";
const RECORDS: [&str; 2] = ["db.test. 1 IN A 10.0.0.1", "cache.test. 1 IN A 10.0.0.2"];

/// Each listener would loop back to itself if backend lookups used the hosts file.
const DATABASE_CONFIG: &str =
    "tcp:\n- {name: db, captured: db.test, port: 5432, backends: [{dns: {host: db.test, port: 5432}}]}\n";
const CACHE_CONFIG: &str =
    "- {name: cache, captured: cache.test, port: 6379, backends: [{dns: {host: cache.test, port: 6379}}]}\n";

/// Connects to `cache.test` on `port` and returns the name of the server that answers.
fn cache_server_name(port: u16) -> Result<String> {
    run("redis-cli", &["-h", "cache.test", "-p", &port.to_string(), "get", "who"])
        .map(|answer| answer.trim().to_owned())
}

#[test]
fn clients_keep_original_hostnames() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    add_loopback_addresses(&["10.0.0.1/32", "10.0.0.2/32"])?;
    let authority = TestCa::new()?;
    let _database =
        Postgres::start_at("10.0.0.1:5432".parse()?, PG_HBA_RULES, Some((&authority, &["db.test"])))?;
    let caches =
        [Redis::start_at("10.0.0.2:6379".parse()?, &[])?, Redis::start_at("10.0.0.2:6380".parse()?, &[])?];
    redis_cli(caches[0].address, &["set", "who", "first"])?;
    redis_cli(caches[1].address, &["set", "who", "second"])?;
    let _dns = HyperResolver::start("127.0.0.1:53".parse()?, &RECORDS)?;
    let hosts = tempfile::NamedTempFile::new()?;
    fs::write(&hosts, HOSTS)?;
    run("mount", &["--bind", &hosts.path().to_string_lossy(), "/etc/hosts"])?;

    let sidecar = Sidecar::with_captured_services(CAPTURED, &format!("{DATABASE_CONFIG}{CACHE_CONFIG}"));
    let conninfo = format!(
        "host=db.test port=5432 user=postgres dbname=postgres sslmode=verify-full sslrootcert={}",
        authority.cert_path().display()
    );
    let statement = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
    let verified = run("psql", &["-XAtqv", "ON_ERROR_STOP=1", "-d", &conninfo, "-c", statement])?;
    ensure!(verified.trim() == "t", "TLS should be passed through: {verified}");
    ensure!(
        (cache_server_name(6379)?, cache_server_name(6380)?) == ("first".to_owned(), "second".to_owned()),
        "each port should reach its own server"
    );
    let connections = |listener: &str| {
        sidecar.metric(&format!("sidecar_tcp_backend_connected_total{{listener=\"{listener}\""))
    };
    for listener in ["db", "cache", "cache.test:6380"] {
        ensure!(connections(listener) > 0.0, "{listener} had no connection");
    }

    // Running pods keep a captured name after it is removed from the policy.
    sidecar.write_config(DATABASE_CONFIG);
    wait_for("the name is passed through", || {
        ensure!(cache_server_name(6379)? == "first");
        Ok((connections("cache.test:6379") > 0.0).then_some(()))
    })
}

/// setpriv options that run a client under another group, because the rules exempt the sidecar's group.
/// Requires root.
const CLIENT_GROUP_ARGS: [&str; 3] = ["--regid", "65532", "--clear-groups"];

const REDIRECTED: &str =
    "127.80.0.1:15480=cache.test:6379,[::1]:15480=cache.test:6379,127.80.0.2:15481/UDP=dns.test:53";
const REDIRECTIONS: [&str; 3] =
    ["10.96.0.10:6379=127.80.0.1:15480", "[fd96::10]:6379=[::1]:15480", "10.96.0.10:53/UDP=127.80.0.2:15481"];
const EXPECTED_RULESET: &str = "\
table ip other {
}
table ip6 sidecar {
	chain output {
		type nat hook output priority -100; policy accept;
		meta skgid 0 accept
		ip6 daddr fd96::10 tcp dport 6379 dnat to [::1]:15480
	}
}
table ip sidecar {
	chain output {
		type nat hook output priority -100; policy accept;
		meta skgid 0 accept
		ip daddr 10.96.0.10 tcp dport 6379 dnat to 127.80.0.1:15480
		ip daddr 10.96.0.10 udp dport 53 dnat to 127.80.0.2:15481
	}
}";

#[test]
fn redirects_service_despite_port_conflict() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    add_loopback_addresses(&["10.0.0.1/32", "10.96.0.10/32", "fd96::10/128"])?;
    // The application binds the wildcard address, so here it also answers on the Service IPs.
    let application =
        [Redis::start_at("0.0.0.0:6379".parse()?, &[])?, Redis::start_at("[::]:6379".parse()?, &[])?];
    let backend = Redis::start_at("10.0.0.1:7000".parse()?, &[])?;
    redis_cli(backend.address, &["set", "who", "backend"])?;
    for redis in &application {
        redis_cli(redis.address, &["set", "who", "application"])?;
    }
    let record = ["cache.test. 1 IN A 10.96.0.10"];
    let _dns = [
        HyperResolver::start("127.0.0.1:53".parse()?, &record)?,
        HyperResolver::start("10.0.0.1:53".parse()?, &record)?,
    ];

    run("nft", &["add", "table", "ip", "other"])?;
    let program = testkit::built_binary_path("sidecar")?;
    let redirect = |redirections: &[&str]| {
        let arguments = [&["redirect", "--except-group", "0"], redirections].concat();
        run(&program.to_string_lossy(), &arguments)
    };
    let max_redirections: Vec<String> = REDIRECTED_PORTS
        .flat_map(|port| [format!("10.96.0.9:1=127.80.0.1:{port}"), format!("[fd96::9]:1=[::1]:{port}")])
        .collect();
    redirect(&max_redirections.iter().map(String::as_str).collect::<Vec<_>>())?;
    // The init container may run more than once.
    for _ in 0..2 {
        redirect(&REDIRECTIONS)?;
        let rules = run("nft", &["--numeric", "list", "ruleset"])?;
        ensure!(rules == EXPECTED_RULESET, "{rules}");
    }

    let dns = "udp:\n- {name: dns, captured: dns.test, port: 53, backends: [{addresses: ['10.0.0.1:53']}]}\n";
    let cache = "tcp:\n- {name: cache, captured: cache.test, port: 6379, backends: [{addresses: ['10.0.0.1:7000']}]}\n";
    let sidecar = Sidecar::with_captured_services(REDIRECTED, &format!("{dns}{cache}"));
    let client = |command: &[&str]| {
        run("setpriv", &[&CLIENT_GROUP_ARGS, command].concat()).map(|answer| answer.trim().to_owned())
    };
    let who = |address: &str| client(&["redis-cli", "-h", address, "get", "who"]);
    for (address, expected) in [
        ("10.96.0.10", "backend"),
        ("fd96::10", "backend"),
        ("127.0.0.1", "application"),
        ("10.0.0.1", "application"),
    ] {
        let actual = who(address)?;
        ensure!(actual == expected, "{address} reached {actual}");
    }
    let actual = client(&["dig", "@10.96.0.10", "+tries=1", "+time=2", "+short", "cache.test"])?;
    ensure!(actual == "10.96.0.10", "unexpected answer over UDP: {actual}");

    // Passthrough traffic must reach the Service itself instead of looping back to the sidecar.
    sidecar.write_config(dns);
    wait_for("the name is passed through", || Ok((who("10.96.0.10")? == "application").then_some(())))?;
    ensure!(who("fd96::10")? == "application");
    Ok(())
}
