//! Parses the command line and dispatches to a subcommand. Environment variables supply values for flags that
//! are not set.

mod balance;
mod cache;
mod check;
mod conf;
mod go_flags;
mod help;
mod inline_config;
mod kv;
mod l4;
mod login;
mod node_agent;
mod run;
mod store_client;
mod tap;
mod top;
mod usage;

use std::{
    ffi::{OsStr, OsString},
    io::{self, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::LazyLock,
    time::Duration,
};

use anyhow::Context;
#[cfg(any(test, fuzzing))]
pub(crate) use balance::fuzzing;
use clap::{CommandFactory, Parser, Subcommand, error::ErrorKind};
use clap_complete::Shell;
use crds::names::CONFIG_VERSION;
use sidecar_auth::oauth2_proxy;
use sidecar_core::{flags::duration, telemetry::log};
use sidecar_net::wildcard_address;
use terminal_output::{stderr, stdout};

use self::help::HelpLayout;
use crate::{redirect, runtime};

static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (configuration version {CONFIG_VERSION})", env!("CARGO_PKG_VERSION")));

/// Local load balancer for HTTP, TCP and UDP, with a key-value store and an S3 cache.
#[derive(Debug, Parser)]
#[command(name = SIDECAR_PROGRAM_NAME, version = VERSION.as_str(), arg_required_else_help = true, after_help = IMPLICIT_BALANCE_HELP)]
#[command(drop_in_replacements = &["balance", "l4", "login", "kv"])]
struct SidecarCommand {
    #[command(subcommand)]
    action: SidecarSubcommand,
}

/// The parsed command line and the name under which the program was invoked.
#[derive(Debug)]
pub struct Cli {
    program: &'static str,
    command: SidecarCommand,
}

/// High-performance sidecar load balancer, compatible with MinIO's sidekick. Same as `sidecar balance`
#[derive(Debug, Parser)]
#[command(name = MINIO_SIDEKICK_PROGRAM_NAME, version, disable_version_flag = true, examples = balance::EXAMPLES, args_override_self = true)]
struct MinioSidekickCommand {
    #[command(flatten)]
    balance: balance::BalanceArgs,

    /// Print the version
    #[arg(short, long, action = clap::ArgAction::Version)]
    version: Option<bool>,
}

/// Sidecar load balancer for TCP and UDP, compatible with the SideLB proxy. Same as `sidecar l4`
#[derive(Debug, Parser)]
#[command(name = SIDELB_PROGRAM_NAME, version, examples = l4::EXAMPLES, arg_required_else_help = true)]
struct StandaloneL4Command {
    #[command(flatten)]
    l4: l4::L4Args,
}

/// Login proxy for an application: `sidecar login`, invoked as oauth2-proxy
#[derive(Debug, Parser)]
#[command(name = OAUTH2_PROXY_PROGRAM_NAME, version, examples = oauth2_proxy::EXAMPLES)]
struct Oauth2ProxyCommand {
    #[command(flatten)]
    login: oauth2_proxy::LoginArgs,
}

/// Copy files to and from the key-value store: `sidecar conf`, invoked as conf
#[derive(Debug, Parser)]
#[command(name = CONF_PROGRAM_NAME, version, examples = &conf::EXAMPLES.replace("sidecar conf", "conf"), arg_required_else_help = true)]
struct StandaloneConfCommand {
    #[command(flatten)]
    conf: conf::ConfArgs,
}

/// Program names (`argv[0]`) under which this binary acts as a drop-in replacement for another tool. Each
/// selects one subcommand.
const MINIO_SIDEKICK_PROGRAM_NAME: &str = "sidekick";
const SIDELB_PROGRAM_NAME: &str = "sidelb";
/// The program name that the container image of the SideLB load balancer uses. It is also accepted as the
/// first argument. Under this name, settings are read from environment variables.
const SIDELB_DAEMON_PROGRAM_NAME: &str = "sidelb-daemon";
const OAUTH2_PROXY_PROGRAM_NAME: &str = "oauth2-proxy";
const CONF_PROGRAM_NAME: &str = "conf";
const SIDECAR_PROGRAM_NAME: &str = "sidecar";

#[derive(Debug, Subcommand)]
enum SidecarSubcommand {
    /// Serve a configuration and reload it on changes, until SIGTERM
    #[command(examples = run::EXAMPLES)]
    Run(Box<run::RunArgs>),
    /// Load balance HTTP requests across the given servers (replaces MinIO's sidekick)
    #[command(examples = balance::EXAMPLES, args_override_self = true)]
    Balance(Box<balance::BalanceArgs>),
    /// Load balance TCP connections or UDP datagrams across the given servers (replaces SideLB)
    #[command(examples = l4::EXAMPLES)]
    L4(l4::L4Args),
    /// Require a login in front of an application (replaces oauth2-proxy)
    #[command(version, examples = oauth2_proxy::EXAMPLES)]
    Login(Box<oauth2_proxy::LoginArgs>),
    /// Serve a replicated key-value store over HTTP (replaces k8s-gossipcar)
    #[command(examples = kv::EXAMPLES)]
    Kv(kv::KvArgs),
    /// Inspect, verify, warm or purge the S3 cache
    #[command(examples = cache::EXAMPLES)]
    Cache(cache::CacheCommand),
    /// Upload a file to the key-value store, or keep a file in sync with a key
    #[command(examples = conf::EXAMPLES)]
    Conf(conf::ConfArgs),
    /// Validate a configuration and print all errors
    #[command(examples = CHECK_EXAMPLES)]
    Check {
        /// A file, or a directory with sidecar.vN.yaml files
        #[arg(short = 'f', long, alias = "filename", value_name = "PATH")]
        config: PathBuf,
        /// Also test each cache store by writing, reading, listing and deleting a small object, and check
        /// that no backend name resolves to its own listener
        #[arg(long)]
        online: bool,
        /// Admin address of `sidecar run`, whose port no listener may use [default: all addresses, port
        /// 15470]
        #[arg(long, value_name = "ADDRESS")]
        admin_address: Option<SocketAddr>,
    },
    /// Show live backend status, request rates, failures and latency of a running sidecar
    #[command(examples = top::EXAMPLES)]
    Top(top::TopArgs),
    /// Print a redacted JSON access log line for each HTTP request that a running sidecar completes
    #[command(examples = tap::EXAMPLES)]
    Tap(tap::TapArgs),
    /// Change the log level of a running sidecar until it restarts
    Log {
        /// State directory of the sidecar
        #[arg(long, value_name = "DIR")]
        state_dir: PathBuf,
        /// Log level
        #[arg(long, value_enum, value_name = "LEVEL")]
        level: log::Level,
    },
    /// Used by the pod's preStop hook. Start draining: connections from other pods are closed after their
    /// current response, and new connections are still accepted
    #[command(hide = true)]
    Leave {
        /// State directory of the sidecar
        #[arg(long, value_name = "DIR")]
        state_dir: PathBuf,
    },
    /// Used by the pod's postStart hook. Wait until the sidecar is serving, so that the application starts
    /// after it
    #[command(hide = true)]
    Wait {
        /// State directory of the sidecar
        #[arg(long, value_name = "DIR")]
        state_dir: PathBuf,
        /// Maximum time to wait
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Used by the pod's init container. Install nftables rules in the table `sidecar` that redirect
    /// connections for the given addresses to the sidecar. Requires root and the NET_ADMIN capability
    #[command(hide = true)]
    Redirect(redirect::RedirectArgs),
    /// Used by the chart's DaemonSet. Install the redirect rules of this node's pods that wait for them.
    /// Requires a privileged container in the node's PID and network namespaces
    #[command(hide = true)]
    NodeAgent(node_agent::NodeAgentArgs),
    /// Print completions for a shell
    #[command(alias = "completion")]
    Completions { shell: Shell },
    /// Print the version, and the newest configuration version that this sidecar supports
    Version,
}

const IMPLICIT_BALANCE_HELP: &str =
    "Without a command, the arguments of MinIO's sidekick (flags and site URLs) run `sidecar balance`.";

const CHECK_EXAMPLES: &str = "\
Examples:
  sidecar check --config sidecar.yaml
  sidecar check --config sidecar.yaml --online

Errors are printed as FILE:LINE: FIELD: MESSAGE; REMEDY, and the exit code is 1.";

#[derive(Debug, Clone, Copy, clap::Args)]
struct LogArgs {
    /// Log level
    #[arg(long, value_enum, default_value = "info")]
    log_level: log::Level,

    /// Log format [default: text on a terminal, otherwise json]
    #[arg(long, value_enum)]
    log_format: Option<log::Format>,
}

impl LogArgs {
    fn init(self) {
        log::init(self.log_level, self.log_format);
    }
}

impl Cli {
    /// Parses the process arguments. If help was requested or the usage is wrong, prints the help or a
    /// one-line error and returns the exit code as `Err`.
    pub fn from_process_args() -> Result<Self, ExitCode> {
        // The definitions of all commands take about half a megabyte, which this thread would keep.
        sidecar_base::on_new_thread(|| Self::parse(std::env::args_os().collect()))
    }

    fn parse(mut arguments: Vec<OsString>) -> Result<Self, ExitCode> {
        let program = program_name(arguments.first());
        if program == SIDECAR_PROGRAM_NAME && is_sidekick_command_line(&arguments) {
            arguments.insert(1, "balance".into());
        }
        let invocation = match arguments.get(1).and_then(|action| action.to_str()) {
            Some(action)
                if program == SIDECAR_PROGRAM_NAME
                    && SidecarCommand::command().find_subcommand(action).is_some() =>
            {
                format!("{program} {action}")
            }
            _ => program.to_owned(),
        };
        match SidecarCommand::parse_by_program_name(arguments) {
            Ok(command) => Ok(Self { program, command }),
            Err(error) => Err(ExitCode::from(usage::print_help_or_error(&error, program, &invocation))),
        }
    }

    /// Runs the command and prints any error as a single line. The exit code is 0 for success, 1 for failure
    /// and 2 for a usage error.
    pub fn execute(self) -> ExitCode {
        self.command.execute().unwrap_or_else(|error| {
            if is_broken_pipe(&error) {
                return ExitCode::SUCCESS;
            }
            // If stderr is closed, there is nowhere left to report the error.
            let _ = writeln!(stderr(), "{}: {}", self.program, format_error_chain(&error));
            match error.downcast_ref::<store_client::StoreClientError>() {
                Some(error) => error.exit_code(),
                None => error.downcast_ref().map_or(ExitCode::FAILURE, conf::ConfError::exit_code),
            }
        })
    }
}

/// Returns `true` if the arguments have no subcommand but include a site's URL, like those of MinIO's
/// sidekick. A container written for sidekick then works with only its image replaced.
fn is_sidekick_command_line(arguments: &[OsString]) -> bool {
    let is_url = |argument: &OsString| argument.to_string_lossy().contains("://");
    let [_program, first, rest @ ..] = arguments else { return false };
    is_url(first) || first.as_encoded_bytes().starts_with(b"-") && rest.iter().any(is_url)
}

/// Returns `true` if the error only means that the reader closed stdout, as `head` does.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<io::Error>() {
        Some(error) => error.kind() == io::ErrorKind::BrokenPipe,
        None => error.downcast_ref().is_some_and(conf::ConfError::is_broken_pipe),
    }
}

