//! Formats one access log line. Headers that could contain a secret are never logged.

use std::time::Duration;

use crds::{config::AccessLogFormat, diagnosis::Outcome};
use sidecar_core::telemetry::log_line::{AccessLogLine, QuotedValueWriter};
use sidecar_http_types::message::GrpcStatus;

use super::redact::QueryRedactor;

/// Longer paths are truncated.
const MAX_PATH_LEN: usize = 4096;
/// Maximum logged length of a method, host or user agent. Longer values are truncated.
const MAX_FIELD_LEN: usize = 256;

/// The logged fields of one request or health check.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogRecord<'a> {
    /// When the request head was read, in RFC 3339 format.
    pub(super) time: &'a [u8],
    pub(super) listener: &'a str,
    pub(super) client: Option<&'a str>,
    pub(super) method: Option<&'a [u8]>,
    pub(super) host: Option<&'a [u8]>,
    /// Includes the query string.
    pub(super) path: Option<&'a [u8]>,
    pub(super) status: Option<u16>,
    /// Request body bytes received from the client.
    pub(super) received_bytes: u64,
    /// Response body bytes sent to the client.
    pub(super) sent_bytes: u64,
    /// Time until the last byte of the response was sent.
    pub(super) duration: Duration,
    pub(super) site: Option<&'a str>,
    pub(super) backend: Option<&'a str>,
    /// Number of upstream attempts.
    pub(super) tries: u32,
    pub(super) trace_id: Option<&'a [u8]>,
    pub(super) user_agent: Option<&'a [u8]>,
    /// The reason for a local reply, an aborted response or a failed health check.
    pub(super) cause: Option<&'a str>,
    /// `Request`, or `Check` for a health check that the sidecar sent to a backend.
    pub(super) kind: &'static str,
    /// Name of the matched route.
    pub(super) route: Option<&'a str>,
    pub(super) grpc_status: Option<GrpcStatus>,
    /// The identity in the client's verified certificate.
    pub(super) client_id: Option<&'a str>,
    /// `None` for the sidecar's own health checks.
    pub(super) outcome: Option<Outcome>,
    pub(super) cache_result: Option<&'a str>,
    pub(super) cache_reason: Option<&'a str>,
}

/// Appends one line.
pub(super) fn write(
    out: &mut Vec<u8>,
    format: AccessLogFormat,
    redactor: &QueryRedactor,
    record: &LogRecord<'_>,
) {
    let mut line = AccessLogLine::new(out, format);
    line.write_unescaped("time", Some(record.time));
    line.write_text("listener", Some(record.listener.as_bytes()));
    line.write_unescaped("client", record.client.map(str::as_bytes));
    line.write_text("method", truncate(record.method, MAX_FIELD_LEN));
    line.write_text("host", truncate(record.host, MAX_FIELD_LEN));
    let path = truncate(record.path, MAX_PATH_LEN);
    line.write_text_with(
        "path",
        path.map(|path| {
            |to: &mut QuotedValueWriter<'_>| redactor.write_redacted(path, |piece| to.push(piece))
        }),
    );
    line.write_number("status", record.status.map(u64::from));
    line.write_number("receivedBytes", Some(record.received_bytes));
    line.write_number("sentBytes", Some(record.sent_bytes));
    line.write_seconds("durationSeconds", Some(record.duration));
    line.write_text("site", record.site.map(str::as_bytes));
    line.write_text("backend", record.backend.map(str::as_bytes));
    line.write_number("tries", Some(record.tries.into()));
    line.write_unescaped("trace", record.trace_id);
    line.write_text("userAgent", truncate(record.user_agent, MAX_FIELD_LEN));
    line.write_unescaped("cause", record.cause.map(str::as_bytes));
    line.write_unescaped("kind", Some(record.kind.as_bytes()));
    // These fields are omitted when unset, so listeners that do not use them keep the same line format.
    if let Some(route) = record.route {
        line.write_text("route", Some(route.as_bytes()));
    }
    if let Some(status) = record.grpc_status {
        line.write_unescaped("grpcStatus", Some(status.name().as_bytes()));
    }
    if let Some(id) = record.client_id {
        line.write_text("clientId", Some(id.as_bytes()));
    }
    for (name, value) in [
        ("outcome", record.outcome.map(Outcome::label)),
        ("cache", record.cache_result),
        ("cacheReason", record.cache_reason),
    ] {
        if let Some(value) = value {
            line.write_unescaped(name, Some(value.as_bytes()));
        }
    }
    line.finish();
}

