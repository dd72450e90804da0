//! Command-line parsing and the subcommands. `run` is only parsed here and is wired up elsewhere.

mod analysis;
mod applied_config;
mod arguments;
mod completion;
mod connection;
mod documents;
mod edit;
mod error;
mod explain;
mod finding;
mod health;
mod help;
mod injected_pods;
mod labels;
mod limits;
mod log_level;
mod mesh_check;
mod names;
mod node_agent;
mod offline;
mod opt_in;
mod output;
mod overlap;
mod plugin;
mod pod;
mod pod_proxy;
mod policies;
mod prediction;
mod preflight;
mod probe;
mod proposed;
mod references;
mod running_pods;
mod schema;
mod services;
mod sidecar_state;
mod status;
mod tap;
mod target;
mod templates;
#[cfg(test)]
mod tests;
mod top;
mod traffic;
mod workload;
mod yaml;

pub use arguments::{
    AutoMode, Cli, Command, LogFormat, LogLevel, ManifestArgs, OfflineArgs, RunArgs, StatusArgs,
};
pub use completion::{complete, print_completion_script, print_plugin_completion_script};
pub use connection::{ConnectionArgs, ConnectionError};
pub use documents::DocumentError;
pub use error::ClusterError;
pub use explain::explain_object;
pub use log_level::{LogLevelError, set_log_level};
pub use offline::{OfflineError, explain, inject, uninject};
pub use output::{OutputArgs, OutputFormat};
pub use plugin::{
    CheckArgs, CompletionShell, ExplainArgs, LogArgs, PLUGIN_COMPLETER_NAME, PLUGIN_NAME, PluginCli,
    PluginCommand, TargetArgs, TopArgs,
};
pub use policies::{LocatedFieldError, PolicyError};
pub use preflight::{CheckError, check};
pub use probe::{ProbeError, probe};
pub use status::status;
pub use tap::{TapArgs, TapError, tap};
pub use top::top;
pub use traffic::{EdgesArgs, ScopeArgs, StatArgs, TrafficError, edges, stat};
