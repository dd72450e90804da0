//! Converts a log record into a span, following the OpenTelemetry conventions for HTTP servers.

use std::{
    net::IpAddr,
    time::{SystemTime, UNIX_EPOCH},
};

use http::uri::Authority;
use opentelemetry_proto::tonic::{
    common::v1::KeyValue,
    trace::v1::{Span, Status, span::SpanKind, status::StatusCode},
};
use sidecar_core::telemetry::spans::{int_attribute, string_attribute};

use super::{line::LogRecord, redact::QueryRedactor};
use crate::filters::trace::TraceContext;

/// Methods that are used as span names. All others share one name, so that clients cannot inflate
/// cardinality.
const KNOWN_METHODS: [&str; 10] =
    ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "QUERY", "TRACE"];

/// Maximum length of a span attribute value. Longer values are truncated.
const MAX_ATTRIBUTE_LEN: usize = 1024;

/// Span data that the log record does not contain.
pub(super) struct SpanDetails<'a> {
    pub(super) trace: &'a TraceContext,
    pub(super) client: Option<IpAddr>,
    /// The client's port, unless the request came through a proxy.
    pub(super) port: Option<u16>,
    /// Whether the client uses TLS.
    pub(super) is_tls: bool,
    pub(super) ended_at: SystemTime,
    pub(super) redactor: &'a QueryRedactor,
}

/// Builds the span for a request. Returns `None` if its trace is not recorded.
pub(super) fn build_span(record: &LogRecord<'_>, details: &SpanDetails<'_>) -> Option<Span> {
    let ids = details.trace.span_ids()?;
    let started = details.ended_at.checked_sub(record.duration).unwrap_or(UNIX_EPOCH);
    let method = record.method.map(to_truncated_string);
    let known_method = method
        .as_deref()
        .and_then(|method| KNOWN_METHODS.iter().find(|known_method| **known_method == method));
    // A request that the client aborted is not a server error.
    let failed = record.status.is_none_or(|status| status >= 500) || record.cause == Some("BackendBroke");
    let failed = failed || record.grpc_status.is_some_and(|status| status.http_status() >= 500);
    let failed = failed && record.cause != Some("ClientGone");
    Some(Span {
        trace_id: ids.trace_id.to_vec(),
        span_id: ids.span_id.to_vec(),
        parent_span_id: ids.parent_span_id.map(|parent| parent.to_vec()).unwrap_or_default(),
        flags: if ids.parent_span_id.is_some() { 0x301 } else { 0x101 },
        name: known_method.copied().unwrap_or("HTTP").to_owned(),
        kind: SpanKind::Server.into(),
        start_time_unix_nano: unix_nanos(started),
        end_time_unix_nano: unix_nanos(details.ended_at),
        attributes: attributes(record, details, method.as_deref(), known_method.copied(), failed),
        status: failed.then(|| Status { code: StatusCode::Error.into(), message: String::new() }),
        ..Span::default()
    })
}

fn attributes(
    record: &LogRecord<'_>,
    details: &SpanDetails<'_>,
    method: Option<&str>,
    known_method: Option<&str>,
    failed: bool,
) -> Vec<KeyValue> {
    let mut attributes = vec![
        string_attribute("http.request.method", known_method.unwrap_or("_OTHER")),
        string_attribute("url.scheme", if details.is_tls { "https" } else { "http" }),
        int_attribute("http.request.body.size", record.received_bytes),
        int_attribute("http.response.body.size", record.sent_bytes),
        string_attribute("sidecar.listener", record.listener),
    ];
    let mut add =
        |name: &str, value: Option<&str>| attributes.extend(value.map(|value| string_attribute(name, value)));
    add("http.request.method_original", method.filter(|_| known_method.is_none()));
    let path = record.path.map(|path| {
        let mut redacted = Vec::new();
        details.redactor.write_redacted(path, |piece| redacted.extend_from_slice(piece));
        to_truncated_string(&redacted)
    });
    let (path, query) = path.as_deref().map(|path| path.split_once('?').unwrap_or((path, ""))).unzip();
    add("url.path", path);
    add("url.query", query.filter(|query| !query.is_empty()));
    let host = record.host.and_then(|host| Authority::try_from(host).ok());
    add("server.address", host.as_ref().map(|host| host.host().trim_matches(['[', ']'])));
    let client = details.client.map(|client| client.to_canonical().to_string());
    add("client.address", client.as_deref());
    add("user_agent.original", record.user_agent.map(to_truncated_string).as_deref());
    add("sidecar.site", record.site);
    add("sidecar.backend", record.backend.map(ToString::to_string).as_deref());
    let status = record.status.map(|status| status.to_string());
    let grpc_status = record.grpc_status.map(|status| status.name());
    add("error.type", failed.then(|| record.cause.or(grpc_status).or(status.as_deref()).unwrap_or("_OTHER")));
    let mut add_number =
        |name: &str, value: Option<u64>| attributes.extend(value.map(|value| int_attribute(name, value)));
    add_number("server.port", host.as_ref().and_then(Authority::port_u16).map(u64::from));
    add_number("client.port", details.port.map(u64::from));
    add_number("http.response.status_code", record.status.map(u64::from));
    add_number("rpc.grpc.status_code", record.grpc_status.map(|status| status.code().into()));
    add_number(
        "http.request.resend_count",
        record.tries.checked_sub(1).filter(|resends| *resends > 0).map(u64::from),
    );
    attributes
}

fn to_truncated_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..MAX_ATTRIBUTE_LEN).unwrap_or(bytes)).into_owned()
}

fn unix_nanos(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}
