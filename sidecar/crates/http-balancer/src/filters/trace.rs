//! W3C Trace Context propagation. A valid `traceparent` is kept; otherwise a new trace starts here. If the
//! trace is recorded, the sidecar adds its own span as the parent of the backend's span.

use crds::config::Tracing;
use sidecar_http_types::message::{HeaderFields, RequestHead, write_header_line};

use super::{FilterAction, FilterContext};

const TRACEPARENT: &str = "traceparent";
/// The `tracestate` header. It is removed when a new trace starts, because it describes the old trace.
const TRACESTATE: &str = "tracestate";

/// Length of a version 00 `traceparent` value: `00-<32-digit trace ID>-<16-digit parent span ID>-<2-digit
/// flags>`.
const TRACEPARENT_LEN: usize = 55;
const TRACE_ID_RANGE: std::ops::Range<usize> = 3..35;
const SPAN_ID_RANGE: std::ops::Range<usize> = 36..52;

/// The `sampled` and `random-trace-id` flags.
const KNOWN_FLAGS: u128 = 0b11;

/// Attaches a trace context to the request. `export_enabled` is `true` if sampled spans are sent to a
/// collector.
pub(super) fn on_request(
    tracing: Option<&Tracing>,
    export_enabled: bool,
    context: &mut FilterContext<'_>,
) -> FilterAction<'static> {
    if let Some(tracing) = tracing {
        let sample_one_in = tracing.sample_one_in.get() as usize;
        let fields = &context.request.fields;
        let trace = context
            .state
            .with_rng(|rng| TraceContext::from_headers(fields, sample_one_in, export_enabled, rng));
        trace.propagate(
            context.request,
            &mut context.changes.removed_headers,
            &mut context.changes.added_headers,
        );
        context.trace = Some(trace);
    }
    FilterAction::Continue
}

/// The trace context of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TraceContext {
    traceparent: [u8; TRACEPARENT_LEN],
    /// Whether the trace starts at this sidecar, which must then add the `traceparent` header.
    is_root: bool,
    /// Whether the sidecar exports its own span. If so, `traceparent` holds that span's ID.
    exports_span: bool,
    /// The span ID that the client sent.
    parent_span_id: Option<[u8; 8]>,
}

/// The IDs of a recorded span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpanIds {
    pub(crate) trace_id: [u8; 16],
    pub(crate) span_id: [u8; 8],
    pub(crate) parent_span_id: Option<[u8; 8]>,
}

impl TraceContext {
    /// Continues the trace in `fields` or starts a new one. One in `sample_one_in` new traces is sampled, and
    /// sampled traces are recorded if export is enabled.
    pub(crate) fn from_headers(
        fields: &HeaderFields,
        sample_one_in: usize,
        export_enabled: bool,
        rng: &mut fastrand::Rng,
    ) -> Self {
        let mut values = fields.get_all("traceparent");
        let trace = match (values.next().and_then(parse_traceparent), values.next()) {
            (Some(value), None) => {
                Self { traceparent: value, is_root: false, exports_span: false, parent_span_id: None }
            }
            _ => Self::new_root(rng.usize(..sample_one_in) == 0, rng),
        };
        if export_enabled && trace.is_sampled() { trace.with_recorded_span(rng) } else { trace }
    }

    fn is_sampled(&self) -> bool {
        matches!(self.traceparent[54], b'1' | b'3' | b'5' | b'7' | b'9' | b'b' | b'd' | b'f')
    }

    /// Starts the sidecar's span in this trace, using the version 00 format.
    fn with_recorded_span(mut self, rng: &mut fastrand::Rng) -> Self {
        if !self.is_root {
            self.parent_span_id =
                u64::try_from(parse_hex(&self.traceparent[SPAN_ID_RANGE])).ok().map(u64::to_be_bytes);
            write_hex(rng.u64(1..).into(), &mut self.traceparent[SPAN_ID_RANGE]);
            if self.traceparent[..2] != *b"00" {
                // Downgrade a newer version, keeping only the known flags.
                let flags = parse_hex(&self.traceparent[53..]) & KNOWN_FLAGS;
                write_hex(flags, &mut self.traceparent[53..]);
                self.traceparent[..2].copy_from_slice(b"00");
            }
        }
        Self { exports_span: true, ..self }
    }

