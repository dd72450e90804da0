//! The `top` view: scrapes a running sidecar's metrics, compares consecutive snapshots, and renders the
//! result as a table or as JSON.
//!
//! It is read-only and uses only what Prometheus can scrape. The caller decides how the metrics are fetched.

mod cache;
mod count;
pub mod document;
mod exposition;
mod row;
// This module is public so that the sidecar crate's tests can run its fuzz target on the saved corpus.
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod live;
mod page;
mod report;
mod route;
mod screen;
mod signals;
mod snapshot;
mod store;
mod table;
mod text;
mod window;

#[cfg(test)]
mod tests;

use std::{env, error::Error, io, io::IsTerminal, time::Duration};

pub use cache::OriginTraffic;
pub use count::CounterStats;
pub use exposition::{ExpositionError, Sample, for_each_sample};
pub use live::run_top;
pub use page::Dashboard;
pub use report::{BackendState, ListenerReport, Report, SiteState, TrafficStats};
pub use snapshot::ListenerProtocol;
pub use store::StoreReport;
pub use text::{display_width, truncate_middle};
pub use window::MetricsWindow;

/// Fetches a sidecar's `/metrics` output. Implementations enforce their own timeout and size limit.
pub trait MetricsSource: Send + Sync + 'static {
    fn scrape(&self) -> impl Future<Output = Result<String, SourceError>> + Send;
}

/// An error from fetching the metrics.
pub type SourceError = Box<dyn Error + Send + Sync>;

/// Display options for the `top` view.
#[derive(Debug, Clone)]
pub struct TopOptions {
    /// The sidecar's address or name, as shown to the user.
    pub target: String,
    /// Advice to show when the metrics cannot be fetched.
    pub scrape_error_hint: &'static str,
    /// The scrape interval.
    pub interval: Duration,
    /// Print a single report and exit.
    pub once: bool,
    pub format: Format,
    pub color: bool,
}

/// The output format of reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// A table.
    Text,
    /// One JSON object per report, each on its own line.
    Json,
    /// One YAML document per report.
    Yaml,
}

/// Command-line flags that control the output of `top`.
#[derive(Debug, Clone, clap::Args)]
pub struct DisplayArgs {
    /// Take two samples, print one report and exit
    #[arg(long)]
    pub once: bool,

    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "text")]
    pub output: Format,

    /// Disable colors; setting NO_COLOR has the same effect
    #[arg(long)]
    pub no_color: bool,
}

impl DisplayArgs {
    /// Returns `true` if stdout is a terminal and color has not been disabled.
    pub fn use_color(&self) -> bool {
        let no_color_env = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        !self.no_color && !no_color_env && io::stdout().is_terminal()
    }
}

/// A fatal error in the `top` view.
#[derive(Debug, thiserror::Error)]
pub enum TopError {
    #[error("failed to read {target}/metrics: {cause}; {remedy}")]
    Read { target: String, cause: ScrapeError, remedy: &'static str },
    #[error("failed to use the terminal ({0}); try --once")]
    Terminal(io::Error),
}

/// An error from fetching or parsing a sidecar's metrics.
#[derive(Debug, thiserror::Error)]
pub enum ScrapeError {
    #[error("{0}")]
    Source(SourceError),
    #[error(transparent)]
    Parse(#[from] ExpositionError),
    #[error("the response contains no sidecar metrics")]
    NotASidecar,
}
