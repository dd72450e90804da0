//! PostgreSQL's in-band TLS negotiation (SSLRequest), both downstream and upstream.

use std::{net::SocketAddr, path::Path};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use testkit::Sidecar;

use crate::support::{Postgres, TestCa, psql, psql_with, static_backends, wait_for};

const SERVER_NAME: &str = "db.test";
const SESSION_TLS_QUERY: &str = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
const HANDSHAKE_FAILED_SERIES: &str = "sidecar_tcp_failed_total{listener=\"db\",cause=\"Handshake\"";
const CONNECT_FAILED_SERIES: &str = "sidecar_tcp_failed_total{listener=\"db\",cause=\"Connect\"";
const CONNECT_FAILURES_SERIES: &str = "sidecar_tcp_connect_failures_total{listener=\"db\"";

/// Returns a config with one TCP listener that has the given extra fields.
fn listener_config(port: u16, backend: SocketAddr, fields: &str) -> String {
    let backends = static_backends(&[backend]);
    format!("tcp:\n- {{name: db, port: {port}, backends: [{backends}], {fields}}}\n")
}

/// Returns a `tls` field that terminates TLS with the certificate in `dir`.
fn downstream_tls(dir: &Path, extra_fields: &str) -> String {
    let dir = dir.display();
    format!(
        "tls: {{certificateFile: {dir}/server.crt, keyFile: {dir}/server.key, startTls: Postgres{extra_fields}}}"
    )
}

/// Returns a `backendTls` field that expects the server name `name`.
fn upstream_tls(authority: &TestCa, name: &str) -> String {
    format!(
        "backendTls: {{caFile: {}, serverName: {name}, startTls: Postgres}}",
        authority.cert_path().display()
    )
}

/// Returns libpq settings that trust the CA and verify the hostname `name`.
fn verify_full_settings(authority: &TestCa, name: &str) -> String {
    format!(
        "host={name} hostaddr=127.0.0.1 sslmode=verify-full sslrootcert={}",
        authority.cert_path().display()
    )
}

fn issue_certificate(authority: &TestCa) -> Result<TempDir> {
    let dir = tempfile::tempdir()?;
    authority.issue(dir.path(), &[SERVER_NAME])?;
    Ok(dir)
}

#[test]
fn terminates_tls_for_verifying_psql() -> Result<()> {
    let authority = TestCa::new()?;
    let server = Postgres::start_with("host all app all scram-sha-256", None)?;
    psql(server.address, "create role app login password 'word'")?;
    let dir = issue_certificate(&authority)?;
    let sidecar =
        Sidecar::with_config(|port| listener_config(port, server.address, &downstream_tls(dir.path(), "")));
    let settings = verify_full_settings(&authority, SERVER_NAME);
    let query = |statement| psql_with(sidecar.address, &settings, statement);
    ensure!(query("\\conninfo")?.contains("SSL connection (protocol: TLSv1.3"));
    ensure!(query(SESSION_TLS_QUERY)? == "f", "the upstream connection should be plaintext");
    let rows = "select n, repeat(md5(n::text), n % 17) from generate_series(1, 50000) n";
    ensure!(query(rows)? == psql(server.address, rows)?, "the rows differ from the server's");
    let user = psql_with(sidecar.address, &format!("{settings} user=app password=word"), "select user")?;
    ensure!(user == "app", "SCRAM authentication should work when the sidecar terminates TLS");

    let error =
        psql_with(sidecar.address, &verify_full_settings(&authority, "other.test"), "select 1").unwrap_err();
    ensure!(error.to_string().contains("does not match host name \"other.test\""), "{error}");
    Ok(())
}

#[test]
fn plaintext_psql_rejected_unless_allowed() -> Result<()> {
    let authority = TestCa::new()?;
    let server = Postgres::start_primary()?;
    let dir = issue_certificate(&authority)?;
    let config = |extra_fields: &str| {
        let fields = downstream_tls(dir.path(), extra_fields);
        move |port| listener_config(port, server.address, &fields)
    };
    let sidecar = Sidecar::with_config(config(""));
    let query = |mode: &str| psql_with(sidecar.address, &format!("sslmode={mode}"), "select 1");
    let error = query("disable").unwrap_err();
    ensure!(error.to_string().contains("connect with sslmode=require"), "{error}");
    // With `sslmode=allow`, the client retries over TLS by itself.
    for mode in ["allow", "prefer", "require"] {
        ensure!(query(mode)? == "1", "{mode}");
    }
    wait_for("the handshake failures are counted", || {
        Ok((sidecar.metric(HANDSHAKE_FAILED_SERIES) == 2.0).then_some(()))
    })?;

    sidecar.write_config(&config(", plainText: Allow")(sidecar.address.port()));
    wait_for("plaintext is accepted", || query("disable").map(Some))?;
    for mode in ["allow", "prefer", "require"] {
        ensure!(query(mode)? == "1", "{mode}");
    }
    Ok(())
}

