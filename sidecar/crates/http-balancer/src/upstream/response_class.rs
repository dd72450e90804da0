//! Classifies responses for retries and backend health. Performs no I/O.

use sidecar_core::balance::AttemptOutcome;
use sidecar_http_types::message::ResponseHead;

/// Number of body bytes searched for the S3 error code. S3 error documents are shorter than this.
pub(crate) const MAX_INSPECTED_BODY_BYTES: usize = 4 * 1024;

/// The meaning of a response for the health of the backend that sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseClass {
    Served,
    /// The backend blames the request, which is not a backend failure.
    Refused,
    /// The server is throttling the client. The response is forwarded and is not a backend failure.
    SlowDown,
    /// A server error that the request itself may have caused, such as 500.
    Failed,
    /// The backend is unavailable (502, 503 or 504), but another one may succeed.
    Unavailable,
}

impl ResponseClass {
    /// Classifies a response. `body` is the start of its body, and matters only for a 503.
    pub(crate) fn from_response(response: &ResponseHead, body: &[u8]) -> Self {
        match response.status {
            503 if is_slow_down(response, body) => Self::SlowDown,
            status => Self::from_status(status),
        }
    }

    pub(super) fn from_status(status: u16) -> Self {
        match status {
            502..=504 => Self::Unavailable,
            429 => Self::SlowDown,
            // 501 Not Implemented is not a backend failure.
            400..=499 | 501 => Self::Refused,
            500.. => Self::Failed,
            _ => Self::Served,
        }
    }

    /// Returns the outcome for the backend's health, assuming that the response completes.
    pub(crate) fn outcome(self) -> AttemptOutcome {
        match self {
            Self::Served => AttemptOutcome::Success,
            Self::Refused => AttemptOutcome::ClientError,
            Self::SlowDown => AttemptOutcome::Throttled,
            Self::Failed => AttemptOutcome::ServerError,
            Self::Unavailable => AttemptOutcome::Unavailable,
        }
    }
}

/// Checks for the `SlowDown` error code. The response to a HEAD has it only in its status line, or in a header from MinIO.
/// MinIO sets `Retry-After` on every 503, so that header cannot identify throttling.
fn is_slow_down(response: &ResponseHead, body: &[u8]) -> bool {
    const SLOW_DOWN_TAG: &[u8] = b"<Code>SlowDown";
    let is_slow_down_code = |value: &[u8]| value.starts_with(b"SlowDown");
    response.reason_phrase().eq_ignore_ascii_case(b"Slow Down")
        || response.fields.get("x-minio-error-code").is_some_and(is_slow_down_code)
        || memchr::memmem::find(&body[..body.len().min(MAX_INSPECTED_BODY_BYTES)], SLOW_DOWN_TAG).is_some()
}

#[cfg(test)]
mod tests {
    use sidecar_http_types::message::RequestHead;

    use super::*;

    #[test]
    fn classifies_by_status_and_error_code() {
        let mut request = RequestHead::default();
        request.parse(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let slow_down = "<?xml version=\"1.0\"?>\n<Error><Code>SlowDownRead</Code></Error>";
        let unavailable = "<Error><Code>ServiceUnavailable</Code></Error>";
        for (status, header, body, expected) in [
            (200, "", "", ResponseClass::Served),
            (404, "", "", ResponseClass::Refused),
            (429, "", "", ResponseClass::SlowDown),
            (500, "", slow_down, ResponseClass::Failed),
            (501, "", "", ResponseClass::Refused),
            (502, "", slow_down, ResponseClass::Unavailable),
            (503, "", "", ResponseClass::Unavailable),
            (503, "", unavailable, ResponseClass::Unavailable),
            (503, "", slow_down, ResponseClass::SlowDown),
            (503, "x-minio-error-code: SlowDownWrite\r\n", "", ResponseClass::SlowDown),
            (503, "x-minio-error-code: ServerNotInitialized\r\n", "", ResponseClass::Unavailable),
            (504, "", "", ResponseClass::Unavailable),
            (507, "", "", ResponseClass::Failed),
        ] {
            let mut response = ResponseHead::default();
            let head = format!("HTTP/1.1 {status} X\r\nRetry-After: 120\r\n{header}\r\n");
            response.parse(head.as_bytes(), &request).unwrap();
            assert_eq!(
                ResponseClass::from_response(&response, body.as_bytes()),
                expected,
                "{status} {header} {body}"
            );
        }
        let mut response = ResponseHead::default();
        response.parse(b"HTTP/1.1 503 X\r\n\r\n", &request).unwrap();
        let padded = [vec![b' '; MAX_INSPECTED_BODY_BYTES], slow_down.into()].concat();
        assert_eq!(
            ResponseClass::from_response(&response, &padded),
            ResponseClass::Unavailable,
            "the error code is beyond the inspected bytes"
        );
    }
}
