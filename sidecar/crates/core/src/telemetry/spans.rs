//! Exports trace spans to a collector. The spans of finished requests pass through a bounded queue and are
//! sent in batches, using OTLP over HTTP with protobuf.
//!
//! Requests never wait for the exporter: while the collector is slow or down, spans are dropped and counted.
//! When the last listener that uses an exporter is dropped, the remaining spans are sent without retries.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use crds::config::TraceExport;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse},
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};
use prometheus_client::{metrics::counter::Counter, registry::Registry};
use prost::Message;
use sidecar_base::{problem::Problem, watched_file, weak_map::WeakMap};
use sidecar_net::{
    dns::{DnsResolver, SystemDns},
    remote::{RemoteEndpoint, RemoteError, RequestSpec},
    tls::TlsStore,
};
use tokio::{
    sync::mpsc::{self, Receiver, Sender},
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::TaskTracker;

/// Maximum number of queued spans. Each takes about 1 KiB.
const QUEUE_CAPACITY: usize = 4096;
/// Maximum number of spans in a batch.
const MAX_BATCH_SIZE: usize = 512;
/// Maximum time to wait for a batch to fill up before sending it.
const MAX_BATCH_DELAY: Duration = Duration::from_secs(2);
/// Timeout for one export request.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
/// Number of export attempts, with exponential backoff, before a batch is dropped.
const MAX_ATTEMPTS: u32 = 3;
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum `Retry-After` to honor. With a longer one, the batch is dropped so that it does not block later
/// batches.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum size of the headers file.
const MAX_HEADERS_FILE_BYTES: u64 = 64 * 1024;
const MAX_HEADERS: usize = 32;

/// The active span exporters. Listeners with the same settings share one exporter. Clones share state.
#[derive(derive_more::Debug, Clone)]
#[debug("SpanExporters")]
pub struct SpanExporters(Arc<ExportersInner>);

struct ExportersInner {
    exporters: WeakMap<TraceExport, SpanExporter>,
    tls: TlsStore,
    dns: Arc<dyn DnsResolver>,
    tasks: TaskTracker,
    metrics: ExportMetrics,
}

#[derive(Debug, Clone, Default)]
struct ExportMetrics {
    sent_spans: Counter,
    dropped_spans: Counter,
}

/// A handle for queuing spans for one collector.
#[derive(Debug)]
pub struct SpanExporter {
    queue: Sender<Span>,
    dropped_spans: Counter,
}

/// The background task that sends a [`SpanExporter`]'s spans.
struct ExportTask {
    settings: TraceExport,
    collector: RemoteEndpoint,
    spans: Receiver<Span>,
    metrics: ExportMetrics,
    is_failing: bool,
}

crds::metrics! {
    /// Span exporter metrics.
    pub const DESCRIPTORS;

    SENT: Counter = "sidecar_trace_sent_spans", &[],
        "Spans accepted by the collector",
        "When traces are missing: to see whether the sidecar sends any";

    DROPPED: Counter = "sidecar_trace_dropped_spans", &[],
        "Spans dropped because the collector failed or was too slow",
        "When traces are missing: the sidecar's log shows the collector's response. If the collector is \
         too slow, lower the sampling rate";
}

impl SpanExporters {
    /// Registers the exporter metrics. Export tasks are spawned on `tasks`, which the process awaits at
    /// shutdown.
    pub fn register(
        registry: &mut Registry,
        tls: TlsStore,
        dns: Arc<dyn DnsResolver>,
        tasks: TaskTracker,
    ) -> Self {
        let metrics = ExportMetrics::default();
        SENT.register(registry, metrics.sent_spans.clone());
        DROPPED.register(registry, metrics.dropped_spans.clone());
        Self(Arc::new(ExportersInner { exporters: WeakMap::default(), tls, dns, tasks, metrics }))
    }

    /// Returns the exporter for `settings`, starting it if needed. Must be called on the control runtime,
    /// which runs the export task.
    pub fn get_or_start(&self, settings: &TraceExport) -> Result<Arc<SpanExporter>, Problem> {
        self.0.exporters.get_or_try_insert_with(settings.clone(), || self.start(settings))
    }

    fn start(&self, settings: &TraceExport) -> Result<SpanExporter, Problem> {
        let headers = settings.headers.path.as_deref().map(read_headers_file).transpose();
        headers.map_err(|problem| problem.with_path_prefix("headersFile"))?;
        let tls = settings.tls.clone().unwrap_or_default();
        let tls = settings.url.is_secure().then(|| self.0.tls.client(&tls)).transpose();
        let tls = tls.map_err(|problem| problem.with_path_prefix("tls"))?;
        let collector = RemoteEndpoint::new(settings.url.clone(), tls, Arc::clone(&self.0.dns));
        let (queue, spans) = mpsc::channel(QUEUE_CAPACITY);
        let metrics = self.0.metrics.clone();
        let exporter = SpanExporter { queue, dropped_spans: metrics.dropped_spans.clone() };
        let task = ExportTask { settings: settings.clone(), collector, spans, metrics, is_failing: false };
        self.0.tasks.spawn(task.run());
        Ok(exporter)
    }
}

impl Default for SpanExporters {
    fn default() -> Self {
        let dns = Arc::new(SystemDns::default());
        Self::register(&mut Registry::default(), TlsStore::default(), dns, TaskTracker::new())
    }
}

impl SpanExporter {
    /// Queues a span without blocking, or drops it if the queue is full.
    pub fn send_or_drop(&self, span: Span) {
        if self.queue.try_send(span).is_err() {
            self.dropped_spans.inc();
        }
    }
}

impl ExportTask {
    /// Runs until the exporter is dropped and its queue is empty.
    async fn run(mut self) {
        let mut batch = Vec::new();
        while let Some(first) = self.spans.recv().await {
            batch.push(first);
            let deadline = Instant::now() + MAX_BATCH_DELAY;
            while batch.len() < MAX_BATCH_SIZE {
                let remaining = MAX_BATCH_SIZE - batch.len();
                match timeout_at(deadline, self.spans.recv_many(&mut batch, remaining)).await {
                    Ok(1..) => {}
                    Ok(0) | Err(_) => break,
                }
            }
            self.export_batch(std::mem::take(&mut batch)).await;
        }
    }

    async fn export_batch(&mut self, spans: Vec<Span>) {
        let count = spans.len() as u64;
        let body = Bytes::from(self.build_request(spans).encode_to_vec());
        let mut backoff = INITIAL_BACKOFF;
        for attempt in 1..=MAX_ATTEMPTS {
            match self.post(body.clone()).await {
                Ok(response) => {
                    if std::mem::take(&mut self.is_failing) {
                        tracing::info!(url = %self.collector.url(), "span export has recovered");
                    }
                    return self.record_response(count, response);
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.is_failing, true) {
                        tracing::warn!(url = %self.collector.url(), %error, "failed to export spans to the collector");
                    }
                    // Honor the collector's `Retry-After`.
                    let delay = backoff.max(retry_after(&error));
                    let is_last_attempt =
                        attempt == MAX_ATTEMPTS || self.spans.is_closed() || !is_retryable(&error);
                    if is_last_attempt || delay > MAX_RETRY_DELAY {
                        break;
                    }
                    sleep(delay).await;
                    backoff *= 2;
                }
            }
        }
        self.metrics.dropped_spans.inc_by(count);
    }

    /// Counts the spans of a delivered batch as sent or dropped, according to the collector's response.
    fn record_response(&self, count: u64, response: Bytes) {
        let url = self.collector.url();
        let rejected = match ExportTraceServiceResponse::decode(response) {
            Ok(response) => response.partial_success.map_or(0, |partial| {
                let rejected = partial.rejected_spans;
                let message = &partial.error_message;
                if rejected > 0 || !message.is_empty() {
                    tracing::warn!(%url, rejected, message, "the collector reported a partial success");
                }
                u64::try_from(rejected).unwrap_or(0).min(count)
            }),
            Err(error) => {
                tracing::warn!(%url, %error, "failed to decode the collector's response; counting the spans as dropped");
                count
            }
        };
        self.metrics.sent_spans.inc_by(count - rejected);
        self.metrics.dropped_spans.inc_by(rejected);
    }

    async fn post(&self, body: Bytes) -> Result<Bytes, ExportError> {
        let mut headers =
            self.settings.headers.path.as_deref().map(read_headers_file).transpose()?.unwrap_or_default();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let spec = RequestSpec {
            headers,
            body,
            ..RequestSpec::new(Method::POST, EXPORT_TIMEOUT, MAX_RESPONSE_BYTES)
        };
        Ok(self.collector.fetch(spec).await?)
    }

    fn build_request(&self, spans: Vec<Span>) -> ExportTraceServiceRequest {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let scope = InstrumentationScope { name: "sidecar".to_owned(), version, ..Default::default() };
        let attributes = vec![string_attribute("service.name", &self.settings.service_name)];
        let scope_spans = ScopeSpans { scope: Some(scope), spans, ..Default::default() };
        let resource = Resource { attributes, ..Default::default() };
        ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(resource),
                scope_spans: vec![scope_spans],
                ..Default::default()
            }],
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error(transparent)]
    Headers(#[from] Problem),
    #[error(transparent)]
    Remote(#[from] RemoteError),
}

/// Returns `true` if the export can be retried. The OTLP specification lists the retryable status codes.
fn is_retryable(error: &ExportError) -> bool {
    match error {
        ExportError::Remote(RemoteError::Status { status, .. }) => matches!(status.as_u16(), 429 | 502..=504),
        // The error occurred while reading the response, so the collector already has the spans. A retry
        // would duplicate them.
        ExportError::Remote(RemoteError::Body(_) | RemoteError::TooLong(_)) => false,
        ExportError::Remote(RemoteError::Http(error)) => !error.is_parse(),
        ExportError::Remote(_) => true,
        ExportError::Headers(_) => false,
    }
}

fn retry_after(error: &ExportError) -> Duration {
    match error {
        ExportError::Remote(RemoteError::Status { retry_after: Some(time), .. }) => *time,
        _ => Duration::ZERO,
    }
}

/// Creates a string attribute.
pub fn string_attribute(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

/// Creates an integer attribute.
pub fn int_attribute(key: &str, value: u64) -> KeyValue {
    attribute(key, Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX)))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}