    /// Returns the IDs to export, or `None` if the trace is not recorded.
    pub(crate) fn span_ids(&self) -> Option<SpanIds> {
        let span_id =
            u64::try_from(parse_hex(&self.traceparent[SPAN_ID_RANGE])).ok().filter(|_| self.exports_span)?;
        let trace_id = parse_hex(&self.traceparent[TRACE_ID_RANGE]).to_be_bytes();
        Some(SpanIds { trace_id, span_id: span_id.to_be_bytes(), parent_span_id: self.parent_span_id })
    }

    fn new_root(sampled: bool, rng: &mut fastrand::Rng) -> Self {
        let mut value = *b"00-00000000000000000000000000000000-0000000000000000-00";
        // An all-zero ID is invalid.
        write_hex(rng.u128(1..), &mut value[TRACE_ID_RANGE]);
        write_hex(rng.u64(1..).into(), &mut value[SPAN_ID_RANGE]);
        value[54] = b'0' + u8::from(sampled);
        Self { traceparent: value, is_root: true, exports_span: false, parent_span_id: None }
    }

    /// Returns the trace ID as 32 hexadecimal digits.
    pub(crate) fn trace_id(&self) -> &[u8] {
        &self.traceparent[TRACE_ID_RANGE]
    }

    /// Sets `traceparent` on the upstream request by appending to `removed` and `added`. If the client signed
    /// `traceparent`, it is left unchanged, and the backend's span becomes a direct child of the client's
    /// span.
    pub(crate) fn propagate(
        &self,
        request: &RequestHead,
        removed: &mut Vec<&'static str>,
        added: &mut Vec<u8>,
    ) {
        if !self.is_root && !self.exports_span {
            return;
        }
        let signature = request.signature();
        if signature.covers(TRACEPARENT.as_bytes()) {
            return;
        }
        removed.push(TRACEPARENT);
        if self.is_root && !signature.covers(TRACESTATE.as_bytes()) {
            removed.push(TRACESTATE);
        }
        write_header_line(added, TRACEPARENT, self.traceparent);
    }
}

/// Validates a `traceparent` and returns its version 00 fields. Later versions may append more.
fn parse_traceparent(value: &[u8]) -> Option<[u8; TRACEPARENT_LEN]> {
    let (first, rest) = value.split_first_chunk::<TRACEPARENT_LEN>()?;
    let is_hex = |digits: &[u8]| digits.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    let is_id = |digits: &[u8]| is_hex(digits) && digits.iter().any(|digit| *digit != b'0');
    let has_valid_suffix = match &first[..2] {
        b"00" => rest.is_empty(),
        b"ff" => false,
        _ => rest.first().is_none_or(|next| *next == b'-'),
    };
    let valid = has_valid_suffix
        && is_hex(&first[..2])
        && [2, 35, 52].iter().all(|at| first[*at] == b'-')
        && is_id(&first[TRACE_ID_RANGE])
        && is_id(&first[36..52])
        && is_hex(&first[53..]);
    valid.then_some(*first)
}

fn parse_hex(digits: &[u8]) -> u128 {
    let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0);
    digits.iter().fold(0, |value, byte| value << 4 | u128::from(digit(*byte)))
}

