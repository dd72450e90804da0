//! Structured logging to stderr, as text or JSON.

use std::{
    io::{self, IsTerminal},
    sync::OnceLock,
};

use terminal_output::EscapedFields;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{
    Registry, filter::Targets, fmt, layer::SubscriberExt, registry, reload, util::SubscriberInitExt,
};

/// Handle for changing the log filter at runtime.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// Log verbosity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Level {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

/// Log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Text,
    Json,
}

/// Initializes logging. The default format is text on a terminal and JSON otherwise.
pub fn init(level: Level, format: Option<Format>) {
    let is_terminal = io::stderr().is_terminal();
    let format = format.unwrap_or(if is_terminal { Format::Text } else { Format::Json });
    let (filter, handle) = reload::Layer::new(filter_for_level(level));
    let registry = registry().with(filter);
    // A second call, as in tests, keeps the existing subscriber.
    let started = match format {
        Format::Text => {
            let layer = fmt::layer().fmt_fields(EscapedFields).with_writer(io::stderr);
            registry.with(layer.with_ansi(is_terminal)).try_init()
        }
        Format::Json => {
            let layer = fmt::layer().json().flatten_event(true).with_writer(terminal_output::stderr);
            registry.with(layer).try_init()
        }
    };
    if started.is_ok() {
        let _ = FILTER.set(handle);
    }
}

/// Changes the log level at runtime.
pub fn set_level(level: Level) {
    if let Some(filter) = FILTER.get() {
        // This only fails while the process is exiting.
        let _ = filter.reload(filter_for_level(level));
    }
}

fn filter_for_level(level: Level) -> Targets {
    let level = match level {
        Level::Error => LevelFilter::ERROR,
        Level::Warn => LevelFilter::WARN,
        Level::Info => LevelFilter::INFO,
        Level::Debug => LevelFilter::DEBUG,
        Level::Trace => LevelFilter::TRACE,
    };
    // Libraries log the same events as the sidecar with less context, so enable them only at debug and trace
    // level.
    let library_level = if level >= LevelFilter::DEBUG { level } else { LevelFilter::OFF };
    Targets::new().with_default(library_level).with_target("sidecar", level)
}
