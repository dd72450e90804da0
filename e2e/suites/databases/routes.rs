//! SNI routing: several servers behind one port.

use std::{net::SocketAddr, path::Path};

use anyhow::{Result, ensure};
use tempfile::TempDir;
use testkit::{Sidecar, free_port};

use crate::support::{Redis, TestCa, redis_cli, run, static_backends};

const NO_ROUTE: &str = "sidecar_tcp_failed_total{listener=\"caches\",cause=\"NoRoute\"";

/// A Redis server with an additional TLS port. Its name is in its certificate and under the key `who`.
struct TlsRedis {
    server: Redis,
    tls_address: SocketAddr,
    _files: TempDir,
}

impl TlsRedis {
    fn start(authority: &TestCa, name: &str) -> Result<Self> {
        let files = tempfile::tempdir()?;
        authority.issue(files.path(), &[name])?;
        let port = free_port();
        let path = |file: &str| files.path().join(file).display().to_string();
        let server = Redis::start_with(&[
            "--tls-port",
            &port.to_string(),
            "--tls-cert-file",
            &path("server.crt"),
            "--tls-key-file",
            &path("server.key"),
            "--tls-auth-clients",
            "no",
        ])?;
        redis_cli(server.address, &["set", "who", name])?;
        Ok(Self { server, tls_address: ([127, 0, 0, 1], port).into(), _files: files })
    }
}

/// Connects over TLS with the given SNI arguments, verifies the certificate, and returns the name of the
/// server reached.
fn server_name(address: SocketAddr, ca: &Path, sni_args: &[&str]) -> Result<String> {
    let ca = ca.display().to_string();
    redis_cli(address, &[&["--tls", "--cacert", &ca], sni_args, &["get", "who"]].concat())
}

/// Verifies that the certificate presented for the SNI `name` is valid for that name.
fn verify_certificate(address: SocketAddr, ca: &Path, name: &str) -> Result<String> {
    let address = address.to_string();
    let ca = ca.display().to_string();
    let client_args = ["s_client", "-connect", &address, "-servername", name, "-verify_hostname", name];
    run("openssl", &[&client_args[..], &["-CAfile", &ca, "-verify_return_error", "-brief"]].concat())
}

#[test]
fn routes_tls_passthrough_by_sni() -> Result<()> {
    let authority = TestCa::new()?;
    let ca = authority.cert_path();
    let a = TlsRedis::start(&authority, "a.test")?;
    let b = TlsRedis::start(&authority, "b.below.test")?;
    let fallback = Redis::start()?;
    redis_cli(fallback.address, &["set", "who", "others"])?;
    let config = |port: u16, rest: &str| {
        let a = static_backends(&[a.tls_address]);
        let b = static_backends(&[b.tls_address]);
        format!(
            "tcp:\n- name: caches\n  port: {port}\n{rest}  routes:\n  - {{name: a, serverNames: [a.test], backends: [{a}]}}\n  - {{name: below, serverNames: [\"*.below.test\"], backends: [{b}]}}\n"
        )
    };
    let with_fallback = Sidecar::with_config(|port| {
        config(port, &format!("  backends: [{}]\n", static_backends(&[fallback.address])))
    });
    let without_fallback = Sidecar::with_config(|port| config(port, ""));
    for sidecar in [&with_fallback, &without_fallback] {
        for (name, server) in [("a.test", &a), ("b.below.test", &b)] {
            for _ in 0..3 {
                ensure!(server_name(sidecar.address, &ca, &["--sni", name])? == name);
            }
            verify_certificate(sidecar.address, &ca, name)?;
            let connected = format!(
                "sidecar_tcp_backend_connected_total{{listener=\"caches\",backend=\"{}\"",
                server.tls_address
            );
            ensure!(sidecar.metric(&connected) >= 4.0, "{name}");
            ensure!(redis_cli(server.server.address, &["get", "who"])? == name);
        }
    }
    ensure!(
        redis_cli(with_fallback.address, &["get", "who"])? == "others",
        "plaintext clients should reach the fallback"
    );
    ensure!(with_fallback.metric(NO_ROUTE) == 0.0);

    for sni in [&["--sni", "other.test"][..], &[]] {
        ensure!(server_name(without_fallback.address, &ca, sni).is_err(), "no route should match {sni:?}");
    }
    ensure!(
        redis_cli(without_fallback.address, &["get", "who"]).is_err(),
        "no route should match a plaintext client"
    );
    // Some clients try twice.
    ensure!(without_fallback.metric(NO_ROUTE) >= 3.0, "every rejected connection should be counted");
    Ok(())
}
