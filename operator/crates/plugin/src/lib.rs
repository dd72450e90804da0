//! The kubectl plugin, and the other commands that run outside the cluster. The `operator` binary's command
//! line is also defined here, but `run` is implemented in the `operator` crate.

mod addresses;
mod arguments;
mod cache;
mod check;
mod cluster;
mod completion;
mod dashboard;
mod explain;
mod finding;
mod help;
mod kv;
mod log_level;
mod manifests;
mod offline;
mod output;
mod plugin;
mod prediction;
mod probe;
mod problems;
mod status;
mod suggest;
mod tap;
#[cfg(test)]
mod tests;
mod top;
mod traffic;

pub use arguments::{
    AutoMode, Cli, Command, LogFormat, LogLevel, ManifestArgs, OfflineArgs, RunArgs, StatusArgs,
};
pub use cache::{CacheArgs, cache};
pub use check::{CheckError, check};
pub use cluster::connection::{ConnectionArgs, ConnectionError};
pub use cluster::error::ClusterError;
pub use completion::{complete, print_completion_script, print_plugin_completion_script};
pub use dashboard::{DashboardArgs, dashboard};
pub use explain::explain_object;
pub use kv::{KvArgs, KvError, KvSession};
pub use log_level::{LogLevelError, set_log_level};
pub use manifests::documents::DocumentError;
pub use manifests::policies::{LocatedFieldError, PolicyError};
pub use offline::{OfflineError, explain, inject, uninject};
pub use output::{OutputArgs, OutputFormat, exit_with_usage};
pub use plugin::{
    AllowedEffect, CheckArgs, CompletionShell, ExplainArgs, LogArgs, PLUGIN_COMPLETER_NAME, PLUGIN_NAME,
    PluginCli, PluginCommand, TargetArgs, TopArgs,
};
pub use probe::{ProbeError, probe};
pub use status::status;
pub use suggest::{SuggestArgs, suggest};
pub use tap::{TapArgs, TapError, tap};
pub use top::top;
pub use traffic::{EdgesArgs, ScopeArgs, StatArgs, TrafficError, edges, stat};
