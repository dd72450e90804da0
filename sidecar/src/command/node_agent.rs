//! `sidecar node-agent`: runs the node agent until SIGTERM.

use anyhow::Context;
use clap::Args;
use tokio::{
    runtime,
    signal::unix::{SignalKind, signal},
};

use super::LogArgs;
use crate::redirect::agent;

#[derive(Debug, Args)]
pub(super) struct NodeAgentArgs {
    /// Name of this node
    #[arg(long, value_name = "NAME", env = "NODE_NAME", hide_env_values = true)]
    node: String,

    #[command(flatten)]
    log: LogArgs,
}

impl NodeAgentArgs {
    pub(super) fn execute(self) -> anyhow::Result<()> {
        self.log.init();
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
