//! Request tracing settings.

use std::num::NonZeroU32;

use serde_json::json;

use crate::{schema, units::HttpUrl};

/// W3C Trace Context propagation. A valid `traceparent` and its `tracestate` are forwarded unchanged;
/// otherwise a `traceparent` is generated. If `export` is set, the sidecar adds its own span to each sampled
/// trace, as the parent of the backend's span.
#[apply(api_object_with_defaults)]
pub struct TracingSettings<E> {
    /// Samples one in this many new traces, chosen at random. A trace that a client started keeps the
    /// client's sampling decision.
    #[schemars(range(min = 1, max = 1_000_000))]
    #[educe(Default = NonZeroU32::MIN)]
    pub sample_one_in: NonZeroU32,

    /// Sends a span for each sampled request to an OpenTelemetry collector.
    pub export: Option<E>,
}

/// Exports spans in batches using OTLP/HTTP with protobuf. If the collector is slow or down, spans are
/// dropped and requests are not delayed.
#[apply(api_object)]
#[derive(Eq, Hash)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.tls) || self.url.startsWith('https://')",
    "message": "tls needs an https URL",
    "refusedIf": "`tls` is set and `url` does not begin with `https://`",
}), schema::no_tls_identity_rule()]))]
pub struct TraceExportSettings<H, T> {
    /// URL of the collector's traces endpoint, such as `http://collector.observability:4318/v1/traces`.
    pub url: HttpUrl,

    /// TLS settings for an HTTPS URL. Defaults to the system trust store (the Mozilla root CAs in the sidecar
    /// image).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde_with(skip_apply)]
    pub tls: Option<T>,

    #[serde(flatten)]
    pub headers: H,

    /// Value of `service.name` in spans.
    #[serde_inline_default("sidecar".to_owned())]
    #[schemars(length(min = 1, max = 255))]
    pub service_name: String,
}
