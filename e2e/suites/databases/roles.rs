//! Role-based health checks against real servers: listeners follow every failover.

use std::{fs, net::SocketAddr};

use anyhow::{Result, ensure};
use testkit::Sidecar;

use crate::support::{Postgres, Redis, TestCa, psql, redis_cli, static_backends, wait_for};

/// Password of the health check user.
const PASSWORD: &str = "correct horse";

fn start_sidecar(backends: &[SocketAddr], health: &str) -> Sidecar {
    let backends = static_backends(backends);
    Sidecar::with_config(|port| {
        format!(
            "tcp:\n- name: db\n  port: {port}\n  balance: RoundRobin\n  backends: [{backends}]\n  health: {{interval: 200ms, timeout: 2s, {health}}}\n"
        )
    })
}

/// Waits until ten consecutive connections reach `server`. Two servers may briefly appear to hold the role
/// until both have been checked.
fn wait_for_sole_server(
    sidecar: &Sidecar,
    server: SocketAddr,
    query_port: impl Fn(SocketAddr) -> Result<String>,
) -> Result<()> {
    let expected = server.port().to_string();
    wait_for("only the server with the role gets connections", || {
        let reaches = |_| query_port(sidecar.address).is_ok_and(|actual| actual == expected);
        Ok((0..10).all(reaches).then_some(()))
    })
}

#[test]
fn listeners_follow_postgres_promotion() -> Result<()> {
    let authority = TestCa::new()?;
    let rules = "hostssl all checker all scram-sha-256\nhost all checker all reject";
    let mut primary = Postgres::start_with(rules, Some((&authority, &["127.0.0.1"])))?;
    psql(primary.address, &format!("create role checker login password '{PASSWORD}'"))?;
    let replica = primary.start_replica()?;
    let password = tempfile::NamedTempFile::new()?;
    fs::write(&password, PASSWORD)?;
    let health = |role: &str| {
        let ca = authority.cert_path();
        let password = password.path();
        format!(
            "tls: {{caFile: {}}}, postgres: {{user: checker, database: postgres, passwordFile: {}, role: {role}}}",
            ca.display(),
            password.display()
        )
    };
    let both = [primary.address, replica.address];
    let writes = start_sidecar(&both, &health("Primary"));
    let reads = start_sidecar(&both, &health("Replica"));
    let port = |address| psql(address, "select inet_server_port()");
    wait_for_sole_server(&writes, primary.address, port)?;
    wait_for_sole_server(&reads, replica.address, port)?;

    primary.stop();
    ensure!(
        psql(writes.address, "select 1").is_err(),
        "writes must not reach a replica before its promotion"
    );
    replica.promote()?;
    wait_for_sole_server(&writes, replica.address, port)?;
    psql(writes.address, "create table t(x int)")?;
    wait_for("the replica listener has no backend", || {
        Ok(psql(reads.address, "select 1").is_err().then_some(()))
    })
}

#[test]
fn listener_follows_redis_master() -> Result<()> {
    let master = Redis::start()?;
    let replica = master.start_replica()?;
    for server in [&master, &replica] {
        let password = format!(">{PASSWORD}");
        redis_cli(server.address, &["acl", "setuser", "checker", "on", &password, "+ping", "+role"])?;
    }
    let password = tempfile::NamedTempFile::new()?;
    fs::write(&password, format!("{PASSWORD}\n"))?;
    let health =
        format!("redis: {{user: checker, passwordFile: {}, role: Master}}", password.path().display());
    let sidecar = start_sidecar(&[master.address, replica.address], &health);
    let port = |address| {
        let output = redis_cli(address, &["config", "get", "port"])?;
        Ok(output.lines().last().unwrap_or_default().to_owned())
    };
    wait_for_sole_server(&sidecar, master.address, port)?;
    redis_cli(replica.address, &["replicaof", "no", "one"])?;
    let new_master = replica.address;
    redis_cli(master.address, &["replicaof", &new_master.ip().to_string(), &new_master.port().to_string()])?;
    wait_for("the old master is a replica", || {
        Ok(redis_cli(master.address, &["role"])?.starts_with("slave").then_some(()))
    })?;
    wait_for_sole_server(&sidecar, replica.address, port)
}