fn read_headers_file(path: &str) -> Result<HeaderMap, Problem> {
    parse_headers(path, &watched_file::read(path, MAX_HEADERS_FILE_BYTES)?)
}

/// Parses one `Name: value` per line, skipping empty lines and lines that start with `#`. Errors never
/// include a header value.
pub fn parse_headers(path: &str, bytes: &[u8]) -> Result<HeaderMap, Problem> {
    let mut headers = HeaderMap::new();
    for (index, line) in bytes.split(|byte| *byte == b'\n').enumerate() {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let (name, value) = parse_header_line(line).ok_or_else(|| {
            let message = format!("line {} of {path} is not a valid header", index + 1);
            Problem::new(message, "use the format Name: value")
        })?;
        headers.append(name, value);
        if headers.len() > MAX_HEADERS {
            let message = format!("{path} has more than {MAX_HEADERS} headers");
            return Err(Problem::new(message, "remove some of them"));
        }
    }
    Ok(headers)
}

fn parse_header_line(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let colon = line.iter().position(|byte| *byte == b':')?;
    let name = HeaderName::from_bytes(line[..colon].trim_ascii()).ok()?;
    let mut value = HeaderValue::from_bytes(line[colon + 1..].trim_ascii()).ok()?;
    value.set_sensitive(true);
    Some((name, value))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn headers_file_errors_omit_values() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        fs::write(path, "# of the collector\nAuthorization: Bearer secret: x\n\nx-tenant:a\r\n").unwrap();
        let parsed = read_headers_file(path).unwrap();
        assert_eq!(
            (parsed["authorization"].to_str().unwrap(), parsed["x-tenant"].to_str().unwrap()),
            ("Bearer secret: x", "a")
        );
        for (text, expected) in [
            ("a: b\nsecret\n", "line 2 of"),
            ("se cret: a\n", "line 1 of"),
            (&"a: secret\n".repeat(MAX_HEADERS + 1), "32 headers"),
            (&"#".repeat(1 << 17), "bytes"),
        ] {
            fs::write(path, text).unwrap();
            let error = read_headers_file(path).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("; ") && !error.contains("secret"), "{error}");
        }
    }

    #[tokio::test]
    async fn full_queue_drops_and_counts_spans() {
        let (queue, _spans) = mpsc::channel(2);
        let exporter = SpanExporter { queue, dropped_spans: Counter::default() };
        (0..5).for_each(|_| exporter.send_or_drop(Span::default()));
        assert_eq!(exporter.dropped_spans.get(), 3);
    }
}
