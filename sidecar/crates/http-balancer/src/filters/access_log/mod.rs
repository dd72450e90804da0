//! The access log. Each selected request produces one line when it ends, however it ends. Lines are batched
//! per thread and sent to [`AccessLogWriter`]. If the trace is recorded, a span also goes to the
//! [`SpanExporter`]. Health checks get their own lines.
//!
//! Secrets never reach the log: only the method, host, path and user agent are read from the request, and
//! secret query parameters are redacted.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod line;
mod redact;
mod span;
mod tap;

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use crds::{
    config::{AccessLog, AccessLogFormat},
    diagnosis::Outcome,
    units::StatusRange,
};
use sidecar_core::{
    balance::HealthCheckEvent,
    probe::{HttpProbe, ProbeError, USER_AGENT},
    telemetry::{
        log_buffer::AccessLogBuffer, log_writer::AccessLogWriter, spans::SpanExporter, tap::TappedRequest,
    },
};
use sidecar_http_types::message::RequestHead;

pub(super) use self::tap::ListenerTap;
use self::{line::LogRecord, redact::QueryRedactor, span::SpanDetails};
use super::{FilterState, Filters, mesh_stats, outcome::FinishedCall, trace::TraceContext};
use crate::context::{CLIENT_GONE, RequestContext};

/// A listener's access log: its format, filters and output.
#[derive(Debug)]
pub(crate) struct AccessLogger {
    format: AccessLogFormat,
    /// Statuses to log. If empty, all are logged.
    statuses: Box<[StatusRange]>,
    errors_only: bool,
    sample_one_in: usize,
    redactor: QueryRedactor,
    writer: AccessLogWriter,
}

/// The exporter and redaction settings for a listener's spans.
#[derive(Debug)]
pub(crate) struct SpanExport {
    exporter: Arc<SpanExporter>,
    redactor: QueryRedactor,
}

/// Tracks one request and writes its log line on drop.
pub(crate) struct RequestLog<'a> {
    state: &'a FilterState,
    filters: &'a Filters,
    /// The request head, or `None` if the request could not be parsed.
    request: Option<&'a RequestHead>,
    context: Rc<RequestContext>,
    pub(crate) trace: Option<TraceContext>,
    /// Name of the matched route.
    pub(crate) route: Option<&'a str>,
    pub(crate) started_at: Instant,
    finished: bool,
    /// Set when the request ends.
    outcome: Outcome,
}

impl AccessLogger {
    pub(crate) fn new(settings: &AccessLog, writer: &AccessLogWriter) -> Self {
        Self {
            format: settings.format,
            statuses: settings.statuses.as_slice().into(),
            errors_only: settings.errors_only,
            sample_one_in: settings.sample_one_in.get() as usize,
            redactor: QueryRedactor::new(&settings.redact),
            writer: writer.clone(),
        }
    }

    /// Returns `true` if the status and error filters select this outcome.
    fn matches_filters(&self, status: Option<u16>, failed: bool) -> bool {
        let is_listed = |status| self.statuses.iter().any(|range| range.contains(status));
        (failed || !self.errors_only) && (self.statuses.is_empty() || status.is_some_and(is_listed))
    }
}

impl SpanExport {
    /// Creates the span export settings. Spans redact the same query parameters as `log`, the listener's
    /// access log.
    pub(crate) fn new(exporter: Arc<SpanExporter>, log: Option<&AccessLog>) -> Self {
        Self { exporter, redactor: QueryRedactor::new(log.map_or(&[], |log| &log.redact)) }
    }
}

impl<'a> RequestLog<'a> {
    pub(crate) fn start(
        state: &'a FilterState,
        filters: &'a Filters,
        context: &Rc<RequestContext>,
        request: Option<&'a RequestHead>,
    ) -> Self {
        context.clear();
        Self {
            state,
            filters,
            request,
            context: Rc::clone(context),
            trace: None,
            route: None,
            started_at: Instant::now(),
            finished: false,
            outcome: Outcome::Success,
        }
    }

    /// Marks the request as finished, possibly because the client disconnected.
    pub(crate) fn finish(&mut self, client_disconnected: bool) {
        self.finished = true;
        // A disconnect is the normal way for a tunnel to end.
        if client_disconnected && self.context.status.get() != Some(101) {
            self.context.record_failure(CLIENT_GONE);
        }
    }

