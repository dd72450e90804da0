//! Database clients get the same results through the mesh as directly, with no protocol declared.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use crds::mesh::{EdgeProtocol, EdgeTransport};
use testkit::mesh::{TestMesh, service_edges};

use crate::support::{Mysql, Postgres, Redis, TestCa, mysql, psql_with, redis_cli, run};

/// Runs `session` directly and through two sidecars, and compares its output.
fn compare(server: SocketAddr, session: impl Fn(SocketAddr) -> Result<String>) -> Result<()> {
    let (meshed, [client, _server]) = TestMesh::start_pair(server);
    let expected = session(server)?;
    let actual = session(meshed)?;
    ensure!(!expected.is_empty() && actual == expected, "{actual:.500} instead of {expected:.500}");
    let edges = service_edges(&client, "server");
    let kinds: Vec<_> = edges.iter().map(|edge| (edge.key.protocol, edge.key.transport)).collect();
    ensure!(kinds == [(EdgeProtocol::Tcp, EdgeTransport::Tls)], "{edges:?}");
    Ok(())
}

#[test]
fn postgres_behaves_as_direct() -> Result<()> {
    let authority = TestCa::new()?;
    let server = Postgres::start_with("", Some((&authority, &["db.test"])))?;
    compare(server.address, |address| {
        let rows = "select ssl, md5(n::text) from pg_stat_ssl, generate_series(1, 30000) n where pid = pg_backend_pid()";
        let plain = psql_with(address, "sslmode=disable", rows)?;
        let encrypted = psql_with(address, "sslmode=require", rows)?;
        let error = psql_with(address, "", "select 1 / 0").unwrap_err().to_string();
        Ok(format!("{} {plain} {encrypted}", error.contains("division by zero")))
    })
}

#[test]
fn mysql_behaves_as_direct() -> Result<()> {
    let server = Mysql::start()?;
    compare(server.address, |address| {
        mysql(address, "select version(); do sleep(0.2); select repeat('ab', 1000000)")
    })
}

#[test]
fn redis_behaves_as_direct() -> Result<()> {
    let server = Redis::start()?;
    compare(server.address, |address| {
        let ip = address.ip().to_string();
        let port = address.port().to_string();
        redis_cli(address, &["flushall"])?;
        // `ping` includes the inline form, which is a line of text.
        let load = ["-c", "8", "-n", "2000", "-P", "4", "-t", "ping,incr,lpush"];
        run("redis-benchmark", &[&["-h", &ip, "-p", &port, "--csv"], &load[..]].concat())?;
        let counter = redis_cli(address, &["get", "counter:__rand_int__"])?;
        Ok(counter + &redis_cli(address, &["lrange", "mylist", "0", "999"])?)
    })
}
