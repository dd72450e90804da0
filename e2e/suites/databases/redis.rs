//! Redis through a TCP listener.

use std::{fs, net::SocketAddr};

use anyhow::{Result, ensure};
use testkit::Sidecar;

use crate::support::{Redis, redis_cli, run, static_backends, wait_for};

fn start_sidecar(backends: &[SocketAddr]) -> Sidecar {
    let backends = static_backends(backends);
    Sidecar::with_config(|port| {
        format!(
            "tcp:\n- name: cache\n  port: {port}\n  backends: [{backends}]\n  health: {{interval: 1s, timeout: 1s}}\n  onBackendDown: Close\n"
        )
    })
}

#[test]
fn redis_benchmark_reports_no_errors() -> Result<()> {
    let server = Redis::start()?;
    let sidecar = start_sidecar(&[server.address]);
    let port = sidecar.address.port().to_string();
    let plain = ["-c", "50", "-n", "5000", "-t", "ping,set,get,incr,lpush,mset"];
    let pipelined = ["-c", "20", "-n", "50000", "-P", "16", "-t", "set,get"];
    let large = ["-c", "8", "-n", "400", "-d", "1000000", "-t", "set,get"];
    let reconnecting = ["-c", "10", "-n", "2000", "-k", "0", "-t", "ping"];
    for load in [&plain[..], &pipelined, &large, &reconnecting] {
        let report = run("redis-benchmark", &[&["-h", "127.0.0.1", "-p", &port, "--csv"], load].concat())?;
        ensure!(!report.to_lowercase().contains("error"), "{load:?}: {report}");
    }
    // A value written through the sidecar reads back the same, both directly and through the sidecar.
    let text: String = (0..300_000).map(|n| format!("{n} ")).collect();
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("value");
    fs::write(&file, &text)?;
    run("sh", &["-c", &format!("redis-cli -p {port} -x set long <{}", file.display())])?;
    for address in [server.address, sidecar.address] {
        ensure!(redis_cli(address, &["get", "long"])? == text.trim_end(), "wrong value read from {address}");
    }
    Ok(())
}

#[test]
fn redis_cli_survives_member_restart() -> Result<()> {
    let mut one = Redis::start()?;
    let two = Redis::start()?;
    redis_cli(one.address, &["set", "who", "one"])?;
    redis_cli(two.address, &["set", "who", "two"])?;
    let sidecar = start_sidecar(&[one.address, two.address]);
    let reached =
        || -> Result<Vec<String>> { (0..10).map(|_| redis_cli(sidecar.address, &["get", "who"])).collect() };
    wait_for("both servers respond", || {
        let names = reached()?;
        Ok((names.iter().any(|who| who == "one") && names.iter().any(|who| who == "two")).then_some(()))
    })?;
    one.stop();
    let names = reached()?;
    ensure!(names.iter().all(|who| who == "two"), "{names:?}");
    one.spawn()?;
    redis_cli(one.address, &["set", "who", "one"])?;
    wait_for("the restarted server responds", || Ok(reached()?.iter().any(|who| who == "one").then_some(())))
}
