//! Remembers which backends check access before they answer 304. RFC 9110 (13.2.1) requires that, but MinIO
//! did not do it before May 2024 (CVE-2024-36107).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use crds::names::aws::is_s3_host;
use itertools::Itertools;
use quick_cache::sync::Cache as Map;
use sidecar_base::problem::Problem;
use sidecar_core::balance::{Backend, stable_hash};
use sidecar_s3_cache::CacheKey;
use tokio::{
    sync::{Mutex, MutexGuard},
    time::timeout,
};

const MAX_SERVERS: usize = 1024;
const MAX_OPEN_OBJECTS: usize = 16 * 1024;
/// Verdicts expire, because the server behind an address can be replaced.
const VERDICT_TTL: Duration = Duration::from_secs(600);
const INCONCLUSIVE_VERDICT_TTL: Duration = Duration::from_secs(10);
const OPEN_OBJECT_TTL: Duration = Duration::from_secs(60);

/// One listener's record of the backends whose 304 responses show that a caller may read an object.
pub(super) struct RevalidationTrust {
    verdicts: Map<ServerId, RecordedVerdict>,
    /// When objects were last read without credentials. Such an object shows nothing about its server, but
    /// needs no protection either.
    open_objects: Map<(ServerId, CacheKey), Instant>,
    /// When servers last sent a probe the first byte of an object.
    open_servers: Map<ServerId, Instant>,
    /// Set once a server has answered a request for the first byte with more, so that a 304 costs less.
    has_ignored_range: AtomicBool,
    running_probe: Mutex<()>,
}

/// A backend and one of its virtual hosts, which a gateway may route to different servers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ServerId {
    backend: u64,
    host_hash: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    ChecksAccess,
    SkipsAccessCheck,
    /// The server neither allowed nor denied a request without credentials.
    Inconclusive,
}

#[derive(Clone)]
struct RecordedVerdict {
    verdict: Verdict,
    expires_at: Instant,
    problem: Option<Arc<Problem>>,
}

impl ServerId {
    pub(super) fn new<D>(backend: &Backend<D>, host: &[u8]) -> Self {
        // An endpoint of S3 is one service, whose addresses change too often to be probed one by one.
        let service = backend.host.as_deref().filter(|name| is_s3_host(name));
        Self {
            backend: service.map_or(backend.id, |name| stable_hash(name.as_bytes())),
            host_hash: stable_hash(host),
        }
    }
}

impl RevalidationTrust {
    pub(super) fn new() -> Self {
        Self {
            verdicts: Map::new(MAX_SERVERS),
            open_objects: Map::new(MAX_OPEN_OBJECTS),
            open_servers: Map::new(MAX_SERVERS),
            has_ignored_range: AtomicBool::new(false),
            running_probe: Mutex::default(),
        }
    }

    /// Waits for a running probe, whose verdict may make another needless. Without one, returns a guard that makes
    /// others wait.
    pub(super) async fn wait_for_other_probe(&self, max_wait: Duration) -> Option<MutexGuard<'_, ()>> {
        let guard = self.running_probe.try_lock().ok();
        if guard.is_none() {
            drop(timeout(max_wait, self.running_probe.lock()).await);
        }
        guard
    }

    /// Returns whether a server's 304 shows that the caller may read an object, or `None` if that is not known.
    pub(super) fn is_trusted(&self, server: ServerId, key: CacheKey) -> Option<bool> {
        match self.verdicts.get(&server).filter(RecordedVerdict::is_current) {
            Some(recorded) => Some(recorded.verdict == Verdict::ChecksAccess),
            None => (self.open_objects.get(&(server, key))?.elapsed() < OPEN_OBJECT_TTL).then_some(true),
        }
    }

    pub(super) fn record_open_object(&self, server: ServerId, key: CacheKey) {
        self.open_objects.insert((server, key), Instant::now());
    }

    pub(super) fn record_open_server(&self, server: ServerId) {
        self.open_servers.insert(server, Instant::now());
    }

    pub(super) fn record_ignored_range(&self, server: ServerId) {
        self.open_servers.remove(&server);
        self.has_ignored_range.store(true, Relaxed);
    }

    pub(super) fn supports_ranges(&self) -> bool {
        !self.has_ignored_range.load(Relaxed)
    }

    /// Returns `true` if a server's 304 would need a probe, which would probably apply to that object only.
    pub(super) fn needs_probe_per_object(&self, server: ServerId, key: CacheKey) -> bool {
        self.open_servers.get(&server).is_some_and(|seen_at| seen_at.elapsed() < VERDICT_TTL)
            && self.is_trusted(server, key).is_none()
    }

    /// Records a verdict about the backend at `address`, and logs it if it is a new problem.
    pub(super) fn record_verdict(&self, server: ServerId, verdict: Verdict, listener: &str, address: &str) {
        let describe = |cause: &str, remedy: &str| {
            let message = format!(
                "backend {address} of listener {listener} {cause}, so cached reads are authorized with \
                 unconditional requests"
            );
            Some(Arc::new(Problem::new(message, remedy)))
        };
        let (ttl, problem) = match verdict {
            Verdict::ChecksAccess => (VERDICT_TTL, None),
            Verdict::SkipsAccessCheck => (
                VERDICT_TTL,
                describe(
                    "answers 304 without checking access",
                    "upgrade it (MinIO: RELEASE.2024-05-27 or later)",
                ),
            ),
            Verdict::Inconclusive => (
                INCONCLUSIVE_VERDICT_TTL,
                describe("fails on requests without credentials", "make it answer them with 401 or 403"),
            ),
        };
        let is_new = self.verdicts.get(&server).is_none_or(|previous| previous.verdict != verdict);
        if let Some(problem) = problem.as_ref().filter(|_| is_new) {
            tracing::warn!("{problem}");
        }
        self.verdicts.insert(server, RecordedVerdict { verdict, expires_at: Instant::now() + ttl, problem });
    }

    /// Returns a problem for each backend whose 304 responses are not trusted.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let current = self.verdicts.iter().filter(|(_, recorded)| recorded.is_current());
        let problems = current.filter_map(|(_, recorded)| recorded.problem.as_deref().cloned());
        problems.sorted_unstable_by(|one, other| one.message.cmp(&other.message)).dedup().collect()
    }
}

impl RecordedVerdict {
    fn is_current(&self) -> bool {
        Instant::now() < self.expires_at
    }
}