fn write_hex(mut value: u128, out: &mut [u8]) {
    for digit in out.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(value % 16) as usize];
        value /= 16;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sidecar_http_types::message::RequestEdits;

    use super::*;

    const VALID: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    /// Returns the trace of a request with these headers, and the request that the backend receives.
    fn forwarded(fields: &str, sample_one_in: usize) -> (TraceContext, String) {
        let mut head = RequestHead::default();
        head.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n").as_bytes()).unwrap().unwrap();
        let trace =
            TraceContext::from_headers(&head.fields, sample_one_in, false, &mut fastrand::Rng::with_seed(7));
        let mut removed = Vec::new();
        let mut lines = Vec::new();
        let mut out = Vec::new();
        trace.propagate(&head, &mut removed, &mut lines);
        head.write(
            &mut out,
            RequestEdits { omitted_headers: &removed, extra_lines: &lines, ..RequestEdits::default() },
        );
        (trace, String::from_utf8(out).unwrap())
    }

    #[test]
    fn forwards_valid_traceparent_unchanged() {
        for value in [
            VALID,
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00",
            "01-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-ff",
            "cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-what.comes",
        ] {
            let fields = format!("TraceParent: {value}\r\ntracestate: a=1,b=2\r\n");
            let (trace, request) = forwarded(&fields, 1);
            assert_eq!(trace.trace_id(), b"0af7651916cd43dd8448eb211c80319c");
            assert_eq!(request, format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n"));
        }
    }

    #[test]
    fn invalid_traceparent_starts_new_trace() {
        let twice = format!("traceparent: {VALID}\r\nTraceparent: {VALID}\r\n");
        for fields in [
            "",
            "traceparent: \r\n",
            "traceparent: 00-00000000000000000000000000000000-b7ad6b7169203331-01\r\n",
            "traceparent: 00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01\r\n",
            "traceparent: 00-0AF7651916CD43DD8448EB211C80319C-B7AD6B7169203331-01\r\n",
            "traceparent: ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\n",
            "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more\r\n",
            "traceparent: cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01.more\r\n",
            "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-0x\r\n",
            "traceparent: 00_0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\n",
            "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331\r\n",
            &twice,
        ] {
            let (trace, request) = forwarded(&format!("{fields}TraceState: a=1\r\n"), 1);
            let id = std::str::from_utf8(trace.trace_id()).unwrap();
            let lines: Vec<&str> = request.lines().collect();
            let [_, "Host: a", line, ""] = lines[..] else { panic!("{lines:?}") };
            let value = line.strip_prefix("traceparent: ").unwrap();
            assert!(value.starts_with(&format!("00-{id}-")) && value.ends_with("-01"), "{value}");
            assert!(parse_traceparent(value.as_bytes()).is_some(), "{value}");
        }
    }

    proptest! {
        #[test]
        fn new_traces_are_valid_and_unique(seed: u64, sampled: bool) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let a = TraceContext::new_root(sampled, &mut rng);
            let b = TraceContext::new_root(sampled, &mut rng);
            prop_assert_eq!(parse_traceparent(&a.traceparent), Some(a.traceparent));
            prop_assert_eq!(a.traceparent[54] == b'1', sampled);
            prop_assert_ne!(a.trace_id(), b.trace_id());
        }
    }

    #[test]
    fn recorded_trace_gets_sidecar_span() {
        let mut head = RequestHead::default();
        let text = format!("GET / HTTP/1.1\r\nHost: a\r\ntraceparent: {VALID}\r\ntracestate: a=1\r\n\r\n");
        head.parse(text.as_bytes()).unwrap().unwrap();
        let mut rng = fastrand::Rng::with_seed(1);
        let trace = TraceContext::from_headers(&head.fields, 1, true, &mut rng);
        let ids = trace.span_ids().unwrap();
        assert_eq!(ids.trace_id, 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c_u128.to_be_bytes());
        assert_eq!(ids.parent_span_id, Some(0xb7ad_6b71_6920_3331_u64.to_be_bytes()));
        let mut removed = Vec::new();
        let mut lines = Vec::new();
        trace.propagate(&head, &mut removed, &mut lines);
        assert_eq!(removed, [TRACEPARENT], "tracestate must be preserved");
        let span_id = format!("{:016x}", u64::from_be_bytes(ids.span_id));
        assert_eq!(
            String::from_utf8(lines).unwrap(),
            format!("traceparent: 00-0af7651916cd43dd8448eb211c80319c-{span_id}-01\r\n")
        );
        for (value, flags) in [("00", "03"), ("00", "ff"), ("cc", "ff")] {
            let text = VALID.replacen("00", value, 1).replace("-01", &format!("-{flags}"));
            let trace = TraceContext { traceparent: parse_traceparent(text.as_bytes()).unwrap(), ..trace }
                .with_recorded_span(&mut rng);
            let expected = if value == "00" { flags } else { "03" };
            assert!(
                trace.traceparent.starts_with(b"00-") && trace.traceparent.ends_with(expected.as_bytes()),
                "{text}"
            );
        }
        let root =
            TraceContext::from_headers(&RequestHead::default().fields, 1, true, &mut rng).span_ids().unwrap();
        assert_eq!(root.parent_span_id, None);
        assert!(
            TraceContext::from_headers(&RequestHead::default().fields, usize::MAX, true, &mut rng)
                .span_ids()
                .is_none()
        );
    }

    #[test]
    fn samples_new_traces_at_configured_rate() {
        let mut head = RequestHead::default();
        head.parse(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap().unwrap();
        let mut rng = fastrand::Rng::with_seed(1);
        let sampled = (0..10_000)
            .filter(|_| TraceContext::from_headers(&head.fields, 10, false, &mut rng).traceparent[54] == b'1')
            .count();
        assert!((800..1200).contains(&sampled), "{sampled}");
    }
}
