//! `sidecar balance`, a drop-in replacement for MinIO's sidekick load balancer. Converts the flags to a
//! configuration (see [`config`]) and runs it like any other configuration.
//!
//! All argument errors are reported before any listener is opened.

mod arguments;
mod config;
mod ellipses;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod secret;
mod site;

#[cfg(test)]
mod tests;

use std::{
    env,
    io::{self, IsTerminal, Write},
    thread,
    time::Duration,
};

use anyhow::{Result, bail};
use sidecar_core::{
    config::{Problem, source::ConfigDocument},
    telemetry::log,
};
use sidecar_net::wildcard_address;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

pub(super) use self::arguments::{BalanceArgs, EXAMPLES};
use self::{config::HostEnvironment, secret::SecretFiles};
use super::inline_config;
use crate::{runtime, top};

/// How often the live status table is redrawn. MinIO's sidekick uses the same interval.
const TABLE_REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the load balancer until a signal arrives or the user closes the live status table.
pub(super) fn execute(arguments: BalanceArgs) -> Result<()> {
    // The secret files exist only as long as this value lives.
    let secrets = SecretFiles::from_args(&arguments)?;
    let secret_paths = secrets.paths.clone();
    let host_info = HostEnvironment { supports_ipv6: wildcard_address().is_ipv6(), secret_paths };
    let document = build_config_document(&arguments, &host_info)?;
    if arguments.pprof.is_some() {
        // Failing to print this warning is harmless.
        let _ =
            writeln!(terminal_output::stderr(), "--pprof has no effect: there is no Go program to profile");
    }
    let show_table =
        io::stdout().is_terminal() && !arguments.log && !arguments.quiet && arguments.trace_mode().is_none();
    log::init(log_level(&arguments, show_table), Some(log_format(&arguments)));
    let stop = CancellationToken::new();
    let options = runtime::RuntimeOptions {
        stop: stop.clone(),
        ..inline_config::runtime_options(document, arguments.admin_address, arguments.threads)
    };
    if show_table { run_with_table(options, &stop) } else { Ok(runtime::run(options)?) }
}

fn build_config_document(arguments: &BalanceArgs, host_info: &HostEnvironment) -> Result<ConfigDocument> {
    inline_config::to_validated_document(
        &config::build_config(arguments, host_info)?,
        arguments.admin_address,
        describe_problem_with_flag_name,
    )
}

/// Selects the log level. Only errors are logged while the live table occupies the terminal.
fn log_level(arguments: &BalanceArgs, show_table: bool) -> log::Level {
    match (arguments.quiet || show_table, arguments.debug, arguments.log) {
        (true, _, _) => log::Level::Error,
        (_, true, _) => log::Level::Debug,
        (_, _, true) => log::Level::Info,
        _ => log::Level::Warn,
    }
}

fn log_format(arguments: &BalanceArgs) -> log::Format {
    if arguments.json { log::Format::Json } else { log::Format::Text }
}

/// Formats a configuration problem in terms of the flag that caused it.
fn describe_problem_with_flag_name(problem: &Problem) -> String {
    let Problem { path, message, remedy, .. } = problem;
    let field = path.trim_start_matches("http[0].");
    let flag = match field {
        "port" | "address" => "--address".to_owned(),
        "health.path" => "--health-path".to_owned(),
        "accessLog.statuses" => "--status-code".to_owned(),
        "tls.certificateFile" => "--cert".to_owned(),
        "tls.keyFile" => "--key".to_owned(),
        "tls.keyPasswordFile" => "--key-password".to_owned(),
        "tls.selfSigned.hosts" => "--auto-tls-host".to_owned(),
        "cache.revalidateAfter" => "--cache-revalidate-after".to_owned(),
        "cache.publicPrefixes" => "--cache-public-prefix".to_owned(),
        "cache.local.capacity" => "--cache-disk-capacity".to_owned(),
        _ if field.starts_with("cache.local") => "--cache".to_owned(),
        _ if field.starts_with("cache") => "--cache-endpoint".to_owned(),
        _ if field.ends_with("tls.caFile") => "--cacert".to_owned(),
        _ if field.ends_with("clientCertificate.certificateFile") => "--client-cert".to_owned(),
        _ if field.ends_with("clientCertificate.keyFile") => "--client-key".to_owned(),
        _ => match site_number_from_field_path(field) {
            Some(number) => format!("SITE {number}"),
            None => "SITE".to_owned(),
        },
    };
    format!("{flag}: {message}; {remedy}")
}

/// Returns the 1-based position on the command line of the site that `field` refers to.
fn site_number_from_field_path(field: &str) -> Option<usize> {
    let (index, _) = field.strip_prefix("sites[")?.split_once(']')?;
    index.parse::<usize>().ok().map(|index| index + 1)
}

/// Runs the server on a separate thread and the live table on this one.
fn run_with_table(mut options: runtime::RuntimeOptions, stop: &CancellationToken) -> Result<()> {
    let (serving, admin_address_rx) = oneshot::channel();
    let announcer = options.admin_address_tx.replace(serving);
    let server = thread::Builder::new().name("control".to_owned()).spawn(move || runtime::run(options))?;
    // If the server failed to start, joining its thread below returns the error.
    if let Ok(admin) = admin_address_rx.blocking_recv() {
        // Without the announcement, `sidecar top` asks for the address.
        let _ = announcer.map(|announcer| announcer.send(admin));
        let table_result = top::run(top::TopOptions {
            address: admin.to_string().parse()?,
            interval: TABLE_REFRESH_INTERVAL,
            once: false,
            format: top::Format::Text,
            color: env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()),
        });
        stop.cancel();
        table_result?;
    }
    match server.join() {
        Ok(result) => Ok(result?),
        Err(_) => bail!("the server thread panicked"),
    }
}