fn truncate(bytes: Option<&[u8]>, max_len: usize) -> Option<&[u8]> {
    bytes.map(|bytes| bytes.get(..max_len).unwrap_or(bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    const EMPTY_RECORD: LogRecord<'_> = LogRecord {
        time: b"2026-11-22T05:30:00.123Z",
        listener: "web",
        client: None,
        method: None,
        host: None,
        path: None,
        status: None,
        received_bytes: 0,
        sent_bytes: 0,
        duration: Duration::ZERO,
        site: None,
        backend: None,
        tries: 0,
        trace_id: None,
        user_agent: None,
        cause: None,
        kind: "Request",
        route: None,
        grpc_status: None,
        client_id: None,
        outcome: None,
        cache_result: None,
        cache_reason: None,
    };

    fn format_line(format: AccessLogFormat, record: &LogRecord<'_>) -> String {
        let mut out = Vec::new();
        write(&mut out, format, &QueryRedactor::new(&[]), record);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn json_and_text_have_same_fields() {
        let backend = "10.0.0.7:9000";
        let record = LogRecord {
            client: Some("127.0.0.1:40000"),
            method: Some(b"PUT"),
            host: Some(b"data:9000"),
            path: Some(b"/b/o?uploadId=1&X-Amz-Signature=0af"),
            status: Some(200),
            received_bytes: 1024,
            sent_bytes: 7,
            duration: Duration::from_micros(1_000_042),
            site: Some("primary"),
            backend: Some(backend),
            tries: 2,
            trace_id: Some(b"0af7651916cd43dd8448eb211c80319c"),
            user_agent: Some(b"aws-sdk \"x\""),
            outcome: Some(Outcome::Success),
            cache_result: Some("Miss"),
            cache_reason: Some("NoStore"),
            ..EMPTY_RECORD
        };
        assert_eq!(
            format_line(AccessLogFormat::Json, &record),
            "{\"time\":\"2026-11-22T05:30:00.123Z\",\"listener\":\"web\",\"client\":\"127.0.0.1:40000\",\"method\":\"PUT\",\
             \"host\":\"data:9000\",\"path\":\"/b/o?uploadId=1&X-Amz-Signature=REDACTED\",\"status\":200,\"receivedBytes\":1024,\
             \"sentBytes\":7,\"durationSeconds\":1.000042,\"site\":\"primary\",\"backend\":\"10.0.0.7:9000\",\"tries\":2,\
             \"trace\":\"0af7651916cd43dd8448eb211c80319c\",\"userAgent\":\"aws-sdk \\\"x\\\"\",\"cause\":null,\"kind\":\"Request\",\
             \"outcome\":\"Success\",\"cache\":\"Miss\",\"cacheReason\":\"NoStore\"}\n"
        );
        assert_eq!(
            format_line(AccessLogFormat::Text, &record),
            "time=2026-11-22T05:30:00.123Z listener=web client=127.0.0.1:40000 method=PUT host=data:9000 \
             path=\"/b/o?uploadId=1&X-Amz-Signature=REDACTED\" status=200 receivedBytes=1024 sentBytes=7 \
             durationSeconds=1.000042 site=primary backend=10.0.0.7:9000 tries=2 trace=0af7651916cd43dd8448eb211c80319c \
             userAgent=\"aws-sdk \\\"x\\\"\" cause=- kind=Request outcome=Success cache=Miss cacheReason=NoStore\n"
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_yield_one_line(
            path in prop::collection::vec(any::<u8>(), 0..60), agent in prop::collection::vec(any::<u8>(), 0..60),
            micros in 0u64..10_000_000,
        ) {
            let record = LogRecord {
                path: Some(&path),
                user_agent: Some(&agent),
                duration: Duration::from_micros(micros),
                ..EMPTY_RECORD
            };
            let text = format_line(AccessLogFormat::Text, &record);
            prop_assert_eq!(text.find('\n'), Some(text.len() - 1));
            let json = format_line(AccessLogFormat::Json, &record);
            prop_assert_eq!(json.find('\n'), Some(json.len() - 1));
            let value: Value = serde_json::from_str(&json).unwrap();
            prop_assert_eq!(value["userAgent"].as_str().unwrap(), String::from_utf8_lossy(&agent));
            prop_assert_eq!(value["durationSeconds"].as_f64().unwrap(), micros as f64 / 1e6);
        }
    }

    #[test]
    fn truncates_long_fields() {
        let path = [b'/'; 60_000];
        let record =
            LogRecord { path: Some(&path), user_agent: Some(&path), host: Some(&path), ..EMPTY_RECORD };
        assert!(format_line(AccessLogFormat::Json, &record).len() < MAX_PATH_LEN + 2 * MAX_FIELD_LEN + 512);
    }
}
