//! Access log for TCP and UDP listeners. Each connection or session gets one line when it closes, for
//! whatever reason. The fields match those of the HTTP access log where they apply. Payload is never logged.

use std::{net::SocketAddr, time::Duration};

use crds::{
    config::{AccessLogFormat, ConnectionLog},
    diagnosis::Outcome,
};
use sidecar_core::telemetry::{
    log_buffer::AccessLogBuffer, log_line::AccessLogLine, log_writer::AccessLogWriter,
};

/// Client-supplied server names are truncated to this many bytes.
const MAX_HOST_LEN: usize = 256;

/// Samples and writes the access log entries of one listener.
#[derive(Debug)]
pub struct ConnectionLogger {
    format: AccessLogFormat,
    errors_only: bool,
    sample_one_in: usize,
    writer: AccessLogWriter,
}

/// The access log entry for one connection or session.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogRecord<'a> {
    /// `Connection` for TCP, and `Session` for UDP.
    pub(super) kind: &'static str,
    pub(super) listener: &'a str,
    /// `None` for Unix socket clients.
    pub(super) client: Option<SocketAddr>,
    /// The TLS server name (SNI) sent by the client.
    pub(super) host: Option<&'a str>,
    /// The identity in the client's verified certificate.
    pub(super) client_id: Option<&'a str>,
    /// Bytes received from the client.
    pub(super) received_bytes: u64,
    /// Bytes sent to the client.
    pub(super) sent_bytes: u64,
    pub(super) duration: Duration,
    /// Time taken to connect to a backend, including time spent queued.
    pub(super) connect_duration: Option<Duration>,
    pub(super) site: Option<&'a str>,
    /// The last backend tried.
    pub(super) backend: Option<&'a str>,
    /// Number of backends tried.
    pub(super) attempts: u32,
    /// The failure cause, or `None` after a clean close.
    pub(super) cause: Option<&'a str>,
    /// `None` for UDP, and for a client that never asked for a backend.
    pub(super) outcome: Option<Outcome>,
}

impl ConnectionLogger {
    pub fn new(settings: &ConnectionLog, writer: &AccessLogWriter) -> Self {
        Self {
            format: settings.format,
            errors_only: settings.errors_only,
            sample_one_in: settings.sample_one_in.get() as usize,
            writer: writer.clone(),
        }
    }

    /// Returns whether to log a connection or session. Failures are always logged. `random(n)` must return a
    /// number in `0..n`.
    pub(super) fn should_log(&self, failed: bool, random: impl FnOnce(usize) -> usize) -> bool {
        failed || !self.errors_only && (self.sample_one_in == 1 || random(self.sample_one_in) == 0)
    }

    pub(super) fn write(&self, log_buffer: &mut AccessLogBuffer, record: &LogRecord<'_>) {
        log_buffer.add(&self.writer, record.duration, |out, time| write_line(out, self.format, time, record));
    }
}

/// Appends one log line to `out`. `time` is the start time of the connection or session.
fn write_line(out: &mut Vec<u8>, format: AccessLogFormat, time: &[u8], record: &LogRecord<'_>) {
    let host = record.host.map(str::as_bytes);
    let mut line = AccessLogLine::new(out, format);
    line.write_unescaped("time", Some(time));
    line.write_text("listener", Some(record.listener.as_bytes()));
    line.write_display("client", record.client.as_ref());
    line.write_text("host", host.map(|host| host.get(..MAX_HOST_LEN).unwrap_or(host)));
    line.write_number("receivedBytes", Some(record.received_bytes));
    line.write_number("sentBytes", Some(record.sent_bytes));
    line.write_seconds("durationSeconds", Some(record.duration));
    line.write_seconds("connectSeconds", record.connect_duration);
    line.write_text("site", record.site.map(str::as_bytes));
    line.write_text("backend", record.backend.map(str::as_bytes));
    line.write_number("tries", Some(record.attempts.into()));
    line.write_unescaped("cause", record.cause.map(str::as_bytes));
    line.write_unescaped("kind", Some(record.kind.as_bytes()));
    if let Some(id) = record.client_id {
        line.write_text("clientId", Some(id.as_bytes()));
    }
    if let Some(outcome) = record.outcome {
        line.write_unescaped("outcome", Some(outcome.label().as_bytes()));
    }
    line.finish();
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    fn format_line(format: AccessLogFormat, record: &LogRecord<'_>) -> String {
        let mut out = Vec::new();
        write_line(&mut out, format, b"2026-11-22T05:30:00.123Z", record);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn json_and_text_have_same_fields() {
        let backend = "10.0.0.7:5432";
        let record = LogRecord {
            kind: "Connection",
            listener: "db",
            client: Some(([127, 0, 0, 1], 40000).into()),
            host: Some("db.example.com"),
            client_id: None,
            received_bytes: 1024,
            sent_bytes: 7,
            duration: Duration::from_micros(1_000_042),
            connect_duration: Some(Duration::from_micros(350)),
            site: Some("all"),
            backend: Some(backend),
            attempts: 2,
            cause: Some("BackendBroke"),
            outcome: Some(Outcome::Success),
        };
        assert_eq!(
            format_line(AccessLogFormat::Json, &record),
            "{\"time\":\"2026-11-22T05:30:00.123Z\",\"listener\":\"db\",\"client\":\"127.0.0.1:40000\",\"host\":\"db.example.com\",\
             \"receivedBytes\":1024,\"sentBytes\":7,\"durationSeconds\":1.000042,\"connectSeconds\":0.000350,\"site\":\"all\",\
             \"backend\":\"10.0.0.7:5432\",\"tries\":2,\"cause\":\"BackendBroke\",\"kind\":\"Connection\",\"outcome\":\"Success\"}\n"
        );
        assert_eq!(
            format_line(AccessLogFormat::Text, &record),
            "time=2026-11-22T05:30:00.123Z listener=db client=127.0.0.1:40000 host=db.example.com receivedBytes=1024 \
             sentBytes=7 durationSeconds=1.000042 connectSeconds=0.000350 site=all backend=10.0.0.7:5432 tries=2 \
             cause=BackendBroke kind=Connection outcome=Success\n"
        );
        let minimal = LogRecord {
            client: None,
            host: None,
            connect_duration: None,
            site: None,
            backend: None,
            cause: None,
            ..record
        };
        let json: serde_json::Value =
            serde_json::from_str(&format_line(AccessLogFormat::Json, &minimal)).unwrap();
        for field in ["client", "host", "connectSeconds", "site", "backend", "cause"] {
            assert!(json[field].is_null(), "{field}");
        }
    }

    #[test]
    fn sampling_never_skips_failures() {
        let writer = AccessLogWriter::start(std::io::sink(), &mut Default::default()).unwrap();
        for (errors_only, one_in, failed, random, expected) in [
            (false, 1, false, 0, true),
            (false, 1, true, 0, true),
            (false, 10, false, 0, true),
            (false, 10, false, 9, false),
            (false, 10, true, 9, true),
            (true, 1, false, 0, false),
            (true, 1, true, 0, true),
            (true, 10, true, 9, true),
        ] {
            let sample_one_in = NonZeroU32::new(one_in).unwrap();
            let access = ConnectionLogger::new(
                &ConnectionLog { errors_only, sample_one_in, ..ConnectionLog::default() },
                &writer,
            );
            assert_eq!(
                access.should_log(failed, |_| random),
                expected,
                "{errors_only} {one_in} {failed} {random}"
            );
        }
    }
}
