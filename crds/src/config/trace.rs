//! Request tracing configuration.

use super::{BackendTls, TraceExportSettings, TracingSettings};

/// Request tracing and trace export settings.
pub type Tracing = TracingSettings<TraceExport>;
pub type TraceExport = TraceExportSettings<HeadersFile, BackendTls>;

/// Headers to send to the trace collector.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct HeadersFile {
    /// File with headers to send to the collector, such as an API key, one `Name: value` per line. Read for
    /// each batch.
    #[serde(rename = "headersFile")]
    #[schemars(length(min = 1, max = 1024))]
    pub path: Option<String>,
}
