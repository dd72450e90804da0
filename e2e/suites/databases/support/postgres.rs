//! A PostgreSQL fixture: a primary and its streaming replicas.

use std::{
    fs::{self, Permissions},
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::Command,
};

use anyhow::{Context, Result};
use tempfile::TempDir;
use testkit::{Process, checked_stdout, free_port};

use super::{
    TestCa,
    account::{chown_to_nobody, drop_privileges, unprivileged_tempdir},
    run, wait_for,
};

/// Debian installs the server binaries outside the `PATH`, in one directory per major version.
const BIN_DIR: &str = "/usr/lib/postgresql/15/bin";
/// Large enough for 16 clients and small enough to start quickly. fsync is off because the data is
/// disposable.
const SETTINGS: [&str; 8] = [
    "unix_socket_directories=",
    "fsync=off",
    "shared_buffers=32MB",
    "max_connections=100",
    "wal_level=replica",
    "hot_standby=on",
    "wal_receiver_timeout=5s",
    "logging_collector=off",
];

/// A running server. Loopback clients are trusted unless the pg_hba rules say otherwise. The superuser is
/// `postgres`.
pub(crate) struct Postgres {
    pub(crate) address: SocketAddr,
    process: Option<Process>,
    directory: TempDir,
}

impl Postgres {
    pub(crate) fn start_primary() -> Result<Self> {
        Self::start_with("", None)
    }

    /// Starts a primary with `rules` prepended to its pg_hba.conf, such as
    /// `host all checker all scram-sha-256`. If `tls` is set, enables TLS with a certificate from that CA for
    /// those names.
    pub(crate) fn start_with(rules: &str, tls: Option<(&TestCa, &[&str])>) -> Result<Self> {
        Self::start_at(free_address(), rules, tls)
    }

    /// Like [`start_with`](Self::start_with), on the given local address.
    pub(crate) fn start_at(
        address: SocketAddr,
        rules: &str,
        tls: Option<(&TestCa, &[&str])>,
    ) -> Result<Self> {
        let mut server = Self { address, process: None, directory: unprivileged_tempdir()? };
        let data = server.data_dir();
        run_pg_tool("initdb", |command| {
            command
                .args([
                    "--username=postgres",
                    "--auth=trust",
                    "--no-locale",
                    "--encoding=UTF8",
                    "--no-sync",
                    "--pgdata",
                ])
                .arg(&data)
        })?;
        let hba = data.join("pg_hba.conf");
        let existing = fs::read_to_string(&hba)?;
        fs::write(&hba, format!("{rules}\n{existing}"))?;
        if let Some((authority, names)) = tls {
            authority.issue(&data, names)?;
            for file in ["server.crt", "server.key"].map(|file| data.join(file)) {
                chown_to_nobody(&file)?;
                fs::set_permissions(file, Permissions::from_mode(0o600))?;
            }
            let settings = data.join("postgresql.conf");
            let existing = fs::read_to_string(&settings)?;
            fs::write(settings, existing + "\nssl = on\n")?;
        }
        server.spawn()?;
        Ok(server)
    }

    /// Starts a streaming replica of this server, with the same rules and certificate.
    pub(crate) fn start_replica(&self) -> Result<Self> {
        let mut server = Self { address: free_address(), process: None, directory: unprivileged_tempdir()? };
        let ip = self.address.ip().to_string();
        let port = self.address.port().to_string();
        let data = server.data_dir();
        run_pg_tool("pg_basebackup", |command| {
            command
                .args([
                    "--host",
                    &ip,
                    "--port",
                    &port,
                    "--username=postgres",
                    "--no-password",
                    "--checkpoint=fast",
                ])
                .args(["--no-sync", "--write-recovery-conf", "--wal-method=stream", "--pgdata"])
                .arg(&data)
        })?;
        server.spawn()?;
        wait_for("the replica is streaming", || {
            let status = psql(server.address, "select status from pg_stat_wal_receiver")?;
            Ok((status == "streaming").then_some(()))
        })?;
        Ok(server)
    }

    /// Starts the server process on the existing data directory.
    pub(crate) fn spawn(&mut self) -> Result<()> {
        let log = self.directory.path().join("log");
        let ip = self.address.ip().to_string();
        let port = self.address.port().to_string();
        let data = self.data_dir();
        // SIGQUIT is an immediate shutdown that still releases shared memory, also when the test binary
        // exits.
        let process = Process::start("QUIT", &log, |command| {
            drop_privileges(command)
                .arg(format!("{BIN_DIR}/postgres"))
                .arg("-D")
                .arg(data)
                .args(["-h", &ip, "-p", &port])
                .args(SETTINGS.iter().flat_map(|setting| ["-c", setting]))
        })?;
        self.process = Some(process);
        wait_for("PostgreSQL is ready", || {
            let ready = run("pg_isready", &["-h", &ip, "-p", &port]);
            ready.map(Some).with_context(|| fs::read_to_string(&log).unwrap_or_default())
        })?;
        Ok(())
    }

    /// Stops the server and closes its connections. Its address then refuses connections.
    pub(crate) fn stop(&mut self) {
        self.process = None;
    }

    /// Sends SIGSTOP to the postmaster. New connections are established but get no response.
    pub(crate) fn freeze(&self) -> Result<()> {
        self.process.as_ref().context("PostgreSQL is not running")?.signal("STOP")
    }

    /// Resumes a frozen server.
    pub(crate) fn thaw(&self) -> Result<()> {
        self.process.as_ref().context("PostgreSQL is not running")?.signal("CONT")
    }

    /// Copies `server.crt` and `server.key` into a new temporary directory.
    pub(crate) fn copy_certificate(&self) -> Result<TempDir> {
        let dir = tempfile::tempdir()?;
        for file in ["server.crt", "server.key"] {
            fs::copy(self.data_dir().join(file), dir.path().join(file))?;
        }
        Ok(dir)
    }

    /// Promotes this replica to primary.
    pub(crate) fn promote(&self) -> Result<()> {
        psql(self.address, "select pg_promote(true, 60)").map(drop)
    }

    fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }
}

fn free_address() -> SocketAddr {
    let port = free_port();
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Runs one statement as the superuser on a new connection, and returns psql's unformatted output.
pub(crate) fn psql(address: SocketAddr, statement: &str) -> Result<String> {
    psql_with(address, "", statement)
}

/// Like [`psql`], with connection settings that override the defaults, such as
/// `user=checker sslmode=disable`.
pub(crate) fn psql_with(address: SocketAddr, settings: &str, statement: &str) -> Result<String> {
    let ip = address.ip();
    let port = address.port();
    let conninfo =
        format!("host={ip} port={port} user=postgres dbname=postgres connect_timeout=10 {settings}");
    run("psql", &["-XAtqv", "ON_ERROR_STOP=1", "-d", &conninfo, "-c", statement])
}

/// Runs a PostgreSQL utility to completion under the server's account.
fn run_pg_tool(program: &str, arguments: impl FnOnce(&mut Command) -> &mut Command) -> Result<()> {
    let mut command = Command::new("setpriv");
    drop_privileges(&mut command).args(["timeout", "60", &format!("{BIN_DIR}/{program}")]);
    checked_stdout(arguments(&mut command)).map(drop)
}
