//! Summarizes the headers that control a message's connection and framing.

/// The connection and framing information in the headers of one message.
#[derive(Debug, Default)]
pub(super) struct HeaderSummary {
    pub(super) has_close_token: bool,
    pub(super) has_keep_alive_token: bool,
    /// Whether `Connection` lists `upgrade`.
    pub(super) has_upgrade_token: bool,
    /// Whether `Connection` lists more field names than the limit allows.
    pub(super) too_many_connection_options: bool,
    pub(super) content_length: ContentLength,
    pub(super) transfer_encoding: TransferEncoding,
    pub(super) host_count: u32,
    /// Whether the message takes part in connection-based authentication.
    pub(super) uses_connection_auth: bool,
}

/// The combined value of all `Content-Length` headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum ContentLength {
    #[default]
    None,
    Single(u64),
    /// Several occurrences with an identical value.
    Repeated(u64),
    Invalid,
}

/// The combined value of all `Transfer-Encoding` headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum TransferEncoding {
    #[default]
    None,
    Chunked,
    /// A transfer coding other than `chunked`, or `chunked` listed more than once.
    Other,
}

impl ContentLength {
    /// Merges in the value of another `Content-Length` header.
    pub(super) fn merge(self, value: &[u8]) -> Self {
        match (self, parse_length(value)) {
            (Self::None, Some(value)) => Self::Single(value),
            (Self::Single(first) | Self::Repeated(first), Some(value)) if first == value => {
                Self::Repeated(first)
            }
            // Some senders combine repeated headers into a list of equal values (RFC 9110, 8.6).
            (_, None) if value.contains(&b',') => {
                value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii).fold(self, Self::merge)
            }
            _ => Self::Invalid,
        }
    }
}

/// Parses a length of at most 18 digits, without a sign or a list.
fn parse_length(value: &[u8]) -> Option<u64> {
    if value.is_empty() || value.len() > 18 {
        return None;
    }
    let digit = |byte: &u8| byte.is_ascii_digit().then(|| u64::from(byte - b'0'));
    value.iter().try_fold(0, |length, byte| Some(length * 10 + digit(byte)?))
}
