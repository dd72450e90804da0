//! Support for commands that take no configuration file. Their arguments are serialized as a configuration
//! and served by the regular runtime.

use std::{net::SocketAddr, num::NonZeroUsize, thread};

use anyhow::{Context, bail};
use crds::{config::BackendSource, units::AddressPattern};
use serde::Serialize;
use sidecar_core::{
    config::{Problem, load, source::ConfigDocument},
    discovery::Locality,
};
use tokio_util::sync::CancellationToken;

use crate::runtime::{self, ConfigInput, ShutdownMode, check::validate_files};

/// Serializes `config` and validates it like a configuration file. `describe` formats a problem in terms of
/// command-line flags.
pub(super) fn to_validated_document(
    config: &impl Serialize,
    admin: SocketAddr,
    describe: impl Fn(&Problem) -> String,
) -> anyhow::Result<ConfigDocument> {
    let text =
        serde_json::to_string(config).context("failed to serialize the arguments as a configuration")?;
    let problems = match load(text.as_bytes(), admin) {
        Ok(loaded) => validate_files(&text, &loaded.config)?,
        Err(rejected) => rejected.problems,
    };
    if let Some(first) = problems.first() {
        bail!("{}", describe(first));
    }
    Ok(ConfigDocument { name: "the command line".to_owned(), bytes: text.into_bytes() })
}

/// Formats a problem's cause and remedy. The field path is omitted, because it would not match the names of
/// the command's arguments.
pub(super) fn format_cause_and_remedy(problem: &Problem) -> String {
    format!("{}; {}", problem.message, problem.remedy)
}

/// Returns runtime options that serve `document` until a signal arrives. `threads` defaults to one per CPU.
pub(super) fn runtime_options(
    document: ConfigDocument,
    admin_address: SocketAddr,
    threads: Option<NonZeroUsize>,
) -> runtime::RuntimeOptions {
    let cpu_count = || thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    runtime::RuntimeOptions {
        config: ConfigInput::Static(document),
        state_dir: None,
        s3_cert_dir: None,
        threads: threads.unwrap_or_else(cpu_count),
        admin_address,
        local_metrics: false,
        locality: Locality::default(),
        mode: ShutdownMode::Native,
        own_pod: None,
        stop: CancellationToken::new(),
        admin_address_tx: crate::top::announce_admin_address(),
        status_socket: None,
        mesh: None,
    }
}

/// Splits `addresses` into as many backend sources as the configuration schema requires.
pub(super) fn address_sources(addresses: &[AddressPattern]) -> impl Iterator<Item = BackendSource> {
    const MAX_ADDRESSES_PER_SOURCE: usize = 16;
    addresses.chunks(MAX_ADDRESSES_PER_SOURCE).map(|chunk| BackendSource::Addresses(chunk.to_vec()))
}
