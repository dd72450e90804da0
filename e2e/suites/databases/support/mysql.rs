//! A MariaDB fixture, for the MySQL protocol, in which the server speaks first.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
};

use anyhow::{Context, Result};
use tempfile::TempDir;
use testkit::{Process, free_port};

use super::{
    account::{drop_privileges, unprivileged_tempdir},
    run, wait_for,
};

/// The server needs no system tables, because it checks no privileges and the tests store nothing.
const SETTINGS: [&str; 4] =
    ["--skip-grant-tables", "--skip-innodb", "--default-storage-engine=MyISAM", "--bind-address=127.0.0.1"];

/// A running server that admits every client.
pub(crate) struct Mysql {
    pub(crate) address: SocketAddr,
    _process: Process,
    _directory: TempDir,
}

impl Mysql {
    pub(crate) fn start() -> Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let directory = unprivileged_tempdir()?;
        let path = directory.path().display();
        let log = directory.path().join("log");
        let process = Process::start("KILL", &log, |command| {
            drop_privileges(command).args(["/usr/sbin/mariadbd", "--no-defaults"]).args(SETTINGS).args([
                format!("--datadir={path}"),
                format!("--socket={path}/socket"),
                format!("--port={}", address.port()),
            ])
        })?;
        wait_for("MariaDB is ready", || {
            mysql(address, "select 1").map(Some).with_context(|| fs::read_to_string(&log).unwrap_or_default())
        })?;
        Ok(Self { address, _process: process, _directory: directory })
    }
}

/// Runs statements on a new connection, and returns the unformatted output.
pub(crate) fn mysql(address: SocketAddr, statements: &str) -> Result<String> {
    let ip = address.ip().to_string();
    let port = address.port().to_string();
    let options =
        ["--no-defaults", "--protocol=tcp", "--connect-timeout=10", "--batch", "--skip-column-names"];
    run("mariadb", &[&options[..], &["-h", &ip, "-P", &port, "-e", statements]].concat())
}
