//! A Redis fixture: a master and its replicas.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use tempfile::TempDir;
use testkit::{Process, free_port};

use super::{run, wait_for};

/// A running redis-server with persistence disabled.
pub(crate) struct Redis {
    pub(crate) address: SocketAddr,
    arguments: Vec<String>,
    process: Option<Process>,
    directory: TempDir,
}

impl Redis {
    /// Starts a master.
    pub(crate) fn start() -> Result<Self> {
        Self::start_with(&[])
    }

    /// Starts a server with extra arguments, such as `["--requirepass", "secret"]`. A password-protected
    /// server counts as ready once it listens.
    pub(crate) fn start_with(arguments: &[&str]) -> Result<Self> {
        let port = free_port();
        Self::start_at((Ipv4Addr::LOCALHOST, port).into(), arguments)
    }

    /// Like [`start_with`](Self::start_with), on the given local address.
    pub(crate) fn start_at(address: SocketAddr, arguments: &[&str]) -> Result<Self> {
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let mut redis = Self { address, arguments, process: None, directory: tempfile::tempdir()? };
        redis.spawn()?;
        Ok(redis)
    }

    /// Starts a replica and waits until it has synced.
    pub(crate) fn start_replica(&self) -> Result<Self> {
        let port = self.address.port().to_string();
        let replica = Self::start_with(&["--replicaof", &self.address.ip().to_string(), &port])?;
        wait_for("the replica is connected to its master", || {
            let info = redis_cli(replica.address, &["info", "replication"])?;
            Ok(info.contains("master_link_status:up").then_some(()))
        })?;
        Ok(replica)
    }

    /// Starts the server process with an empty dataset.
    pub(crate) fn spawn(&mut self) -> Result<()> {
        let ip = self.address.ip().to_string();
        let port = self.address.port().to_string();
        let log = self.directory.path().join("log");
        let base_args = [
            "--bind",
            &ip,
            "--port",
            &port,
            // Protected mode would reject clients on the namespace's non-loopback addresses.
            "--protected-mode",
            "no",
            "--save",
            "",
            "--appendonly",
            "no",
            "--repl-diskless-sync-delay",
            "0",
        ];
        let process = Process::start("TERM", &log, |command| {
            command
                .arg("redis-server")
                .args(base_args)
                .arg("--dir")
                .arg(self.directory.path())
                .args(&self.arguments)
        })?;
        self.process = Some(process);
        wait_for("redis-server listens", || {
            redis_cli(self.address, &["ping"])
                .map(Some)
                .with_context(|| std::fs::read_to_string(&log).unwrap_or_default())
        })?;
        Ok(())
    }

    /// Stops the server, so that its address refuses connections.
    pub(crate) fn stop(&mut self) {
        self.process = None;
    }

    /// Sends SIGSTOP. New connections are established but get no response.
    pub(crate) fn freeze(&self) -> Result<()> {
        self.process.as_ref().context("Redis is not running")?.signal("STOP")
    }

    /// Resumes a frozen server.
    pub(crate) fn thaw(&self) -> Result<()> {
        self.process.as_ref().context("Redis is not running")?.signal("CONT")
    }
}

/// Runs one command on a new connection and returns the output of redis-cli.
pub(crate) fn redis_cli(address: SocketAddr, command: &[&str]) -> Result<String> {
    let (ip, port): (IpAddr, _) = (address.ip(), address.port().to_string());
    run("redis-cli", &[&["-h", &ip.to_string(), "-p", &port], command].concat())
}
