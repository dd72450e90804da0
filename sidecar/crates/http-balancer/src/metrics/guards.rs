//! Limits that protect the sidecar from misbehaving peers. Every violation is counted, and logging is
//! rate-limited.

use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use sidecar_net::limits::LogThrottle;

/// Minimum interval between warnings about the same protective limit on one listener.
const LOG_INTERVAL_SECS: u64 = 10;

/// A limit that protects the sidecar from a misbehaving client or backend.
#[crds::apply(crds::named_enum!)]
pub(crate) enum ProtectiveLimit {
    MaxStreams,
    ControlFrames,
    Resets,
    HeaderSize,
    ChunkMetadata,
    HeaderTimeout,
    InterimResponses,
    UnsentBytes,
    BufferedBytes,
    SlowReaders,
    PingTimeout,
    ProtocolError,
    RetryBudget,
    RetryBuffer,
}

/// Counts and logs how often each protective limit of a listener is hit. Shared by all workers.
#[derive(Debug)]
pub(crate) struct LimitViolationReporter {
    listener: Arc<str>,
    counts: [AtomicU64; ProtectiveLimit::ALL.len()],
    log_throttles: [LogThrottle<LOG_INTERVAL_SECS>; ProtectiveLimit::ALL.len()],
}

impl ProtectiveLimit {
    fn log_message(self) -> &'static str {
        match self {
            Self::MaxStreams => "refused a stream above the limit; raise http2.maxConcurrentStreams",
            Self::ControlFrames => "closed a connection that was flooded with control frames",
            Self::Resets => "closed a connection that was flooded with stream resets",
            Self::HeaderSize => "rejected headers or trailers above 64 KiB or 1,024 fields",
            Self::ChunkMetadata => {
                "rejected a chunked body with a chunk header above 256 bytes or trailers above 64 KiB"
            }
            Self::HeaderTimeout => "closed a connection that did not send its headers within 30 s",
            Self::InterimResponses => "dropped 1xx responses of a backend that sends too many",
            Self::UnsentBytes => "closed a connection whose peer does not read",
            Self::BufferedBytes => "closed a connection whose peer ignores flow control",
            Self::SlowReaders => {
                "limited an HTTP/2 stream's window because other transfers hold the memory budget"
            }
            Self::PingTimeout => "closed a connection that did not answer within http2.pingTimeout",
            Self::ProtocolError => "closed a connection whose peer violated HTTP/2",
            Self::RetryBuffer => "skipped a retry because the request body is too large to retain",
            Self::RetryBudget => "skipped a retry because the retry budget is exhausted",
        }
    }
}

impl From<&http2::Error> for ProtectiveLimit {
    fn from(error: &http2::Error) -> Self {
        match error.limit {
            Some(http2::PeerLimit::ControlFrames) => Self::ControlFrames,
            Some(http2::PeerLimit::Resets) => Self::Resets,
            Some(http2::PeerLimit::HeaderSize) => Self::HeaderSize,
            Some(http2::PeerLimit::UnsentBytes) => Self::UnsentBytes,
            Some(http2::PeerLimit::BufferedBytes) => Self::BufferedBytes,
            Some(http2::PeerLimit::PrefaceTimeout) => Self::HeaderTimeout,
            Some(http2::PeerLimit::PingTimeout) => Self::PingTimeout,
            None => Self::ProtocolError,
        }
    }
}

impl LimitViolationReporter {
    pub(crate) fn new(listener: Arc<str>) -> Arc<Self> {
        Arc::new(Self { listener, counts: Default::default(), log_throttles: Default::default() })
    }

    /// Counts and logs a violation. `peer` is the address of the client or backend that caused it.
    pub(crate) fn report(&self, limit: ProtectiveLimit, peer: impl Display) {
        let total = self.counts[limit as usize].fetch_add(1, Ordering::Relaxed) + 1;
        if self.log_throttles[limit as usize].should_log() {
            let (cause, message) = (limit.name(), limit.log_message());
            tracing::warn!(listener = %self.listener, %peer, cause, total, "{message}");
        }
    }

    pub(crate) fn count(&self, limit: ProtectiveLimit) -> u64 {
        self.counts[limit as usize].load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn logs_each_guard_once_per_interval() {
        let guards = LimitViolationReporter::new("test".into());
        let should_log = |limit: ProtectiveLimit| guards.log_throttles[limit as usize].should_log();
        for (millis, expected) in [(0, true), (1, false), (9_998, false), (1, true), (1, false)] {
            tokio::time::advance(Duration::from_millis(millis)).await;
            assert_eq!(should_log(ProtectiveLimit::Resets), expected);
        }
        assert!(should_log(ProtectiveLimit::MaxStreams));
    }
}
