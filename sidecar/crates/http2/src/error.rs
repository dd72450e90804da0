//! Stream and connection errors (RFC 9113, 7).

use std::fmt;

/// An HTTP/2 error code, as sent in RST_STREAM and GOAWAY frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reason(pub u32);

impl Reason {
    pub const NO_ERROR: Self = Self(0);
    pub const PROTOCOL_ERROR: Self = Self(1);
    pub const INTERNAL_ERROR: Self = Self(2);
    pub const FLOW_CONTROL_ERROR: Self = Self(3);
    pub const SETTINGS_TIMEOUT: Self = Self(4);
    pub const STREAM_CLOSED: Self = Self(5);
    pub const FRAME_SIZE_ERROR: Self = Self(6);
    pub const REFUSED_STREAM: Self = Self(7);
    pub const CANCEL: Self = Self(8);
    pub const COMPRESSION_ERROR: Self = Self(9);
    pub const CONNECT_ERROR: Self = Self(10);
    pub const ENHANCE_YOUR_CALM: Self = Self(11);
    pub const INADEQUATE_SECURITY: Self = Self(12);
    pub const HTTP_1_1_REQUIRED: Self = Self(13);
}

/// Formats the error code by its RFC name.
impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [&str; 14] = [
            "NO_ERROR",
            "PROTOCOL_ERROR",
            "INTERNAL_ERROR",
            "FLOW_CONTROL_ERROR",
            "SETTINGS_TIMEOUT",
            "STREAM_CLOSED",
            "FRAME_SIZE_ERROR",
            "REFUSED_STREAM",
            "CANCEL",
            "COMPRESSION_ERROR",
            "CONNECT_ERROR",
            "ENHANCE_YOUR_CALM",
            "INADEQUATE_SECURITY",
            "HTTP_1_1_REQUIRED",
        ];
        match NAMES.get(self.0 as usize) {
            Some(name) => f.write_str(name),
            None => write!(f, "error {}", self.0),
        }
    }
}

/// A resource limit or timeout that closes the connection even though the peer has not violated the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerLimit {
    /// The peer is flooding the connection with control frames.
    ControlFrames,
    /// The peer is flooding the connection with streams that are reset right after opening.
    Resets,
    /// A header block is many times larger than the advertised limit.
    HeaderSize,
    /// The peer is not reading, and too much output is queued for it.
    UnsentBytes,
    /// Too much of the peer's data is buffered, because it keeps sending after the stream windows were
    /// reduced.
    BufferedBytes,
    /// A client did not send its SETTINGS in time.
    PrefaceTimeout,
    /// The peer did not answer a keepalive ping in time.
    PingTimeout,
}

/// A connection error. The GOAWAY frame that reports it to the peer is already queued in the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, derive_ctor::ctor)]
#[error("{reason}: {cause}")]
#[ctor(pub(crate) new)]
pub struct Error {
    pub reason: Reason,
    pub cause: &'static str,
    /// The limit that the peer exceeded, or `None` if it violated the protocol.
    #[ctor(default)]
    pub limit: Option<PeerLimit>,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn protocol(cause: &'static str) -> Self {
        Self::new(Reason::PROTOCOL_ERROR, cause)
    }
}

impl From<PeerLimit> for Error {
    fn from(limit: PeerLimit) -> Self {
        let (reason, cause) = match limit {
            PeerLimit::ControlFrames => (Reason::ENHANCE_YOUR_CALM, "too many control frames"),
            PeerLimit::Resets => (Reason::ENHANCE_YOUR_CALM, "too many rapid stream resets"),
            PeerLimit::HeaderSize => (Reason::ENHANCE_YOUR_CALM, "header block far exceeds the size limit"),
            PeerLimit::UnsentBytes => (Reason::ENHANCE_YOUR_CALM, "peer is not reading from the connection"),
            PeerLimit::BufferedBytes => {
                (Reason::FLOW_CONTROL_ERROR, "peer ignored the reduced stream window")
            }
            PeerLimit::PrefaceTimeout => {
                (Reason::SETTINGS_TIMEOUT, "timed out waiting for the client's SETTINGS")
            }
            PeerLimit::PingTimeout => (Reason::NO_ERROR, "keepalive ping timed out"),
        };
        Self { reason, cause, limit: Some(limit) }
    }
}
