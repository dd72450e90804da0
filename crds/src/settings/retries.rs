//! Retry settings, and the handling of clients that half-close.

use std::ops::RangeInclusive;

use crate::{schema, units::Duration};

pub const MAX_RETRY_ATTEMPTS: u32 = 10;

/// The HTTP statuses that a [`RetryPolicy`] may list.
pub const RETRY_CODE_RANGE: RangeInclusive<u16> = 400..=599;

/// An HTTP method in upper case.
pub const METHOD_PATTERN: &str = "^[A-Z][A-Z0-9_-]*$";

/// Which requests a listener retries, how many times and after what delay.
#[apply(api_object_with_defaults)]
pub struct RetrySettings {
    /// If true, a GET or HEAD is retried on another backend whenever `timeouts.firstByte` expires. Use it for
    /// servers that always respond quickly, such as object stores. If false, with the default firstByte of
    /// 5s, a retry happens only if the backend fails a probe while another backend passes one.
    pub slow: bool,

    #[serde(flatten)]
    pub policy: RetryPolicy,
}

/// Which requests a route retries, how many times and after what delay. An unset field takes its value from
/// the listener's `retries`; the defaults apply only if it is unset there too.
#[apply(api_object_with_defaults)]
pub struct RetryPolicy {
    /// Maximum number of retries after the first try. Defaults to `2`. Even with 0, a request may be retried
    /// if no backend could have processed it.
    #[schemars(range(max = MAX_RETRY_ATTEMPTS))]
    pub attempts: Option<u32>,

    /// HTTP statuses, from 400 to 599, that trigger a retry. Defaults to 502, 503 and 504.
    #[schemars(
        length(max = 200),
        inner(range(min = *RETRY_CODE_RANGE.start(), max = *RETRY_CODE_RANGE.end())),
        transform = schema::atomic_list
    )]
    pub codes: Option<Vec<u16>>,

    /// gRPC statuses, such as UNAVAILABLE, that trigger a retry regardless of `methods`. The status must
    /// arrive before any response headers. Defaults to none.
    #[schemars(length(max = 16), transform = schema::atomic_list)]
    pub grpc_codes: Option<Vec<GrpcCode>>,

    /// HTTP methods, in uppercase, that are safe to retry after a backend has received the request. Bodies up
    /// to 64 KiB are replayed. Defaults to GET, HEAD and OPTIONS without a body.
    #[schemars(
        length(max = 16),
        inner(length(min = 1, max = 32), regex(pattern = METHOD_PATTERN)),
        transform = schema::atomic_list
    )]
    pub methods: Option<Vec<String>>,

    /// Minimum delay before a retry. It doubles with each retry, up to ten times this value, and is jittered.
    /// Defaults to no delay.
    pub backoff: Option<Duration>,
}

/// A gRPC status other than OK.
#[apply(api_enum)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum GrpcCode {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl GrpcCode {
    /// Returns the value of `grpc-status`.
    pub fn number(self) -> u8 {
        self as u8
    }
}

/// Whether a request is answered or canceled when its client half-closes the connection.
#[apply(api_enum_with_default)]
pub enum OnClientClose {
    #[default]
    Answer,
    Cancel,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn grpc_codes_match_specification() {
        let names = "[CANCELLED, UNKNOWN, INVALID_ARGUMENT, DEADLINE_EXCEEDED, NOT_FOUND, ALREADY_EXISTS, \
                     PERMISSION_DENIED, RESOURCE_EXHAUSTED, FAILED_PRECONDITION, ABORTED, OUT_OF_RANGE, \
                     UNIMPLEMENTED, INTERNAL, UNAVAILABLE, DATA_LOSS, UNAUTHENTICATED]";
        let codes: Vec<GrpcCode> = serde_yaml::from_str(names).unwrap();
        assert!(codes.into_iter().map(GrpcCode::number).eq(1..=16));
    }

    #[test]
    fn only_set_retry_fields_are_serialized() {
        for fields in [
            json!({"slow": true}),
            json!({"slow": false, "attempts": 0, "codes": []}),
            json!({"slow": false, "grpcCodes": ["UNAVAILABLE"], "methods": ["PUT"], "backoff": "100ms"}),
        ] {
            let retries: RetrySettings = serde_json::from_value(fields.clone()).unwrap();
            assert_eq!(serde_json::to_value(retries).unwrap(), fields);
        }
    }
}
