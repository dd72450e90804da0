//! `sidecar l4`, a drop-in replacement for the SideLB TCP and UDP load balancer. Converts the arguments to a
//! configuration (see [`config`]) and runs it like any other configuration.
//!
//! All argument errors are reported before any listener is opened.

mod arguments;
mod config;

#[cfg(test)]
mod tests;

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use anyhow::{Context, ensure};
use sidecar_core::config::source::ConfigDocument;

pub(super) use self::arguments::{EXAMPLES, L4Args};
use self::arguments::{L4Options, merge_env_arguments};
use super::inline_config;
use crate::runtime::{self, status_socket::HEALTHY};

/// Path of the Unix socket that reports whether any backend is healthy. `--health-check-uds` queries it. The
/// path is the same as in the SideLB proxy.
const STATUS_SOCKET: &str = "/run/sidelb.sock";

/// Timeout for each read and write on the status socket.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves until a signal arrives.
pub(super) fn execute(arguments: L4Args) -> anyhow::Result<()> {
    if arguments.health_check_uds {
        return check_status(Path::new(STATUS_SOCKET));
    }
    let document = build_config_document(&arguments)?;
    arguments.log.init();
    runtime::run(runtime::RuntimeOptions {
        status_socket: Some(STATUS_SOCKET.into()),
        ..inline_config::runtime_options(document, arguments.admin_address, arguments.threads)
    })?;
    Ok(())
}

fn build_config_document(arguments: &L4Args) -> anyhow::Result<ConfigDocument> {
    let words = merge_env_arguments(arguments.arguments.clone(), |name| std::env::var(name).ok());
    let config = config::build_config(&L4Options::parse(&words)?, arguments.group_by);
    inline_config::to_validated_document(
        &config,
        arguments.admin_address,
        inline_config::format_cause_and_remedy,
    )
}

/// Queries the running instance through its status socket. Fails unless it has a healthy backend.
fn check_status(path: &Path) -> anyhow::Result<()> {
    let display_path = path.display();
    let mut stream = UnixStream::connect(path).with_context(|| {
        format!("failed to connect to {display_path}; is `sidecar l4` running on this machine?")
    })?;
    stream.set_read_timeout(Some(STATUS_TIMEOUT))?;
    stream.set_write_timeout(Some(STATUS_TIMEOUT))?;
    let mut response = String::new();
    stream
        .write_all(b"Q")
        .and_then(|()| Read::take(&mut stream, 64).read_to_string(&mut response))
        .with_context(|| format!("no response from {display_path}"))?;
    ensure!(response.trim() == HEALTHY, "no healthy backend");
    Ok(())
}
