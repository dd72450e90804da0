//! Request counters. Workers update plain atomics, and metric names and labels are attached at scrape time.

pub(super) mod descriptors;
mod guards;

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use http::StatusCode;
use sidecar_core::{balance::CallLog, telemetry::histogram::Histogram};
use sidecar_http_types::{message::GrpcStatus, reply::RejectionCause};

pub(super) use self::guards::{LimitViolationReporter, ProtectiveLimit};

/// Request counters of one backend.
#[derive(Debug, Default)]
pub(crate) struct BackendCounters {
    pub(crate) responses_by_class: [AtomicU64; 5],
    pub(crate) grpc_calls: [AtomicU64; GrpcStatus::COUNT],
    pub(crate) retries: AtomicU64,
    pub(crate) hedges: AtomicU64,
    pub(crate) hedge_wins: AtomicU64,
    pub(crate) connect_failures: AtomicU64,
    pub(crate) resumed_responses: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
    pub(crate) bytes_received: AtomicU64,
    /// Allocated with the first response, so that unused backends stay small.
    durations: OnceLock<Box<Histogram>>,
}

/// Counters of one listener on one worker.
#[derive(Debug, Default)]
pub(crate) struct WorkerCounters {
    pub(crate) open_connections: AtomicUsize,
    pub(crate) inflight_requests: AtomicUsize,
    pub(crate) durations: Histogram,
    pub(crate) calls: CallLog,
    pub(crate) local_replies: [AtomicU64; 5],
    pub(crate) rejections: [AtomicU64; RejectionCause::ALL.len()],
    pub(crate) mirror_results: [AtomicU64; MirrorResult::ALL.len()],
}

/// Counts failed handshakes by kind. Shared by all workers of a listener.
#[derive(Debug, Default)]
pub(crate) struct FailedHandshakes([AtomicU64; HandshakeKind::ALL.len()]);

/// A handshake that precedes the first request on a connection.
#[crds::apply(crds::named_enum!)]
pub(crate) enum HandshakeKind {
    ProxyProtocol,
    Tls,
}

impl FailedHandshakes {
    /// Counts a failed handshake. Returns `true` for the first failure of its kind.
    pub(crate) fn record(&self, kind: HandshakeKind) -> bool {
        self.0[kind as usize].fetch_add(1, Ordering::Relaxed) == 0
    }

    pub(crate) fn count(&self, kind: HandshakeKind) -> u64 {
        self.0[kind as usize].load(Ordering::Relaxed)
    }
}

/// The outcome of mirroring a request.
#[crds::apply(crds::named_enum!)]
pub(crate) enum MirrorResult {
    /// The mirror backend responded, with any status.
    Sent,
    /// The mirrored request failed: no backend received all of it and responded.
    Failed,
    /// Not sent, because too many mirrored requests were in flight.
    Skipped = "LeftOut",
}

/// Cache counters of one listener.
#[derive(Debug, Default)]
pub(crate) struct CacheCounters {
    pub(crate) results: [AtomicU64; CacheResult::ALL.len()],
    /// Body bytes served from the cache.
    pub(crate) bytes_served: AtomicU64,
    /// Reads that another member of the group answered.
    pub(crate) group_reads: AtomicU64,
    pub(crate) group_bytes: AtomicU64,
    pub(crate) group_failures: AtomicU64,
    pub(crate) aborted_bodies: [AtomicU64; AbortCause::ALL.len()],
    pub(crate) added_requests: [AtomicU64; AddedRequest::ALL.len()],
    pub(crate) prefetched_bytes: AtomicU64,
    /// The prefetches and their bytes that no client has read so far.
    pub(crate) unused_prefetches: AtomicU64,
    pub(crate) unused_prefetched_bytes: AtomicU64,
}

impl CacheCounters {
    pub(crate) fn record_added_requests(&self, cause: AddedRequest, count: u64) {
        self.added_requests[cause as usize].fetch_add(count, Ordering::Relaxed);
    }
}

/// Why the cache sent a request that no client has sent.
#[crds::apply(crds::named_enum!)]
pub(crate) enum AddedRequest {
    /// It downloads a part of a client's response in parallel.
    Piece,
    Prefetch,
    /// It asks for the checksums of a kept upload.
    Checksums,
}

/// Why a response through the cache was cut off after its headers.
#[crds::apply(crds::named_enum!)]
pub(crate) enum AbortCause {
    /// The object was overwritten or deleted before the rest was requested.
    Changed,
    /// The origin rejected the request for the rest, usually because the client's credentials have expired.
    Denied,
    /// The origin answered all retries with a server error.
    OriginError,
    NoResponse,
    UnexpectedResponse,
    /// The origin's response broke off too often, or could not be resumed.
    Interrupted,
    ChecksumMismatch,
    /// The request's total timeout expired.
    TimedOut,
}

#[crds::apply(crds::named_enum!)]
pub(crate) enum CacheResult {
    /// Served from the cache after the origin revalidated it.
    Hit,
    /// Served from the cache without contacting the origin.
    Fresh,
    /// Served by the origin, because the object was not cached.
    Miss,
    /// Served by the origin, because the request is not cacheable.
    Bypass,
    /// Served by the origin, because too many clients were reading from the cache.
    Busy,
}

impl BackendCounters {
    pub(crate) fn record_response(&self, status: u16) {
        self.responses_by_class[status_class_index(status)].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_grpc_call(&self, status: GrpcStatus) {
        self.record_response(status.http_status());
        self.grpc_calls[usize::from(status.code())].fetch_add(1, Ordering::Relaxed);
    }

    /// Records the duration of an attempt that completed or timed out.
    pub(crate) fn record_duration(&self, duration: Duration) {
        self.durations.get_or_init(Box::default).observe(duration);
    }

    pub(crate) fn durations(&self) -> Option<&Histogram> {
        self.durations.get().map(Box::as_ref)
    }
}

impl WorkerCounters {
    /// Counts a request that the sidecar rejected with a local reply.
    pub(crate) fn record_rejection(&self, cause: RejectionCause, status: StatusCode) {
        self.local_replies[status_class_index(status.as_u16())].fetch_add(1, Ordering::Relaxed);
        self.rejections[cause as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_mirror(&self, result: MirrorResult) {
        self.mirror_results[result as usize].fetch_add(1, Ordering::Relaxed);
    }
}

pub(crate) fn status_class_index(status: u16) -> usize {
    usize::from(status / 100).clamp(1, 5) - 1
}
