//! Command-line arguments of `kubectl sidecar`.

use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use crds::units::{Duration, ValueError};
use top_view::DisplayArgs;

use super::{
    CacheArgs, DashboardArgs, EdgesArgs, KvArgs, LogLevel, ManifestArgs, OfflineArgs, StatArgs, StatusArgs,
    SuggestArgs, TapArgs,
    arguments::{AutoMode, OFFLINE_SIDECAR_IMAGE},
    cluster::connection::ConnectionArgs,
    help::WithExamples,
    output::{OutputArgs, exit_with_usage},
};

/// Executable name under which the program acts as a kubectl plugin.
pub const PLUGIN_NAME: &str = "kubectl-sidecar";
/// Executable name that kubectl runs to complete the plugin's arguments.
pub const PLUGIN_COMPLETER_NAME: &str = "kubectl_complete-sidecar";

/// The connection flags that the help of a subcommand lists. The top-level help lists all of them.
const COMMON_CONNECTION_FLAGS: [&str; 3] = ["namespace", "context", "kubeconfig"];
const OFFLINE_SUBCOMMANDS: [&str; 4] = ["inject", "uninject", "completion", "version"];

/// The kubectl plugin, which is this binary invoked as `kubectl-sidecar`.
#[derive(Parser)]
#[command(
    name = PLUGIN_NAME,
    bin_name = "kubectl sidecar",
    version,
    about = "Inspect and check the sidecar operator and its sidecars",
    max_term_width = 110,
    propagate_version = true,
    args_override_self = true,
    examples = &[
        ("Check the installation and all policies", "kubectl sidecar check"),
        ("List the sidecars in another cluster", "kubectl sidecar status -A --context production"),
        ("Find out why a workload has no sidecar", "kubectl sidecar explain deploy/web -n shop"),
    ],
)]
pub struct PluginCli {
    #[command(subcommand)]
    pub command: PluginCommand,

    #[command(flatten)]
    pub connection: ConnectionArgs,
}

impl PluginCli {
    /// Parses the arguments of the process, and exits on an error or after printing help.
    pub fn from_env() -> Self {
        Self::command_with_short_help()
            .try_get_matches()
            .and_then(|matches| Self::from_arg_matches(&matches))
            .unwrap_or_else(|error| exit_with_usage(&error))
    }

    /// Returns the command with the less common connection flags hidden from the help of its subcommands.
    fn command_with_short_help() -> clap::Command {
        let mut command = Self::command();
        // Building copies the global flags to the subcommands.
        command.build();
        command.mut_subcommands(Self::shorten_help)
    }