    /// Returns `true` if the request failed, has no status, or has a status of at least `min_status`.
    fn is_error(&self, min_status: u16) -> bool {
        self.context.failure_cause.get().is_some()
            || self.context.effective_status().is_none_or(|actual| actual >= min_status)
    }

    /// Returns `true` if the request should be logged. Failures and 5xx responses bypass sampling.
    fn should_log(&self, logger: &AccessLogger) -> bool {
        logger.matches_filters(self.context.effective_status(), self.is_error(400))
            && (logger.sample_one_in == 1
                || self.is_error(500)
                || self.state.random_below(logger.sample_one_in) == 0)
    }

    /// Calls `write` with the request's log record, using `time` as its timestamp.
    fn with_record(&self, time: &[u8], duration: Duration, write: impl FnOnce(&LogRecord<'_>)) {
        let selected_backend = self.context.backend.borrow();
        let backend = selected_backend.as_ref().map(|selected_backend| selected_backend.backend());
        let fields = self.request.map(|request| &request.fields);
        let peer = &self.context.peer;
        let original_client = self.context.original_client.get();
        // For a client behind a proxy, only the IP address is known.
        let proxied_client = original_client
            .address
            .filter(|_| original_client != peer.as_original_client())
            .map(|address| address.to_string());
        write(&LogRecord {
            time,
            listener: &self.state.listener,
            client: proxied_client.as_deref().or_else(|| peer.address_str()),
            method: self.request.map(RequestHead::method),
            host: self.request.map(RequestHead::host).filter(|host| !host.is_empty()),
            path: self.request.map(RequestHead::path),
            status: self.context.status.get(),
            received_bytes: self.context.bytes_received.get(),
            sent_bytes: self.context.bytes_sent.get(),
            duration,
            site: backend.map(|backend| &*backend.site),
            backend: backend.map(|backend| &*backend.address_label),
            tries: self.context.attempts.get(),
            trace_id: self.trace.as_ref().map(TraceContext::trace_id),
            user_agent: fields.and_then(|fields| fields.get("user-agent")),
            cause: self.context.failure_cause.get(),
            kind: "Request",
            route: self.route,
            grpc_status: self.context.grpc_status.get(),
            client_id: peer.client_id(),
            outcome: Some(self.outcome),
            cache_result: self.context.cache_result.get(),
            cache_reason: self.context.cache_reason.get(),
        });
    }

    fn write(&self, logger: &AccessLogger, buffer: &mut AccessLogBuffer) {
        let duration = self.context.waited_since(self.started_at);
        buffer.add(&logger.writer, duration, |out, time| {
            self.with_record(time, duration, |record| {
                line::write(out, logger.format, &logger.redactor, record)
            });
        });
    }

    fn export_span(&self, spans: &SpanExport, trace: &TraceContext) {
        let peer = &self.context.peer;
        let original_client = self.context.original_client.get();
        let details = SpanDetails {
            trace,
            client: original_client.address,
            port: peer
                .address
                .filter(|_| original_client == peer.as_original_client())
                .map(|address| address.port()),
            is_tls: original_client.is_tls,
            ended_at: SystemTime::now(),
            redactor: &spans.redactor,
        };
        self.with_record(&[], self.context.waited_since(self.started_at), |record| {
            if let Some(span) = span::build_span(record, &details) {
                spans.exporter.send_or_drop(span);
            }
        });
    }
}

impl Drop for RequestLog<'_> {
    fn drop(&mut self) {
        if !self.finished {
            let peer = &self.context.peer;
            self.context.record_failure(
                match (peer.cert_authorization.must_close(), peer.has_disconnected.get()) {
                    (true, _) => "Revoked",
                    (false, true) => CLIENT_GONE,
                    (false, false) => "CutOff",
                },
            );
        }
        let call = FinishedCall::new(&self.context, self.request, self.started_at);
        self.outcome = call.record(self.filters, &self.state.counters.calls);
        if let Some(logger) = &self.filters.access_log
            && self.should_log(logger)
        {
            self.write(logger, &mut self.state.log_buffer.borrow_mut());
        }
        if self.filters.tap.has_readers() {
            self.filters.tap.publish_request(self, call.is_health_check);
        }
        if let (Some(spans), Some(trace)) = (&self.filters.span_export, &self.trace)
            && trace.span_ids().is_some()
        {
            self.export_span(spans, trace);
        }
        mesh_stats::record(self.filters, &call, self.outcome);
        // Drop the reference to the backend. Otherwise an idle client connection would keep a removed backend
        // in memory.
        self.context.backend.take();
    }
}