#[test]
fn originates_verified_tls_for_plaintext_psql() -> Result<()> {
    let authority = TestCa::new()?;
    let rules =
        "hostssl all app all scram-sha-256\nhostssl all postgres all trust\nhost all all 127.0.0.1/32 reject";
    let server = Postgres::start_with(rules, Some((&authority, &[SERVER_NAME])))?;
    ensure!(
        psql_with(server.address, "sslmode=disable", "select 1").is_err(),
        "the server should require TLS"
    );
    psql(server.address, "create role app login password 'word'")?;
    let config = |name: &str| {
        let fields = upstream_tls(&authority, name);
        move |port| listener_config(port, server.address, &fields)
    };
    let sidecar = Sidecar::with_config(config(SERVER_NAME));
    for mode in ["disable", "allow", "prefer"] {
        let settings = format!("sslmode={mode}");
        ensure!(psql_with(sidecar.address, &settings, SESSION_TLS_QUERY)? == "t", "{mode}");
        // A TLS server offers SCRAM with channel binding, but the client is not part of that TLS session.
        let settings = format!("sslmode={mode} user=app password=word");
        ensure!(psql_with(sidecar.address, &settings, "select user")? == "app", "{mode}");
        let settings = format!("sslmode={mode} user=app password=wrong");
        ensure!(psql_with(sidecar.address, &settings, "select user").is_err(), "{mode}");
    }
    let rows = "select n, repeat(md5(n::text), n % 17) from generate_series(1, 50000) n";
    ensure!(psql(sidecar.address, rows)? == psql(server.address, rows)?, "the rows differ from the server's");
    let error = psql_with(sidecar.address, "sslmode=require", "select 1").unwrap_err();
    ensure!(error.to_string().contains("server does not support SSL"), "{error}");

    sidecar.write_config(&config("other.test")(sidecar.address.port()));
    let error =
        wait_for("a server with the wrong name is rejected", || Ok(psql(sidecar.address, "select 1").err()))?;
    let message = error.to_string();
    ensure!(message.contains("no server is reachable through the sidecar's listener db"), "{message}");
    // Both the client error and the log must mention the expected server name.
    wait_for("the health check failure is logged", || {
        Ok(sidecar.log().contains("backend is down").then_some(()))
    })?;
    let log = sidecar.log();
    let line = log.lines().find(|line| line.contains("backend is down")).context("no line")?;
    ensure!(line.contains("other.test"), "{line}");
    wait_for("the connect failures are counted", || {
        let error = psql(sidecar.address, "select 1").err().context("the connection succeeded")?.to_string();
        ensure!(error.contains("other.test"), "{error}");
        Ok((sidecar.metric(CONNECT_FAILED_SERIES) > 0.0 && sidecar.metric(CONNECT_FAILURES_SERIES) > 0.0)
            .then_some(()))
    })
}

#[test]
fn channel_binding_requires_same_certificate() -> Result<()> {
    let authority = TestCa::new()?;
    let server =
        Postgres::start_with("hostssl all app all scram-sha-256", Some((&authority, &[SERVER_NAME])))?;
    psql(server.address, "create role app login password 'word'")?;
    let server_cert = server.copy_certificate()?;
    let sidecar_cert = issue_certificate(&authority)?;
    let [same, other] = [&server_cert, &sidecar_cert].map(|dir| {
        let fields = [downstream_tls(dir.path(), ""), upstream_tls(&authority, SERVER_NAME)].join(", ");
        Sidecar::with_config(|port| listener_config(port, server.address, &fields))
    });
    let query = |sidecar: &Sidecar, binding: &str| {
        let settings = verify_full_settings(&authority, SERVER_NAME);
        let settings = format!("{settings} user=app password=word channel_binding={binding}");
        psql_with(sidecar.address, &settings, "select user")
    };
    for binding in ["require", "prefer", "disable"] {
        ensure!(query(&same, binding)? == "app", "{binding}");
    }
    let error = query(&other, "prefer").unwrap_err();
    ensure!(error.to_string().contains("SCRAM channel binding check failed"), "{error}");
    ensure!(query(&other, "disable")? == "app");
    Ok(())
}
