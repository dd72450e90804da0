//! What is counted while requests are served: bare atomics behind handles that a worker already holds. They are named
//! and labelled when a scrape comes.

pub(super) mod descriptors;
mod guards;

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Instant,
};

use http::StatusCode;

pub(super) use self::guards::{Guard, Guards};
use super::{message::GrpcStatus, reply::Cause};
use crate::telemetry::histogram::Histogram;

/// What moments are counted from.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// What is counted for each backend.
#[derive(Debug, Default)]
pub(in crate::http) struct Counters {
    pub(in crate::http) responses: [AtomicU64; 5],
    pub(in crate::http) grpc_calls: [AtomicU64; GrpcStatus::COUNT],
    pub(in crate::http) retries: AtomicU64,
    pub(in crate::http) connect_failures: AtomicU64,
    pub(in crate::http) resumed: AtomicU64,
    pub(in crate::http) sent: AtomicU64,
    pub(in crate::http) received: AtomicU64,
    /// Milliseconds until the end of the last response, and one; 0 before the first.
    last_response: AtomicU64,
}

/// What is counted for each listener, by worker.
#[derive(Debug, Default)]
pub(in crate::http) struct WorkerCounters {
    pub(in crate::http) connections: AtomicUsize,
    pub(in crate::http) requests: AtomicUsize,
    pub(in crate::http) durations: Histogram,
    pub(in crate::http) own: [AtomicU64; 5],
    pub(in crate::http) refused: [AtomicU64; Cause::ALL.len()],
    pub(in crate::http) mirrored: [AtomicU64; MirrorResult::ALL.len()],
}

/// Why connections were closed before their first request. Shared by all workers of a listener.
#[derive(Debug, Default)]
pub(in crate::http) struct FailedHandshakes([AtomicU64; Handshake::ALL.len()]);

/// What comes before the first request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum Handshake {
    ProxyProtocol,
    Tls,
}

impl Handshake {
    pub(in crate::http) const ALL: [Self; 2] = [Self::ProxyProtocol, Self::Tls];

    pub(in crate::http) fn name(self) -> &'static str {
        match self {
            Self::ProxyProtocol => "ProxyProtocol",
            Self::Tls => "Tls",
        }
    }
}

impl FailedHandshakes {
    /// Counts one more. True for the first.
    pub(in crate::http) fn add(&self, failed: Handshake) -> bool {
        self.0[failed as usize].fetch_add(1, Ordering::Relaxed) == 0
    }

    pub(in crate::http) fn count(&self, failed: Handshake) -> u64 {
        self.0[failed as usize].load(Ordering::Relaxed)
    }
}

/// What has become of the copy of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum MirrorResult {
    /// It was sent, and a response came, whatever its status.
    Sent,
    /// No backend took all of it.
    Failed,
    /// Too many others were under way.
    LeftOut,
}

impl MirrorResult {
    pub(in crate::http) const ALL: [Self; 3] = [Self::Sent, Self::Failed, Self::LeftOut];

    pub(in crate::http) fn name(self) -> &'static str {
        match self {
            Self::Sent => "Sent",
            Self::Failed => "Failed",
            Self::LeftOut => "LeftOut",
        }
    }
}

/// Where the responses of a listener with a cache came from.
#[derive(Debug, Default)]
pub(in crate::http) struct CacheCounters {
    pub(in crate::http) results: [AtomicU64; CacheResult::ALL.len()],
    /// Bytes of bodies that came from the store.
    pub(in crate::http) bytes: AtomicU64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum CacheResult {
    /// From the store, since the origin confirmed that it is still good.
    Hit,
    /// From the store, without asking the origin.
    Fresh,
    /// By the origin, since the store had it not.
    Miss,
    /// By the origin, since the request left nothing to the cache.
    Bypass,
    /// By the origin, since too many others were being sent bodies from the store.
    Busy,
}

impl CacheResult {
    pub(in crate::http) const ALL: [Self; 5] = [Self::Hit, Self::Fresh, Self::Miss, Self::Bypass, Self::Busy];

    pub(in crate::http) fn name(self) -> &'static str {
        match self {
            Self::Hit => "Hit",
            Self::Fresh => "Fresh",
            Self::Miss => "Miss",
            Self::Bypass => "Bypass",
            Self::Busy => "Busy",
        }
    }
}

/// What sidekick counts of one backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::http) struct Stats {
    pub(in crate::http) requests: u64,
    /// Responses with 400 or above.
    pub(in crate::http) errors: u64,
    /// Bytes of request bodies.
    pub(in crate::http) received: u64,
    /// Bytes of response bodies.
    pub(in crate::http) sent: u64,
}

impl Counters {
    pub(in crate::http) fn responded(&self, status: u16) {
        self.responses[class(status)].fetch_add(1, Ordering::Relaxed);
    }

    pub(in crate::http) fn record_grpc_call(&self, status: GrpcStatus) {
        self.responded(status.http_status());
        self.grpc_calls[usize::from(status.number())].fetch_add(1, Ordering::Relaxed);
    }

    /// A response came to its end.
    pub(in crate::http) fn served(&self, now: Instant) {
        self.last_response.store(moment(now), Ordering::Relaxed);
    }

    pub(in crate::http) fn has_responded_since(&self, time: Instant) -> bool {
        self.last_response.load(Ordering::Relaxed) >= moment(time)
    }

    pub(in crate::http) fn stats(&self) -> Stats {
        let responses = self.responses.each_ref().map(|count| count.load(Ordering::Relaxed));
        Stats {
            requests: responses.iter().sum(),
            errors: responses[3] + responses[4],
            received: self.sent.load(Ordering::Relaxed),
            sent: self.received.load(Ordering::Relaxed),
        }
    }
}

impl WorkerCounters {
    /// A response of the sidecar instead of a backend's.
    pub(in crate::http) fn refused(&self, cause: Cause, status: StatusCode) {
        self.own[class(status.as_u16())].fetch_add(1, Ordering::Relaxed);
        self.refused[cause as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(in crate::http) fn mirrored(&self, result: MirrorResult) {
        self.mirrored[result as usize].fetch_add(1, Ordering::Relaxed);
    }
}

fn moment(time: Instant) -> u64 {
    time.saturating_duration_since(*START).as_millis() as u64 + 1
}

pub(in crate::http) fn class(status: u16) -> usize {
    usize::from(status / 100).clamp(1, 5) - 1
}
