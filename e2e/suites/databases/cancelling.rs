//! PostgreSQL cancel requests must reach the server that runs the query.

use std::{
    net::SocketAddr,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use testkit::{Process, Sidecar, python_interpreter};

use crate::support::{Postgres, TestCa, psql, static_backends, wait_for};

const SERVER_NAME: &str = "db.test";
const SCRIPT: &str = "suites/databases/cancelling.py";
const CANCELED_MESSAGE: &str = "canceling statement due to user request";

/// A client running a query that sleeps for longer than the test.
struct SleepingQuery {
    process: Process,
    name: String,
    log_dir: TempDir,
}

impl SleepingQuery {
    /// Starts psql or the psycopg script, both of which cancel on SIGINT. Returns once a server is running
    /// the query.
    fn start(address: SocketAddr, settings: &str, psycopg: bool, servers: [SocketAddr; 2]) -> Result<Self> {
        // Use a unique application name, because a server keeps running the queries of disconnected clients.
        static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
        let name = format!("sleeper{}", NEXT_ID.fetch_add(1, Ordering::Relaxed));
        let conninfo = format!(
            "host=127.0.0.1 port={} user=postgres dbname=postgres connect_timeout=10 application_name={name} {settings}",
            address.port()
        );
        let log = tempfile::tempdir()?;
        let python = if psycopg { Some(python_interpreter()?) } else { None };
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(SCRIPT);
        let process = Process::start("KILL", &log.path().join("log"), |command| match python {
            Some(python) => command.arg(python).arg(script).arg(conninfo),
            None => command.args(["psql", "-XAtq", "-d", &conninfo, "-c", "select pg_sleep(300)"]),
        })?;
        let sleeper = Self { process, name, log_dir: log };
        wait_for("the query is running", || {
            Ok(sleeper
                .is_running_on(servers[0])?
                .then_some(())
                .or(sleeper.is_running_on(servers[1])?.then_some(())))
        })
        .with_context(|| sleeper.output())?;
        Ok(sleeper)
    }

    fn is_running_on(&self, server: SocketAddr) -> Result<bool> {
        let running = "select count(*) from pg_stat_activity where state = 'active' and application_name";
        Ok(psql(server, &format!("{running} = '{}'", self.name))? == "1")
    }

    fn output(&self) -> String {
        std::fs::read_to_string(self.log_dir.path().join("log")).unwrap_or_default()
    }
}

/// Starts clients until each server runs at least two queries. Then cancels one query per server and checks
/// that the others keep running.
fn check_cancel_routing(
    sidecar: &Sidecar,
    settings: &str,
    psycopg: bool,
    servers: [SocketAddr; 2],
) -> Result<()> {
    let mut sleepers: [Vec<SleepingQuery>; 2] = Default::default();
    for _ in 0..20 {
        let sleeper = SleepingQuery::start(sidecar.address, settings, psycopg, servers)?;
        sleepers[usize::from(sleeper.is_running_on(servers[1])?)].push(sleeper);
        if sleepers.iter().all(|queries| queries.len() >= 2) {
            break;
        }
    }
    for server in [1, 0] {
        let mut cancelled = sleepers[server].pop().context("a server has no query")?;
        cancelled.process.signal("INT")?;
        wait_for("the query is canceled", || Ok((!cancelled.process.is_alive()).then_some(())))
            .with_context(|| cancelled.output())?;
        ensure!(cancelled.output().contains(CANCELED_MESSAGE), "{}", cancelled.output());
        for (server, others) in servers.into_iter().zip(&mut sleepers) {
            ensure!(!others.is_empty(), "{server} should have at least two queries");
            for other in others {
                let still_running = other.is_running_on(server)? && other.process.is_alive();
                ensure!(still_running, "an unrelated query ended: {}", other.output());
            }
        }
    }
    let failed = sidecar.metric("sidecar_tcp_failed_total{listener=\"db\",cause=\"Cancel\"");
    ensure!(failed == 0.0, "{failed} cancel requests were not delivered");
    Ok(())
}

fn start_sidecar(servers: [SocketAddr; 2], fields: &str) -> Sidecar {
    let backends = static_backends(&servers);
    Sidecar::with_config(|port| {
        format!("tcp:\n- {{name: db, port: {port}, balance: RoundRobin, backends: [{backends}], {fields}}}\n")
    })
}

#[test]
fn cancel_affects_only_target_query() -> Result<()> {
    let one = Postgres::start_primary()?;
    let two = Postgres::start_primary()?;
    let servers = [one.address, two.address];
    let sidecar = start_sidecar(servers, "protocol: Postgres");
    // With `sslmode=prefer`, psycopg sends an SSLRequest before the cancel request, and any server may answer
    // it.
    for settings in ["sslmode=disable", "sslmode=prefer"] {
        for psycopg in [false, true] {
            check_cancel_routing(&sidecar, settings, psycopg, servers)?;
        }
    }
    Ok(())
}

#[test]
fn cancel_reaches_server_over_tls() -> Result<()> {
    let authority = TestCa::new()?;
    let tls = Some((&authority, &[SERVER_NAME][..]));
    let one = Postgres::start_with("", tls)?;
    let two = Postgres::start_with("", tls)?;
    let servers = [one.address, two.address];
    let dir = tempfile::tempdir()?;
    authority.issue(dir.path(), &[SERVER_NAME])?;
    let dir = dir.path().display();
    let ca = authority.cert_path();
    let sidecar = start_sidecar(
        servers,
        &format!(
            "tls: {{certificateFile: {dir}/server.crt, keyFile: {dir}/server.key, startTls: Postgres}}, \
             backendTls: {{caFile: {}, serverName: {SERVER_NAME}, startTls: Postgres}}",
            ca.display()
        ),
    );
    let settings =
        format!("host={SERVER_NAME} hostaddr=127.0.0.1 sslmode=verify-full sslrootcert={}", ca.display());
    // psql 15 always cancels in plaintext. psycopg uses TLS if its connection does.
    for psycopg in [false, true] {
        check_cancel_routing(&sidecar, &settings, psycopg, servers)?;
    }
    Ok(())
}
