//! Self-tests for the server fixtures.

use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Result, ensure};

use crate::support::{
    HyperResolver, Postgres, Redis, TestCa, psql, redis_cli, reexec_in_netns, run, wait_for,
};

#[test]
fn postgres_replica_streams_and_promotes() -> Result<()> {
    let primary = Postgres::start_primary()?;
    let replica = primary.start_replica()?;
    psql(primary.address, "create table t(x int); insert into t values (1)")?;
    wait_for("the replica has the row", || {
        Ok((psql(replica.address, "select x from t")? == "1").then_some(()))
    })?;
    ensure!(psql(replica.address, "insert into t values (2)").is_err(), "a replica should be read-only");
    replica.promote()?;
    psql(replica.address, "insert into t values (2)").map(drop)
}

#[test]
fn postgres_enforces_tls_and_passwords() -> Result<()> {
    let authority = TestCa::new()?;
    let rules = "hostssl all checker all scram-sha-256\nhost all checker all reject";
    let server = Postgres::start_with(rules, Some((&authority, &["db.test", "127.0.0.1"])))?;
    psql(server.address, "create role checker login password 'word'")?;
    let select = |settings: &str| {
        let conninfo = format!(
            "host=127.0.0.1 port={} dbname=postgres user=checker {settings} sslrootcert={}",
            server.address.port(),
            authority.cert_path().display()
        );
        run("psql", &["-XAtq", "-d", &conninfo, "-c", "select 1"])
    };
    ensure!(select("password=word sslmode=verify-full")? == "1");
    ensure!(select("password=wrong sslmode=verify-full").is_err(), "a wrong password should be rejected");
    ensure!(select("password=word sslmode=disable").is_err(), "a plaintext connection should be rejected");
    Ok(())
}

#[test]
fn frozen_server_accepts_without_responding() -> Result<()> {
    let postgres = Postgres::start_primary()?;
    let redis = Redis::start()?;
    postgres.freeze()?;
    redis.freeze()?;
    for address in [postgres.address, redis.address] {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_millis(100)))?;
        // Either server would respond to this if it were running.
        stream.write_all(b"PING\r\n\r\n")?;
        ensure!(stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
    }
    postgres.thaw()?;
    redis.thaw()?;
    psql(postgres.address, "select 1")?;
    redis_cli(redis.address, &["ping"]).map(drop)
}

#[test]
fn redis_replica_syncs_from_master() -> Result<()> {
    let master = Redis::start()?;
    let replica = master.start_replica()?;
    redis_cli(master.address, &["set", "k", "v"])?;
    wait_for("the replica has the key", || {
        Ok((redis_cli(replica.address, &["get", "k"])? == "v").then_some(()))
    })
}

#[test]
fn dns_server_reloads_zone() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    let mut dns_server = HyperResolver::start(
        "127.0.0.1:53".parse()?,
        &["db.test. 1 IN A 127.0.0.11", "11.0.0.127.in-addr.arpa. 1 IN PTR one.test."],
    )?;
    ensure!(dns_server.dig(&["db.test", "A", "+short"])? == "127.0.0.11");
    ensure!(dns_server.dig(&["-x", "127.0.0.11", "+short"])? == "one.test.");
    dns_server.set_records(&["db.test. 1 IN AAAA ::1", "_pg._tcp.db.test. 1 IN SRV 0 5 5432 db.test."])?;
    ensure!(dns_server.dig(&["db.test", "AAAA", "+short"])? == "::1");
    ensure!(dns_server.dig(&["_pg._tcp.db.test", "SRV", "+short"])? == "0 5 5432 db.test.");
    ensure!(dns_server.dig(&["db.test", "A", "+short"])?.is_empty());
    dns_server.respond_with_servfail()?;
    dns_server.set_records(&[])?;
    dns_server.stop();
    ensure!(dns_server.dig(&["db.test", "A"]).is_err(), "a stopped server should not answer");
    dns_server.spawn()
}