    fn shorten_help(subcommand: clap::Command) -> clap::Command {
        let is_online = !OFFLINE_SUBCOMMANDS.contains(&subcommand.get_name());
        let subcommand = subcommand.mut_subcommands(Self::shorten_help).mut_args(|arg| {
            let is_common = is_online && COMMON_CONNECTION_FLAGS.contains(&arg.get_id().as_str());
            if arg.is_global_set() && !is_common { arg.hide(true) } else { arg }
        });
        match is_online {
            true => subcommand.after_help("The top-level help lists more connection options."),
            false => subcommand,
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum PluginCommand {
    /// Open a web page with the service graph, problems, backends, caches and live requests
    #[command(examples = &[
        ("Open the dashboard for a namespace", "kubectl sidecar dashboard -n shop"),
        ("Serve it on a remote machine, for an SSH tunnel", "kubectl sidecar dashboard --no-browser --port 8084"),
    ])]
    Dashboard(DashboardArgs),
    /// Explain why a pod or workload does or does not have a sidecar, and what a new pod would get
    #[command(examples = &[
        ("Explain a pod and show the state of its sidecar", "kubectl sidecar explain web-0"),
        ("Explain a Deployment and its pods", "kubectl sidecar explain deploy/web -n shop"),
        ("Explain manifests without a cluster", "kubectl sidecar explain -f app.yaml --policy policy.yaml"),
    ])]
    Explain(ExplainArgs),
    /// List running sidecars, with any outdated configuration and any listener without a healthy backend
    #[command(examples = &[
        ("List the sidecars in all namespaces", "kubectl sidecar status -A"),
        ("List the sidecars of a Deployment", "kubectl sidecar status deploy/web"),
        ("Print the sidecars of the policy storage as JSON", "kubectl sidecar status storage -o json"),
    ])]
    Status(StatusArgs),
    /// Show live requests, failures and latency for each listener and backend of a pod's sidecar
    #[command(examples = &[
        ("Watch one pod of a Deployment", "kubectl sidecar top deploy/web"),
        ("Print a single report as JSON", "kubectl sidecar top web-0 --once -o json"),
    ])]
    Top(TopArgs),
    /// Show the success rate, request rate and latency of the mesh's Services, workloads or paths
    #[command(examples = &[
        ("Show the Services of a namespace", "kubectl sidecar stat -n shop"),
        ("Show the Services that a Deployment serves or calls", "kubectl sidecar stat deploy/web"),
        ("Measure each Deployment for the next ten seconds", "kubectl sidecar stat deploy --window 10s"),
        ("Find the paths that are slow or failing", "kubectl sidecar stat deploy/web --by path"),
    ])]
    Stat(StatArgs),
    /// Show who calls whom in the mesh, whether with mutual TLS, and which calls would fail in Strict mode
    #[command(examples = &[
        ("Show the callers of a Service", "kubectl sidecar edges svc/cart -n shop"),
        ("Write the allow rules for the traffic seen", "kubectl sidecar edges -n shop -o allow > allow.yaml"),
    ])]
    Edges(EdgesArgs),
    /// Stream the HTTP and gRPC requests of a pod or of a workload's pods, with secrets redacted
    #[command(examples = &[
        ("Watch a Deployment's failing calls to a Service", "kubectl sidecar tap deploy/web --to cart --errors"),
        ("Print a pod's requests for a path as JSON", "kubectl sidecar tap web-0 --path /api -o json"),
    ])]
    Tap(TapArgs),
    /// Read, write, export or import the data of a pod's key-value store
    #[command(examples = &[
        ("Set a flag in all pods of a Deployment", "kubectl sidecar kv put deploy/web flags/checkout on"),
        ("Save all keys", "kubectl sidecar kv export deploy/web > backup.jsonl"),
        ("Restore them", "kubectl sidecar kv import deploy/web backup.jsonl"),
    ])]
    Kv(KvArgs),
    /// Inspect, fill or empty the S3 cache of a whole group
    #[command(examples = &[
        ("Show how full each member is", "kubectl sidecar cache status s3-cache -n analytics"),
        ("Load a table with a reader's AWS role", "kubectl sidecar cache warm s3-cache lake/sales/ --through deploy/trino"),
        ("Delete all cached data", "kubectl sidecar cache purge s3-cache"),
    ])]
    Cache(CacheArgs),
    /// Set the log level of a running pod's sidecar
    #[command(examples = &[("Turn on debug logging", "kubectl sidecar log web-0 --level debug")])]
    Log(LogArgs),
    /// Check the cluster, the operator, policies and backends; exit with status 1 on any error
    #[command(examples = &[
        ("Check a single namespace", "kubectl sidecar check -n shop"),
        ("Check manifests before applying them", "kubectl sidecar check -f manifests/"),
        ("Compare two releases, even without a cluster", "kubectl sidecar check -f new.yaml --previous old.yaml"),
        ("Print NetworkPolicies for a mesh, to review and apply", "kubectl sidecar check --network-policy -n shop"),
    ])]
    Check(CheckArgs),
    /// Print a first policy for a workload, from the addresses in its variables and arguments
    #[command(examples = &[
        ("Write a policy for a running Deployment", "kubectl sidecar suggest deploy/web -n shop > policy.yaml"),
        ("Write one for each workload in a directory", "kubectl sidecar suggest -f manifests/"),
        ("Read a chart", "helm template shop ./chart | kubectl sidecar suggest -f -"),
    ])]
    Suggest(SuggestArgs),
    /// Inject the sidecar into manifests as the webhook would, and print them
    #[command(examples = &[
        ("Preview the injection without a cluster", "kubectl sidecar inject -f app.yaml --policy policy.yaml"),
    ])]
    Inject(OfflineArgs),
    /// Remove the sidecar that `inject` added to manifests, and print them
    #[command(examples = &[("Restore the original manifests", "kubectl sidecar uninject -f injected.yaml")])]
    Uninject(ManifestArgs),
    /// Print a shell completion script
    #[command(alias = "completions", examples = &[
        (
            "Add the plugin to kubectl's completion, using a directory on your PATH",
            "kubectl sidecar completion kubectl > ~/.local/bin/kubectl_complete-sidecar\n  \
             chmod +x ~/.local/bin/kubectl_complete-sidecar",
        ),
        ("Complete the kubectl-sidecar command itself in bash", "source <(kubectl sidecar completion bash)"),
    ])]
    Completion {
        /// Shell to print the script for, or kubectl for the helper that kubectl's own completion runs
        shell: CompletionShell,
    },
    /// Print the version of this program
    Version,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum CompletionShell {
    Kubectl,
    Bash,
    Zsh,
    Fish,
    Powershell,
}

