//! Errors that abort a body transfer.

use std::io;

use sidecar_http_types::message::ChunkError;

use crate::{
    settings::ExpiredTimeout,
    stream::{appended_md5::ChecksumMismatch, http2::PeerReset},
};

/// The reason why a body transfer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PumpError {
    #[error("read failed: {0}")]
    Source(io::Error),
    #[error("write failed: {0}")]
    Sink(io::Error),
    #[error("the request did not complete within {0}")]
    TotalTimeout(ExpiredTimeout),
    #[error("the client sent or read nothing for {0}")]
    ClientIdleTimeout(ExpiredTimeout),
    #[error("the backend sent nothing for {0}")]
    BackendIdleTimeout(ExpiredTimeout),
    #[error("the connection closed in the middle of the body")]
    Truncated,
    /// A close-delimited body ended without a TLS `close_notify`, so a network attacker may have truncated
    /// it.
    #[error("the connection closed without a TLS close_notify: the body may be truncated")]
    MissingCloseNotify,
    #[error("the body is larger than {0} bytes")]
    TooLarge(u64),
    #[error(transparent)]
    InvalidChunks(#[from] ChunkError),
}

impl PumpError {
    /// Returns the reset if an HTTP/2 source aborted the body.
    pub(crate) fn source_reset(&self) -> Option<PeerReset> {
        match self {
            Self::Source(error) => PeerReset::from_error(error),
            _ => None,
        }
    }

    /// Returns `true` if the bytes so far may be wrong, so that the body must not be continued.
    pub(crate) fn is_checksum_mismatch(&self) -> bool {
        matches!(self, Self::Source(error) if error.get_ref().is_some_and(|cause| cause.is::<ChecksumMismatch>()))
    }

    /// Returns `true` if the connection to the source was lost. An HTTP/2 stream reset does not count.
    pub(crate) fn is_connection_lost(&self) -> bool {
        match self {
            Self::Source(error) => error.kind() != io::ErrorKind::Other,
            Self::Truncated => true,
            _ => false,
        }
    }
}
