//! The parts of gRPC over HTTP/2 that a proxy reads: status and timeout.

use http2::Reason;

/// The name of each status code and its HTTP equivalent according to `google.rpc.Code`.
const STATUS_CODES: [(&str, u16); 17] = [
    ("OK", 200),
    ("CANCELLED", 499),
    ("UNKNOWN", 500),
    ("INVALID_ARGUMENT", 400),
    ("DEADLINE_EXCEEDED", 504),
    ("NOT_FOUND", 404),
    ("ALREADY_EXISTS", 409),
    ("PERMISSION_DENIED", 403),
    ("RESOURCE_EXHAUSTED", 429),
    ("FAILED_PRECONDITION", 400),
    ("ABORTED", 409),
    ("OUT_OF_RANGE", 400),
    ("UNIMPLEMENTED", 501),
    ("INTERNAL", 500),
    ("UNAVAILABLE", 503),
    ("DATA_LOSS", 500),
    ("UNAUTHENTICATED", 401),
];

/// The result of a gRPC call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrpcStatus(u8);

impl GrpcStatus {
    pub const COUNT: usize = STATUS_CODES.len();

    pub const OK: Self = Self(0);
    pub const CANCELLED: Self = Self(1);
    pub const UNKNOWN: Self = Self(2);
    pub const DEADLINE_EXCEEDED: Self = Self(4);
    pub(crate) const PERMISSION_DENIED: Self = Self(7);
    pub const RESOURCE_EXHAUSTED: Self = Self(8);
    pub(crate) const UNIMPLEMENTED: Self = Self(12);
    pub const INTERNAL: Self = Self(13);
    pub const UNAVAILABLE: Self = Self(14);
    pub(crate) const UNAUTHENTICATED: Self = Self(16);

    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT as u8).map(Self)
    }

    /// Parses a `grpc-status` value. Like gRPC clients, treats any undefined value as UNKNOWN.
    pub(super) fn parse(value: &[u8]) -> Self {
        let number = str::from_utf8(value).ok().and_then(|text| text.parse::<u8>().ok());
        number.filter(|number| usize::from(*number) < Self::COUNT).map_or(Self::UNKNOWN, Self)
    }

    /// Returns the status that a client reports for a stream that was reset with this error code.
    pub fn from_reset(reason: Reason) -> Self {
        match reason {
            Reason::CANCEL => Self::CANCELLED,
            Reason::REFUSED_STREAM => Self::UNAVAILABLE,
            Reason::ENHANCE_YOUR_CALM => Self::RESOURCE_EXHAUSTED,
            Reason::INADEQUATE_SECURITY => Self::PERMISSION_DENIED,
            _ => Self::INTERNAL,
        }
    }

    pub fn code(self) -> u8 {
        self.0
    }

    pub fn name(self) -> &'static str {
        STATUS_CODES[usize::from(self.0)].0
    }

    /// Returns the equivalent HTTP status, which classifies the call as a success, client error or server
    /// error.
    pub fn http_status(self) -> u16 {
        STATUS_CODES[usize::from(self.0)].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::RequestHead;

    fn post_with_header(name: &str, value: &str) -> RequestHead {
        let mut request = RequestHead::default();
        request.parse(format!("POST / HTTP/1.1\r\nHost: a\r\n{name}: {value}\r\n\r\n").as_bytes()).unwrap();
        request
    }

    #[test]
    fn undefined_status_is_unknown() {
        let parsed =
            ["0", "16", "17", "-1", "", "ok"].map(|value| GrpcStatus::parse(value.as_bytes()).name());
        assert_eq!(parsed, ["OK", "UNAUTHENTICATED", "UNKNOWN", "UNKNOWN", "UNKNOWN", "UNKNOWN"]);
    }

    #[test]
    fn grpc_web_is_not_a_grpc_call() {
        let types = ["application/grpc", "application/grpc+proto", "application/grpc-web", "text/plain"];
        assert_eq!(
            types.map(|name| post_with_header("content-type", name).is_grpc_call),
            [true, true, false, false]
        );
    }

    #[test]
    fn parses_grpc_timeout_units() {
        let micros = ["2H", "3M", "4S", "200m", "7u", "9000n", "5", "m", "1x"].map(|value| {
            post_with_header("grpc-timeout", value).grpc_timeout().map_or(0, |timeout| timeout.as_micros())
        });
        assert_eq!(micros, [7_200_000_000, 180_000_000, 4_000_000, 200_000, 7, 9, 0, 0, 0]);
    }
}