/// The argument that selects a pod.
#[derive(Debug, Clone, Args)]
pub struct TargetArgs {
    /// Name of a pod, or a workload or Service such as deploy/web
    #[arg(value_name = "POD|TYPE/NAME")]
    pub reference: String,
}

/// Arguments of `kubectl sidecar explain`.
#[derive(Debug, Clone, Args)]
pub struct ExplainArgs {
    /// Name of a pod, or a workload or Service such as deploy/web
    #[arg(value_name = "POD|TYPE/NAME", required_unless_present = "files", conflicts_with_all = ["files", "policies"])]
    pub reference: Option<String>,

    /// Explain the pods in these manifests or directories instead, without a cluster; use - for standard input
    #[arg(short, long = "filename", value_name = "FILE", num_args = 1..)]
    pub files: Vec<PathBuf>,

    /// Files with the policies to apply to the manifests; defaults to the policies in the manifests
    #[arg(long = "policy", value_name = "FILE", num_args = 1..)]
    pub policies: Vec<PathBuf>,

    /// Assume that the node agent is installed
    #[arg(long, conflicts_with = "reference")]
    pub node_agent: bool,

    #[command(flatten)]
    pub output: OutputArgs,
}

impl ExplainArgs {
    /// Returns the equivalent arguments of `operator explain`.
    pub fn to_offline(&self, connection: &ConnectionArgs) -> OfflineArgs {
        OfflineArgs {
            manifests: ManifestArgs { files: self.files.clone() },
            policies: self.policies.clone(),
            namespace: connection.namespace().unwrap_or("default").to_owned(),
            sidecar_image: OFFLINE_SIDECAR_IMAGE.to_owned(),
            mode: AutoMode::default(),
            node_agent: self.node_agent,
        }
    }
}

/// Arguments of `kubectl sidecar log`.
#[derive(Debug, Clone, Args)]
pub struct LogArgs {
    #[command(flatten)]
    pub target: TargetArgs,

    /// Log level to use until the container restarts
    #[arg(long, value_enum, value_name = "LEVEL")]
    pub level: LogLevel,
}

/// Arguments of `kubectl sidecar top`.
#[derive(Debug, Clone, Args)]
pub struct TopArgs {
    #[command(flatten)]
    pub target: TargetArgs,

    /// Refresh interval, which is also the window for rates
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_interval)]
    pub interval: Duration,

    #[command(flatten)]
    pub show: DisplayArgs,
}