/// Formats an error and its causes as one line, skipping causes that the message already includes.
fn format_error_chain(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |line, cause| match line.contains(&cause) {
        _ if line.is_empty() => cause,
        true => line,
        false => format!("{line}: {cause}"),
    })
}

/// Returns the default admin address of `sidecar run`. It accepts both IPv4 and IPv6, so that the kubelet,
/// Prometheus and the operator can reach it in any pod.
fn default_admin_address() -> SocketAddr {
    SocketAddr::new(wildcard_address(), crds::names::ADMIN_PORT)
}

impl SidecarCommand {
    /// Parses `arguments`, using the program name in the first one to select the syntax.
    fn parse_by_program_name(arguments: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let get_env = |name: &OsStr| std::env::var_os(name);
        let mut arguments: Vec<OsString> = arguments.into_iter().collect();
        let mut program = program_name(arguments.first());
        if [SIDECAR_PROGRAM_NAME, SIDELB_PROGRAM_NAME].contains(&program)
            && arguments.get(1).is_some_and(|first| first == SIDELB_DAEMON_PROGRAM_NAME)
        {
            arguments.remove(1);
            program = SIDELB_PROGRAM_NAME;
        }
        let balance_flags =
            |flags| go_flags::to_clap_syntax(flags, &MinioSidekickCommand::command(), get_env);
        let login_flags = |flags| oauth2_proxy::merge_settings(flags, &Oauth2ProxyCommand::command());
        let action = match program {
            SIDELB_PROGRAM_NAME => SidecarSubcommand::L4(StandaloneL4Command::try_parse_from(arguments)?.l4),
            CONF_PROGRAM_NAME => {
                SidecarSubcommand::Conf(StandaloneConfCommand::try_parse_from(arguments)?.conf)
            }
            MINIO_SIDEKICK_PROGRAM_NAME => {
                let flags = balance_flags(arguments.split_off(1));
                let command: MinioSidekickCommand = parse_without_env(vec![program.into()], flags)?;
                SidecarSubcommand::Balance(Box::new(command.balance))
            }
            OAUTH2_PROXY_PROGRAM_NAME => {
                let flags = login_flags(arguments.split_off(1))?;
                let command: Oauth2ProxyCommand = parse_without_env(vec![program.into()], flags)?;
                SidecarSubcommand::Login(Box::new(command.login))
            }
            _ => {
                let flags = match arguments.get(1).and_then(|action| action.to_str()) {
                    Some("login") => login_flags(arguments.split_off(2))?,
                    Some("balance") => balance_flags(arguments.split_off(2)),
                    _ => return Self::try_parse_from(arguments),
                };
                return parse_without_env(arguments, flags);
            }
        };
        Ok(Self { action })
    }

