//! `kubectl sidecar log`: sets the log level of a running sidecar. It runs `kubectl exec`, so the user needs
//! exec permission on the pod.

use std::{
    io::{self, Write},
    process::{Command, Stdio},
};

use clap::ValueEnum;
use crds::names::{SIDECAR_CONTAINER, volumes::STATE_PATH};
use tokio::task::{JoinError, spawn_blocking};

use super::{
    LogArgs,
    cluster::{
        connection::{self, ConnectionArgs},
        error::ClusterError,
        targets::Target,
    },
};

/// An error setting a sidecar's log level.
#[derive(Debug, thiserror::Error)]
pub enum LogLevelError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("failed to run kubectl: add it to your PATH")]
    Kubectl(#[source] io::Error),
    #[error("a task failed, which is a bug")]
    Join(#[from] JoinError),
    #[error("{0}")]
    ExecFailed(String),
    #[error("failed to write output")]
    Write(#[source] io::Error),
}

/// Sets the log level of a pod's sidecar, using the caller's credentials.
pub async fn set_log_level(
    args: &LogArgs,
    flags: &ConnectionArgs,
    mut out: impl Write,
    notes: impl Write,
) -> Result<(), LogLevelError> {
    let target = Target::parse(&args.target.reference)?;
    let connection = connection::connect(flags).map_err(ClusterError::from)?;
    let pod = target.select_injected_pod(&connection, flags, notes).await?;
    let namespace = &connection.namespace;
    let level = args.level.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
    let mut kubectl = Command::new("kubectl");
    kubectl.args(kubectl_args(flags, namespace, &pod, &level)).stdin(Stdio::null());
    let output = spawn_blocking(move || kubectl.output()).await?.map_err(LogLevelError::Kubectl)?;
    if !output.status.success() {
        return Err(LogLevelError::ExecFailed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    writeln!(
        out,
        "the sidecar of pod {namespace}/{pod} logs at level {level} until its container restarts: \
         kubectl logs {pod} -n {namespace}{} -c {SIDECAR_CONTAINER} -f",
        flags.context_flags()
    )
    .map_err(LogLevelError::Write)
}

/// Returns the arguments of `kubectl exec`. The user's flags come after the default timeout, so they override it.
fn kubectl_args(flags: &ConnectionArgs, namespace: &str, pod: &str, level: &str) -> Vec<String> {
    let kubectl = ["exec", "--request-timeout=10s", "-n", namespace, pod, "-c", SIDECAR_CONTAINER];
    let sidecar = ["--", "/sidecar", "log", "--state-dir", STATE_PATH, "--level", level];
    [&kubectl.map(str::to_owned)[..], &flags.to_kubectl_flags(), &sidecar.map(str::to_owned)].concat()
}