/// Passes one of the sidecar's own health checks to the tap, and logs it if the filters select it. The line has the
/// same format as a request's, without a client. Checks are infrequent, so it is flushed immediately.
pub(super) fn log_health_check(
    logger: Option<&AccessLogger>,
    tap: &ListenerTap,
    listener: &str,
    check: &HealthCheckEvent<'_>,
) {
    let status = match check.outcome {
        Ok(status) => status,
        Err(ProbeError::UnexpectedStatus { status, .. }) => Some(*status),
        Err(_) => None,
    };
    let status = status.map(|status| status.as_u16());
    let logger = logger.filter(|logger| logger.matches_filters(status, check.outcome.is_err()));
    if logger.is_none() && !tap.has_readers() {
        return;
    }
    let backend = check.backend.to_string();
    let record = LogRecord {
        listener,
        method: check.request.map(|_| &b"GET"[..]),
        host: check.request.and_then(|get| get.host.as_deref()).map(str::as_bytes),
        path: check.request.map(|HttpProbe { path, .. }| path.as_bytes()),
        status,
        duration: check.duration,
        site: Some(check.site),
        backend: Some(&backend),
        tries: 1,
        user_agent: check.request.map(|_| USER_AGENT.as_bytes()),
        cause: check.outcome.err().map(failure_cause),
        kind: "Check",
        ..LogRecord::default()
    };
    if tap.has_readers() {
        let request = TappedRequest {
            listener,
            client_id: None,
            method: record.method.unwrap_or_default(),
            path: record.path.unwrap_or_default(),
            status,
            is_error: check.outcome.is_err(),
            is_health_check: true,
            duration: check.duration,
        };
        tap.publish_record(&request, &record);
    }
    if let Some(logger) = logger {
        let mut buffer = AccessLogBuffer::default();
        buffer.add(&logger.writer, check.duration, |out, time| {
            line::write(out, logger.format, &logger.redactor, &LogRecord { time, ..record });
        });
        buffer.flush();
    }
}

/// Maps a health check failure to the value of the `cause` field.
fn failure_cause(failure: &ProbeError) -> &'static str {
    match failure {
        ProbeError::Refused => "Refused",
        ProbeError::SocketNotFound => "NoSocket",
        ProbeError::TimedOut(_) => "TimedOut",
        ProbeError::UnexpectedStatus { .. } => "UnexpectedStatus",
        _ => "CheckFailed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_by_status_and_errors_only() {
        let writer = AccessLogWriter::start(std::io::sink(), &mut Default::default()).unwrap();
        let range = |text: &str| text.parse::<StatusRange>().unwrap();
        let should_log = |statuses: &[&str], errors_only: bool, status: Option<u16>, failed: bool| {
            let statuses = statuses.iter().map(|text| range(text)).collect();
            let settings = AccessLog { statuses, errors_only, ..AccessLog::default() };
            AccessLogger::new(&settings, &writer).matches_filters(status, failed)
        };
        for (statuses, errors_only, status, failed, expected) in [
            (&[][..], false, Some(200), false, true),
            (&[], false, None, true, true),
            (&[], true, Some(200), false, false),
            (&[], true, Some(200), true, true),
            (&[], true, None, true, true),
            (&["404", "500-599"], false, Some(404), true, true),
            (&["404", "500-599"], false, Some(503), true, true),
            (&["404", "500-599"], false, Some(403), true, false),
            (&["404", "500-599"], false, None, true, false),
            (&["200-299"], false, Some(206), false, true),
            (&["200-299"], true, Some(206), false, false),
            (&["200-299"], true, Some(206), true, true),
        ] {
            let is_logged = should_log(statuses, errors_only, status, failed);
            assert_eq!(is_logged, expected, "{statuses:?} {errors_only} {status:?} {failed}");
        }
    }
}
