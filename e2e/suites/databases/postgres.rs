//! PostgreSQL through a TCP listener: new connections reach a live member, even when others are down.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Write},
    net::SocketAddr,
    path::Path,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::{Sidecar, free_port, python_interpreter};

use crate::support::{Postgres, psql, run, static_backends, wait_for};

/// Transactions per client. With 8 clients, a run takes a few seconds.
const TRANSACTIONS_PER_CLIENT: usize = 200;

/// Starts a sidecar with a round-robin listener and frequent health checks.
fn start_sidecar(backends: &[SocketAddr]) -> Sidecar {
    let backends = static_backends(backends);
    Sidecar::with_config(|port| {
        format!(
            "tcp:\n- name: db\n  port: {port}\n  balance: RoundRobin\n  backends: [{backends}]\n  health: {{interval: 1s, timeout: 1s}}\n"
        )
    })
}

/// Opens `count` connections and returns how many each server received, by port.
fn count_by_server(address: SocketAddr, count: usize) -> Result<BTreeMap<u16, usize>> {
    let mut counts = BTreeMap::new();
    for _ in 0..count {
        *counts.entry(psql(address, "select inet_server_port()")?.parse()?).or_default() += 1;
    }
    Ok(counts)
}

#[test]
fn psql_survives_member_restart() -> Result<()> {
    let primary = Postgres::start_primary()?;
    let mut replica = primary.start_replica()?;
    let one = primary.address;
    let two = replica.address;
    let from_config = start_sidecar(&[one, two]);
    let from_args = Sidecar::start_l4(&[&format!("backends={one},{two}")]);
    for sidecar in [from_config, from_args] {
        let both = count_by_server(sidecar.address, 10)?;
        ensure!(
            both == BTreeMap::from([(one.port(), 5), (two.port(), 5)]),
            "expected an even split: {both:?}"
        );
        replica.stop();
        let after_stop = count_by_server(sidecar.address, 10)?;
        ensure!(
            after_stop == BTreeMap::from([(one.port(), 10)]),
            "expected only the live server: {after_stop:?}"
        );
        replica.spawn()?;
        wait_for("the restarted server gets connections", || {
            Ok(count_by_server(sidecar.address, 2)?.contains_key(&two.port()).then_some(()))
        })?;
    }
    Ok(())
}

#[test]
fn psycopg_reconnects_when_member_stops() -> Result<()> {
    let mut members = BTreeMap::new();
    let primary = Postgres::start_primary()?;
    let replica = primary.start_replica()?;
    let sidecar = start_sidecar(&[primary.address, replica.address]);
    members.insert(primary.address.port(), primary);
    members.insert(replica.address.port(), replica);
    let mut client = PsycopgClient::start(sidecar.address)?;
    let (first, connects) = client.query(50)?;
    ensure!(connects == 1, "expected a single connection");
    members.remove(&first).context("the port belongs to neither member")?;
    let (second, connects) = client.query(50)?;
    ensure!(
        connects == 2 && members.contains_key(&second),
        "got {connects} connections, the last to port {second}"
    );
    Ok(())
}