/// Arguments of `kubectl sidecar check`.
#[derive(Debug, Clone, Args)]
pub struct CheckArgs {
    /// Predict what these manifests would do to each workload instead, without applying them
    #[arg(short, long = "filename", value_name = "FILE", num_args = 1..)]
    pub files: Vec<PathBuf>,

    /// Manifests of the previous release, to compare with; policies that only they contain count as deleted
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "files", conflicts_with = "network_policy")]
    pub previous: Vec<PathBuf>,

    /// Report these predicted effects as warnings instead of errors, because they are intended
    #[arg(long, value_name = "EFFECT", value_delimiter = ',', requires = "files")]
    pub allow: Vec<AllowedEffect>,

    /// Assume that the node agent is installed, as when there is no cluster to ask
    #[arg(long, requires = "files")]
    pub node_agent: bool,

    /// Check policies and pods in all namespaces; this is the default without --namespace
    #[arg(short = 'A', long, conflicts_with = "files")]
    pub all_namespaces: bool,

    /// Instead of checking, print NetworkPolicies that close the plaintext ports of the namespace's mesh
    #[arg(long, conflicts_with = "all_namespaces")]
    pub network_policy: bool,

    #[command(flatten)]
    pub output: OutputArgs,
}

/// A predicted effect that fails `check --filename` unless it is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AllowedEffect {
    Rejection,
    Outage,
    DataLoss,
    NoEffect,
}

/// Parses the refresh interval. It has a lower bound because each refresh is a request to the API server.
fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval: Duration = text.parse().map_err(|error: ValueError| error.to_string())?;
    if (Duration::from_secs(1)..=Duration::from_secs(3600)).contains(&interval) {
        Ok(interval)
    } else {
        Err(format!("{text:?} is not between 1s and 1h"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_definition_is_valid() {
        PluginCli::command().debug_assert();
    }

    fn parse(line: &str) -> PluginCli {
        let words = [PLUGIN_NAME].into_iter().chain(line.split(' '));
        let matches = PluginCli::command_with_short_help().try_get_matches_from(words).unwrap();
        PluginCli::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn accepts_connection_flags_in_any_position() {
        for line in [
            "-n shop --context live top web",
            "top --namespace=shop web --context=live",
            "--context live top web -nshop",
            "-n other --context test top -n old -n shop web --context live",
        ] {
            let connection = parse(line).connection;
            assert_eq!(connection.namespace(), Some("shop"), "{line}");
            assert_eq!(connection.to_kubectl_flags(), ["--context=live"], "{line}");
        }
    }

    #[test]
    fn inject_uses_namespace_before_subcommand() {
        let PluginCommand::Inject(args) = parse("-n shop inject -f app.yaml").command else { panic!() };
        assert_eq!(args.namespace, "shop");
    }

    #[test]
    fn explain_takes_either_object_or_files() {
        let cli = parse("explain -f app.yaml --policy policy.yaml -n shop");
        let PluginCommand::Explain(args) = cli.command else { panic!() };
        let offline = args.to_offline(&cli.connection);
        assert_eq!(
            (offline.manifests.files.len(), offline.policies.len(), &*offline.namespace),
            (1, 1, "shop")
        );
        assert_eq!(parse("explain web").connection.namespace(), None);
        for line in ["explain", "explain web -f app.yaml", "explain web --policy policy.yaml"] {
            assert!(
                PluginCli::try_parse_from([PLUGIN_NAME].into_iter().chain(line.split(' '))).is_err(),
                "{line}"
            );
        }
    }

    #[test]
    fn interval_rejects_out_of_range_values() {
        assert_eq!(parse_interval("1s"), Ok(Duration::from_secs(1)));
        for text in ["100ms", "2h", "soon"] {
            assert!(parse_interval(text).is_err(), "{text}");
        }
    }
}
