//! Parses the command line and runs the selected subcommand.

use std::{
    env,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Parser;
use operator::{
    command::{self, Cli, Command, PLUGIN_COMPLETER_NAME, PLUGIN_NAME, PluginCli, PluginCommand},
    errors::format_error,
    telemetry,
};
use tokio::runtime::{Builder, Runtime};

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
        _ => run_command(Cli::parse().command).map(|()| ExitCode::SUCCESS),
    };
    outcome.unwrap_or_else(|error| {
        if is_stdout_closed(&error) {
            return ExitCode::SUCCESS;
        }
        print_error(&error);
        ExitCode::FAILURE
    })
}

/// Completes the process's arguments, starting with the one at index `first`.
fn run_completer(first: usize) -> anyhow::Result<ExitCode> {
    let words: Vec<String> =
        env::args_os().skip(first).map(|word| word.to_string_lossy().into_owned()).collect();
    build_runtime()?.block_on(command::complete(&words, io::stdout().lock()))?;
    Ok(ExitCode::SUCCESS)
}

fn run_plugin(PluginCli { command, connection }: PluginCli) -> anyhow::Result<ExitCode> {
    let out = io::stdout();
    let notes = io::stderr();
    match command {
        PluginCommand::Explain(args) => {
            build_runtime()?.block_on(command::explain_object(&args, &connection, out))?
        }
        PluginCommand::Status(args) => build_runtime()?.block_on(command::status(&args, &connection, out))?,
        PluginCommand::Top(args) => build_runtime()?.block_on(command::top(&args, &connection, notes))?,
        PluginCommand::Stat(args) => {
            build_runtime()?.block_on(command::stat(&args, &connection, out, notes))?
        }
        PluginCommand::Edges(args) => {
            build_runtime()?.block_on(command::edges(&args, &connection, out, notes))?
        }
        PluginCommand::Tap(args) => {
            build_runtime()?.block_on(command::tap(&args, &connection, out, notes))?
        }
        PluginCommand::Log(args) => {
            build_runtime()?.block_on(command::set_log_level(&args, &connection, out, notes))?
        }
        PluginCommand::Check(args) => {
            let passed = build_runtime()?.block_on(command::check(&args, &connection, out))?;
            return Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        PluginCommand::Inject(args) => command::inject(&args, out, notes)?,
        PluginCommand::Uninject(args) => command::uninject(&args, out)?,
        PluginCommand::Completion { shell } => command::print_plugin_completion_script(shell, out)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn run_command(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Run(args) => {
            telemetry::init(args.log_level, args.log_format)?;
            Ok(build_runtime()?.block_on(operator::run::run(*args))?)
        }
        Command::Inject(args) => Ok(command::inject(&args, io::stdout().lock(), io::stderr().lock())?),
        Command::Uninject(args) => Ok(command::uninject(&args, io::stdout().lock())?),
        Command::Explain { args, output } => Ok(command::explain(&args, output, io::stdout().lock())?),
        Command::Status { args, connection } => {
            Ok(build_runtime()?.block_on(command::status(&args, &connection, io::stdout().lock()))?)
        }
        Command::Probe { url } => {
            let body = build_runtime()?.block_on(command::probe(&url))?;
            Ok(writeln!(io::stdout().lock(), "{url} returned 200: {}", body.trim())?)
        }
        Command::Completions { shell } => Ok(command::print_completion_script(shell, io::stdout().lock())?),
    }
}

/// Builds a runtime with two worker threads. With one, a busy controller would delay admissions; more would
/// only waste memory on large nodes.
fn build_runtime() -> io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(2).enable_all().build()
}

/// Returns `true` if the reader of stdout closed the pipe, as `head` does. Only the first two errors in the
/// chain are checked, because broken pipes from other sources are nested deeper.
fn is_stdout_closed(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().take(2).filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == io::ErrorKind::BrokenPipe)
}

/// Prints the error and its causes, one per line. Skips causes that an earlier message already includes.
#[expect(clippy::print_stderr, reason = "the command line reports to its user")]
fn print_error(error: &anyhow::Error) {
    let mut causes = error.chain().map(format_error);
    let mut printed = causes.next().unwrap_or_default();
    eprintln!("error: {printed}");
    for cause in causes {
        if !printed.contains(&cause) {
            eprintln!("  because {cause}");
            printed.push_str(&cause);
        }
    }
}

#[cfg(test)]
mod tests {
    use operator::command::OfflineError;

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