#[test]
fn pgbench_succeeds_with_dead_backend() -> Result<()> {
    let primary = Postgres::start_primary()?;
    pgbench(primary.address, &["-i", "-q"])?;
    let replica = primary.start_replica()?;
    wait_for("the replica has the tables", || {
        let rows = psql(replica.address, "select count(*) from pgbench_accounts")?;
        Ok((rows == "100000").then_some(()))
    })?;
    let dead = free_port();
    let dead = SocketAddr::from(([127, 0, 0, 1], dead));

    let readable = start_sidecar(&[primary.address, dead, replica.address]);
    // Run with persistent connections, then with a new connection per transaction.
    for extra_args in [&[][..], &["-C"]] {
        let load = ["-n", "-S", "-c", "8", "-j", "2", "-t", &TRANSACTIONS_PER_CLIENT.to_string()];
        ensure_pgbench_succeeded(&pgbench(readable.address, &[&load, extra_args].concat())?, 8)?;
    }
    for server in [&primary, &replica] {
        let connected_series =
            format!("sidecar_tcp_backend_connected_total{{listener=\"db\",backend=\"{}\"", server.address);
        ensure!(readable.metric(&connected_series) > 0.0, "{} received no connections", server.address);
    }

    let writable = start_sidecar(&[dead, primary.address]);
    let load = ["-n", "-c", "4", "-j", "2", "-t", &TRANSACTIONS_PER_CLIENT.to_string(), "-C"];
    ensure_pgbench_succeeded(&pgbench(writable.address, &load)?, 4)?;
    let rows = psql(primary.address, "select count(*) from pgbench_history")?;
    ensure!(
        rows == (4 * TRANSACTIONS_PER_CLIENT).to_string(),
        "expected one history row per transaction, got {rows}"
    );
    Ok(())
}

#[test]
fn large_copy_round_trips_intact() -> Result<()> {
    let server = Postgres::start_primary()?;
    let sidecar = start_sidecar(&[server.address]);
    // Several MiB, so that both directions switch from copying to splicing mid-stream.
    let rows: String = (0..100_000).map(|n| format!("{n}\t{}\n", "word ".repeat(n % 17))).collect();
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("rows");
    fs::write(&file, &rows)?;
    psql(server.address, "create table t(n int, words text)")?;
    psql(sidecar.address, &format!("\\copy t from '{}'", file.display()))?;
    let sum = "select md5(string_agg(n || ':' || words, ',' order by n)) from t";
    ensure!(psql(sidecar.address, sum)? == psql(server.address, sum)?);
    let copied_out = psql(sidecar.address, "copy (select * from t order by n) to stdout")?;
    ensure!(copied_out == rows.trim_end(), "read back {} of {} bytes", copied_out.len(), rows.len());
    Ok(())
}

fn pgbench(address: SocketAddr, arguments: &[&str]) -> Result<String> {
    let ip = address.ip().to_string();
    let port = address.port().to_string();
    run("pgbench", &[arguments, &["-h", &ip, "-p", &port, "-U", "postgres", "postgres"]].concat())
}

/// Checks that the pgbench report shows all transactions as processed and none as failed.
fn ensure_pgbench_succeeded(report: &str, clients: usize) -> Result<()> {
    let total = clients * TRANSACTIONS_PER_CLIENT;
    let processed = format!("number of transactions actually processed: {total}/{total}\n");
    ensure!(report.contains(&processed), "{report}");
    ensure!(report.contains("number of failed transactions: 0 (0.000%)"), "{report}");
    Ok(())
}

/// Drives `postgres.py`, a psycopg client with one connection.
struct PsycopgClient {
    process: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl PsycopgClient {
    fn start(address: SocketAddr) -> Result<Self> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/databases/postgres.py");
        let mut process = Command::new(python_interpreter()?)
            .arg(script)
            .args([address.ip().to_string(), address.port().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let stdin = process.stdin.take().context("stdin is not piped")?;
        let stdout = BufReader::new(process.stdout.take().context("stdout is not piped")?);
        Ok(Self { process, stdin, stdout })
    }

    /// Runs `count` queries. Returns the port of the server that answered them all, and the number of
    /// connections opened so far.
    fn query(&mut self, count: usize) -> Result<(u16, u64)> {
        writeln!(self.stdin, "{count}")?;
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        let report: Value = serde_json::from_str(&line).context("the client exited; see its output above")?;
        let [port] = &report["ports"].as_array().context("no ports")?[..] else {
            anyhow::bail!("several servers replied on one connection: {report}");
        };
        Ok((
            u16::try_from(port.as_u64().context("no port")?)?,
            report["connects"].as_u64().context("no count")?,
        ))
    }
}

impl Drop for PsycopgClient {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
