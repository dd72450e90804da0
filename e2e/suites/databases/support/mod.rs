//! Server fixtures, including DNS, and wrappers for their command-line clients.

mod account;
mod dns;
mod mysql;
mod postgres;
mod redis;
mod tls;

use std::{net::SocketAddr, time::Duration};

use anyhow::Result;
pub(crate) use dns::{HyperResolver, add_loopback_addresses, dig, reexec_in_netns};
pub(crate) use mysql::{Mysql, mysql};
pub(crate) use postgres::{Postgres, psql, psql_with};
pub(crate) use redis::{Redis, redis_cli};
pub(crate) use testkit::run;
pub(crate) use tls::TestCa;

/// Timeout for any server operation, generous enough for a busy machine.
const SERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until `condition` returns a value. Errors are retried, and the last one is returned on timeout.
pub(crate) fn wait_for<T>(description: &str, condition: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    testkit::retry_with_timeout(SERVER_TIMEOUT, description, condition)
}

/// Formats the addresses as one entry of a listener's `backends`.
pub(crate) fn static_backends(servers: &[SocketAddr]) -> String {
    let quoted: Vec<String> = servers.iter().map(|address| format!("\"{address}\"")).collect();
    format!("{{addresses: [{}]}}", quoted.join(", "))
}