    fn execute(self) -> anyhow::Result<ExitCode> {
        match self.action {
            SidecarSubcommand::Run(run) => run.execute()?,
            SidecarSubcommand::Balance(arguments) => balance::execute(*arguments)?,
            SidecarSubcommand::L4(arguments) => l4::execute(arguments)?,
            SidecarSubcommand::Login(arguments) => login::execute(*arguments)?,
            SidecarSubcommand::Kv(kv) => return kv.execute(),
            SidecarSubcommand::Cache(cache) => return cache.execute(),
            SidecarSubcommand::Conf(conf) => conf.execute()?,
            SidecarSubcommand::Check { config, online, admin_address } => {
                return check::check(&config, admin_address, online, &mut stdout(), &mut stderr())
                    .context("failed to print the result");
            }
            SidecarSubcommand::Top(top) => top.execute()?,
            SidecarSubcommand::Tap(tap) => tap.execute()?,
            SidecarSubcommand::Log { state_dir, level } => runtime::hooks::set_log_level(&state_dir, level)?,
            SidecarSubcommand::Leave { state_dir } => runtime::hooks::notify_pod_terminating(&state_dir)?,
            SidecarSubcommand::Wait { state_dir, timeout } => {
                runtime::hooks::wait_until_ready(&state_dir, timeout)?
            }
            SidecarSubcommand::Redirect(rules) => rules.execute()?,
            SidecarSubcommand::NodeAgent(agent) => agent.execute()?,
            SidecarSubcommand::Version => writeln!(stdout(), "{SIDECAR_PROGRAM_NAME} {}", *VERSION)?,
            SidecarSubcommand::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Self::command(), SIDECAR_PROGRAM_NAME, &mut script);
                stdout().write_all(&script).context("failed to print the completions")?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Parses `name` and `flags` without reading environment variables, because the caller has already merged them
/// in. clap's own lookup would treat an empty variable as a value.
fn parse_without_env<C: Parser>(name: Vec<OsString>, flags: Vec<OsString>) -> Result<C, clap::Error> {
    let arguments = [name, flags].concat();
    let disable_env = |command: clap::Command| {
        command.mut_args(|arg| if arg.get_env().is_some() { arg.env("") } else { arg })
    };
    let mut command = disable_env(C::command());
    for name in ["balance", "login"] {
        if command.find_subcommand(name).is_some() {
            command = command.mut_subcommand(name, disable_env);
        }
    }
    match command.try_get_matches_from(&arguments).and_then(|matches| C::from_arg_matches(&matches)) {
        // Parse again with the environment enabled, so that the help lists the variables.
        Err(error) if error.kind() == ErrorKind::DisplayHelp => C::try_parse_from(arguments),
        result => result,
    }
}

/// Returns the name under which the program was invoked, which may be that of a symlink.
fn program_name(program: Option<&OsString>) -> &'static str {
    let name = program.and_then(|program| Path::new(program).file_name());
    if name == Some(OsStr::new(SIDELB_DAEMON_PROGRAM_NAME)) {
        return SIDELB_PROGRAM_NAME;
    }
    [MINIO_SIDEKICK_PROGRAM_NAME, SIDELB_PROGRAM_NAME, OAUTH2_PROXY_PROGRAM_NAME, CONF_PROGRAM_NAME]
        .into_iter()
        .find(|alias| name == Some(OsStr::new(alias)))
        .unwrap_or(SIDECAR_PROGRAM_NAME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        SidecarCommand::command().debug_assert();
    }

    #[test]
    fn default_admin_address_is_dual_stack() {
        assert_eq!(default_admin_address().to_string(), "[::]:15470", "this test needs a machine with IPv6");
    }

    #[test]
    fn accepts_spellings_of_kubectl_plugin() {
        for line in ["check -f a", "check --filename a", "completion bash", "kv get a", "kv put a", "kv list"]
        {
            let command = SidecarCommand::try_parse_from(["sidecar"].into_iter().chain(line.split(' ')));
            assert!(command.is_ok(), "{line}: {command:?}");
        }
    }

    #[test]
    fn accepts_sidelb_daemon_alias() {
        for line in [
            "sidelb-daemon [::1]:53 a=b",
            "sidelb sidelb-daemon [::1]:53 a=b",
            "/sidecar sidelb-daemon [::1]:53 a=b",
        ] {
            let command = SidecarCommand::parse_by_program_name(line.split(' ').map(Into::into));
            assert!(
                matches!(command, Ok(SidecarCommand { action: SidecarSubcommand::L4(_) })),
                "{line}: {command:?}"
            );
        }
    }

    #[test]
    fn error_chain_omits_repeated_cause() {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let with_cause = anyhow::Error::new(runtime::hooks::HookError::Unreachable {
            path: "a".into(),
            source: refused(),
        });
        assert_eq!(
            format_error_chain(&with_cause).matches(&refused().to_string()).count(),
            1,
            "{with_cause:#}"
        );
        let without_cause = anyhow::Error::new(refused()).context("failed to print the result");
        assert_eq!(format_error_chain(&without_cause), format!("failed to print the result: {}", refused()));
    }

    #[test]
    fn parses_injected_pod_commands() {
        let hook = ["sidecar", "leave", "--state-dir", crds::names::volumes::STATE_PATH];
        let command = SidecarCommand::try_parse_from(hook).unwrap();
        assert!(matches!(command.action, SidecarSubcommand::Leave { .. }));
        let hook = ["sidecar", "wait", "--state-dir", crds::names::volumes::STATE_PATH];
        let command = SidecarCommand::try_parse_from(hook).unwrap();
        assert!(matches!(command.action, SidecarSubcommand::Wait { .. }));
        let container = ["sidecar", "redirect", "--except-group", "15470", "10.96.0.10:80=127.80.0.1:15480"];
        let command = SidecarCommand::try_parse_from(container).unwrap();
        assert!(matches!(command.action, SidecarSubcommand::Redirect(_)));
    }
}
