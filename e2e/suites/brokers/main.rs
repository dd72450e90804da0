//! Tests Kafka, MongoDB and RabbitMQ through the sidecar, as described in docs/guides/databases.md. Uses real
//! servers and clients, including server failures during operation.

mod kafka;
mod mongodb;
mod rabbitmq;

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::Result;
use testkit::{checked_stdout, retry_with_timeout, tool_path_from_script};

/// Timeout for any operation of a broker cluster, generous enough for a busy machine.
const BROKER_TIMEOUT: Duration = Duration::from_secs(120);

fn wait_for<T>(description: &str, condition: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    retry_with_timeout(BROKER_TIMEOUT, description, condition)
}

/// Returns the Python interpreter that has the broker clients installed.
fn broker_python() -> Result<PathBuf> {
    tool_path_from_script("hack/tool", &["python-clients"])
}

fn script_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/brokers").join(name)
}

/// Runs a client script, requires it to succeed, and returns its stdout.
fn run_client(python: &Path, name: &str, arguments: &[&str]) -> Result<String> {
    let timeout_secs = BROKER_TIMEOUT.as_secs().to_string();
    checked_stdout(
        Command::new("timeout").arg(timeout_secs).arg(python).arg(script_path(name)).args(arguments),
    )
}
