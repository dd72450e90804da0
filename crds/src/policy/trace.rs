//! Tracing settings of a policy. Collector headers come from a Secret in the policy's namespace.

use super::{SiteTlsSpec, secret::secret_key};
use crate::settings::{TraceExportSettings, TracingSettings};

/// Request tracing and trace export settings.
pub type TracingSpec = TracingSettings<TraceExportSettings<TraceHeaders, SiteTlsSpec>>;

/// Headers to send to the trace collector.
#[apply(api_object)]
pub struct TraceHeaders {
    /// Secret with headers for the collector, such as an API key, one `Name: value` per line.
    #[serde(rename = "headersSecret")]
    pub secret: Option<HeadersSecret>,
}

secret_key! {
    /// Key in the Secret that holds the headers.
    HeadersSecret, "headers"
}
