//! `sidecar node-agent`: runs the node agent until SIGTERM.

use anyhow::Context;
use clap::Args;
use sidecar_core::telemetry::log;
use tokio::{
    runtime,
    signal::unix::{SignalKind, signal},
};

use crate::redirect::agent;

#[derive(Debug, Args)]
pub(super) struct NodeAgentArgs {
    /// Name of this node
    #[arg(long, value_name = "NAME", env = "NODE_NAME", hide_env_values = true)]
    node: String,

    /// Log level
    #[arg(long, value_enum, default_value = "info")]
    log_level: log::Level,

    /// Log format [default: text on a terminal, otherwise json]
    #[arg(long, value_enum)]
    log_format: Option<log::Format>,
}

impl NodeAgentArgs {
    pub(super) fn execute(self) -> anyhow::Result<()> {
        log::init(self.log_level, self.log_format);
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        runtime.context("failed to start the runtime")?.block_on(async {
            let mut terminate = signal(SignalKind::terminate()).context("failed to handle SIGTERM")?;
            tokio::select! {
                result = agent::serve(self.node) => Ok(result?),
                _ = terminate.recv() => Ok(()),
            }
        })
    }
}
