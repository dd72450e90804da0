//! `sidecar kv`, which runs a key-value store configured by flags, and the subcommands that work with a
//! running store.

mod arguments;
mod redis_import;
mod status;
mod transfer;

use std::{num::NonZeroUsize, process::ExitCode};

use clap::{Args, Subcommand};
use sidecar_core::config::Problem;

use self::{
    arguments::KvServeArgs,
    status::KvStatusArgs,
    transfer::{ExportArgs, ImportArgs},
};
use super::{
    conf::{ConfAction, ConfArgs},
    inline_config,
};
use crate::runtime;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct KvArgs {
    #[command(subcommand)]
    subcommand: Option<KvSubcommand>,

    #[command(flatten)]
    arguments: Box<KvServeArgs>,
}

#[derive(Debug, Subcommand)]
enum KvSubcommand {
    /// Show the status of a running store: its size, its peers and whether they are in sync
    Status(KvStatusArgs),
    /// Print the keys of a running store with their values and TTLs, as JSON lines
    Export(ExportArgs),
    /// Write the keys of an exported file or of a Redis server to a running store, and keep its other keys
    Import(ImportArgs),
    #[command(flatten)]
    Conf(ConfAction),
}

pub(super) const EXAMPLES: &str = "Examples:
  sidecar kv
  sidecar kv --port 8080 --snapshot /var/lib/sidecar-kv
  sidecar kv --service-dns-name peers.shop.svc --shared-key /etc/kv/key
  sidecar kv --peer 10.0.0.1 --peer 10.0.0.2 \\
    --certificate kv.pem --key kv.key --ca ca.pem
  sidecar kv status
  sidecar kv get greeting
  sidecar kv export > backup.jsonl
  sidecar kv import backup.jsonl
  sidecar kv import redis://10.0.0.9:6379

  curl -X PUT --data-binary hello 'http://127.0.0.1:7070/map?k=greeting'
  curl 'http://127.0.0.1:7070/map?k=greeting'

k8s-gossipcar's environment variables CLIENT_PORT, PEER_PORT and SERVICE_DNS_NAME apply if the flag is not set.";

impl KvArgs {
    pub(super) fn execute(self) -> anyhow::Result<ExitCode> {
        match self.subcommand {
            Some(KvSubcommand::Status(status)) => status.execute(),
            Some(KvSubcommand::Export(export)) => export.execute(),
            Some(KvSubcommand::Import(import)) => import.execute(),
            Some(KvSubcommand::Conf(action)) => {
                Ok(ConfArgs { action }.execute().map(|()| ExitCode::SUCCESS)?)
            }
            None => run_store(*self.arguments),
        }
    }
}

/// Serves until a signal arrives.
fn run_store(arguments: KvServeArgs) -> anyhow::Result<ExitCode> {
    arguments.log.init();
    let config = arguments.build_config(|name| std::env::var(name).ok())?;
    let document = inline_config::to_validated_document(
        &config,
        arguments.admin_address,
        describe_problem_with_flag_name,
    )?;
    // One worker thread is enough, because the store runs on its own thread and nothing else is served.
    runtime::run(inline_config::runtime_options(document, arguments.admin_address, Some(NonZeroUsize::MIN)))?;
    Ok(ExitCode::SUCCESS)
}

/// Formats a configuration problem and prefixes it with the flag that caused it. The message alone may not
/// show which flag is meant.
fn describe_problem_with_flag_name(problem: &Problem) -> String {
    let flag = match problem.path.rsplit('.').next() {
        Some("sharedKeyFile") => "--shared-key: ",
        Some("certificateFile") => "--certificate: ",
        Some("keyFile") => "--key: ",
        Some("caFile") => "--ca: ",
        _ => "",
    };
    format!("{flag}{}", inline_config::format_cause_and_remedy(problem))
}
