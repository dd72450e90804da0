//! Parses the command line and runs the selected subcommand.

use std::{
    env,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{CommandFactory, Parser};
use crds::units::redact_url;
use operator::telemetry;
use operator_diagnosis::errors::format_error;
use operator_plugin::{
    self as plugin, Cli, Command, PLUGIN_COMPLETER_NAME, PLUGIN_NAME, PluginCli, PluginCommand,
};
use terminal_output::{data_stdout, stderr, stdout};
use tokio::runtime::Builder;

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// First argument with which a completion script requests candidates. The name is Cobra's convention.
const COMPLETE_REQUEST: &str = "__complete";

fn main() -> ExitCode {
    let name = env::args_os().next().map(PathBuf::from);
    let name = name.as_deref().and_then(Path::file_stem).and_then(|name| name.to_str());
    let is_completion_request = env::args_os().nth(1).is_some_and(|first| first == COMPLETE_REQUEST);
    let outcome = match name {
        Some(PLUGIN_COMPLETER_NAME) => run_completer(1),
        Some(PLUGIN_NAME) if is_completion_request => run_completer(2),
        Some(PLUGIN_NAME) => run_plugin(PluginCli::from_env()),
        _ => run_command(Cli::try_parse().unwrap_or_else(|error| plugin::exit_with_usage(&error)).command)
            .map(|()| ExitCode::SUCCESS),
    };
    outcome.unwrap_or_else(|error| {
        if is_stdout_closed(&error) {
            return ExitCode::SUCCESS;
        }
        // If stderr is closed, there is nowhere left to report the error.
        let _ = print_error(&error);
        ExitCode::FAILURE
    })
}

/// Completes the process's arguments, starting with the one at index `first`.
fn run_completer(first: usize) -> anyhow::Result<ExitCode> {
    let words: Vec<String> =
        env::args_os().skip(first).map(|word| word.to_string_lossy().into_owned()).collect();
    block_on(plugin::complete(&words, stdout()))?;
    Ok(ExitCode::SUCCESS)
}

fn run_plugin(PluginCli { command, connection }: PluginCli) -> anyhow::Result<ExitCode> {
    let mut out = stdout();
    let notes = stderr();
    match command {
        PluginCommand::Dashboard(args) => block_on(plugin::dashboard(&args, &connection, out, notes))?,
        PluginCommand::Explain(args) => match &args.reference {
            Some(reference) => block_on(plugin::explain_object(reference, args.output, &connection, out))?,
            None => plugin::explain(&args.to_offline(&connection), args.output, out)?,
        },
        PluginCommand::Status(args) => block_on(plugin::status(&args, &connection, out))?,
        PluginCommand::Top(args) => block_on(plugin::top(&args, &connection, notes))?,
        PluginCommand::Stat(args) => block_on(plugin::stat(&args, &connection, out, notes))?,
        PluginCommand::Edges(args) => block_on(plugin::edges(&args, &connection, out, notes))?,
        PluginCommand::Tap(args) => block_on(plugin::tap(&args, &connection, out, notes))?,
        PluginCommand::Kv(args) => {
            let session = block_on(plugin::KvSession::open(args, &connection, notes))?;
            return Ok(session.run()?);
        }
        PluginCommand::Cache(args) => block_on(plugin::cache(&args, &connection, out, notes))?,
        PluginCommand::Log(args) => block_on(plugin::set_log_level(&args, &connection, out, notes))?,
        PluginCommand::Check(args) => {
            let passed = block_on(plugin::check(&args, &connection, out))?;
            return Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        PluginCommand::Suggest(args) => block_on(plugin::suggest(&args, &connection, out))?,
        PluginCommand::Inject(args) => plugin::inject(&args, data_stdout(), notes)?,
        PluginCommand::Uninject(args) => plugin::uninject(&args, data_stdout())?,
        PluginCommand::Completion { shell } => plugin::print_plugin_completion_script(shell, out)?,
        PluginCommand::Version => write!(out, "{}", PluginCli::command().render_version())?,
    }
    Ok(ExitCode::SUCCESS)
}

fn run_command(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Run(args) => {
            telemetry::init(args.log_level, args.log_format)?;
            block_on(operator::run::run(*args))
        }
        Command::Inject(args) => Ok(plugin::inject(&args, data_stdout(), stderr())?),
        Command::Uninject(args) => Ok(plugin::uninject(&args, data_stdout())?),
        Command::Explain { args, output } => Ok(plugin::explain(&args, output, stdout())?),
        Command::Status { args, connection } => block_on(plugin::status(&args, &connection, stdout())),
        Command::Probe { url } => {
            let body = block_on(plugin::probe(&url))?;
            Ok(writeln!(stdout(), "{} returned 200: {}", redact_url(&url.to_string()), body.trim())?)
        }
        Command::Completions { shell } => Ok(plugin::print_completion_script(shell, stdout())?),
        Command::Version => Ok(write!(stdout(), "{}", Cli::command().render_version())?),
    }
}

/// Runs `task` on two worker threads. With one, a busy controller would delay admissions; more would only
/// waste memory on large nodes.
fn block_on<T>(task: impl Future<Output = Result<T, impl Into<anyhow::Error>>>) -> anyhow::Result<T> {
    Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(task).map_err(Into::into)
}

/// Returns `true` if the reader of stdout closed the pipe, as `head` does. Only the first two errors in the
/// chain are checked, because broken pipes from other sources are nested deeper.
fn is_stdout_closed(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().take(2).filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == io::ErrorKind::BrokenPipe)
}

/// Prints the error and its causes, one per line. Skips causes that an earlier message already includes.
fn print_error(error: &anyhow::Error) -> io::Result<()> {
    let mut causes = error.chain().map(format_error);
    let mut printed = causes.next().unwrap_or_default();
    writeln!(stderr(), "error: {printed}")?;
    for cause in causes {
        if !printed.contains(&cause) {
            writeln!(stderr(), "  because {cause}")?;
            printed.push_str(&cause);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use operator_plugin::OfflineError;

    use super::*;

    #[test]
    fn closed_stdout_is_not_an_error() {
        let broken_pipe = || io::Error::from(io::ErrorKind::BrokenPipe);
        assert!(is_stdout_closed(&broken_pipe().into()));
        assert!(is_stdout_closed(&OfflineError::Output(broken_pipe()).into()));
        let network_error =
            anyhow::Error::new(broken_pipe()).context("sending failed").context("no response");
        assert!(!is_stdout_closed(&network_error));
    }
}
