//! The key with which a cache requests the gaps of a signed range. It only ever signs a copy of a GET that a backend
//! has just allowed, with the same host and path.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use crds::{
    config::{AwsKeyFiles, AwsSigv4, FillKeySettings},
    diagnosis::{Code, Severity, SidecarProblem},
};
use parking_lot::Mutex;
use quick_cache::sync::Cache as Map;
use sidecar_base::problem::Problem;
use sidecar_core::balance::stable_hash;
use sidecar_http_types::message::RequestHead;
use sidecar_net::limits::LogThrottle;

use super::{SigningServices, Sigv4Signer, SiteSigners};

/// How long after the start reads wait for the key. Assuming a role takes a moment, and a new file must settle.
const MAX_STARTUP_WAIT: Duration = Duration::from_secs(3);
/// How long the key is not used for a bucket after a failure.
const SUSPENSION: Duration = Duration::from_secs(60);
const MAX_SUSPENDED_BUCKETS: usize = 256;
/// How long a failure is reported. It exceeds the interval at which the operator polls for problems.
const PROBLEM_TTL: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(crate) struct FillKey {
    listener: String,
    pub(crate) signers: SiteSigners,
    created_at: Instant,
    suspended_at: Map<u64, Instant>,
    last_problem: Mutex<Option<(Problem, Instant)>>,
    pub(crate) failures: AtomicU64,
    log_throttle: LogThrottle,
}

impl FillKey {
    /// Returns `previous` if its settings are unchanged.
    pub(crate) fn load(
        listener: &str,
        settings: &FillKeySettings<AwsKeyFiles>,
        previous: Option<&Arc<Self>>,
    ) -> Result<Arc<Self>, Problem> {
        let settings = AwsSigv4::new(&settings.region, settings.keys.clone());
        let is_same =
            |key: &&Arc<Self>| key.signers.fill.as_ref().is_some_and(|signer| signer.settings == settings);
        if let Some(previous) = previous.filter(is_same) {
            return Ok(Arc::clone(previous));
        }
        let signer = Sigv4Signer::new(
            format!("listener {listener} cache.fill"),
            &settings,
            &SigningServices::default(),
        )?;
        Ok(Arc::new(Self {
            listener: listener.to_owned(),
            signers: SiteSigners { fill: Some(Arc::new(signer)), ..SiteSigners::default() },
            created_at: Instant::now(),
            suspended_at: Map::new(MAX_SUSPENDED_BUCKETS),
            last_problem: Mutex::default(),
            failures: AtomicU64::new(0),
            log_throttle: LogThrottle::default(),
        }))
    }

    pub(crate) fn is_starting(&self) -> bool {
        self.created_at.elapsed() < MAX_STARTUP_WAIT
    }

    /// Waits for the first attempt to get credentials. [`Self::problem`] reports its failure.
    pub(crate) async fn wait_for_credentials(&self) {
        if let Some(signer) = &self.signers.fill {
            let _ = signer.credentials.get(MAX_STARTUP_WAIT.saturating_sub(self.created_at.elapsed())).await;
        }
    }

    /// Returns `true` if the key can replace the request's signature now.
    pub(crate) fn can_sign(&self, request: &RequestHead) -> bool {
        request.fields.get("authorization").is_some_and(|value| value.starts_with(b"AWS4-"))
            && !request.is_presigned_url()
            && self.signers.fill.as_ref().is_some_and(|signer| signer.credentials.current().is_some())
            && self.suspended_at.get(&hash_bucket(request)).is_none_or(|since| since.elapsed() >= SUSPENSION)
    }

    /// Returns `true` if `status` rejects the key, and then suspends it for the request's bucket.
    pub(crate) fn check_rejection(&self, request: &RequestHead, status: u16) -> bool {
        // AWS answers a wrong region or an expired token with 400.
        if !matches!(status, 400 | 401 | 403) {
            return false;
        }
        let message = format!(
            "a backend of listener {} answered the key in cache.fill with {status}, so signed ranges are \
             downloaded from their start",
            self.listener
        );
        let problem = Problem::new(message, "check the key, its region and its permission to read objects");
        if self.log_throttle.should_log() {
            tracing::warn!("{problem}");
        }
        self.failures.fetch_add(1, Relaxed);
        self.suspended_at.insert(hash_bucket(request), Instant::now());
        *self.last_problem.lock() = Some((problem, Instant::now()));
        true
    }

    /// Returns a warning if the key is unusable. Reads still succeed without it.
    pub(crate) fn problem(&self) -> Option<SidecarProblem> {
        let credentials = &self.signers.fill.as_ref()?.credentials;
        let cause = match credentials.failure() {
            Some(error) => Problem::new(
                format!("cache.fill of listener {} has no credentials: {error}", self.listener),
                "give it a key, or give the pod an AWS identity",
            ),
            None => self.last_problem.lock().clone().filter(|(_, since)| since.elapsed() < PROBLEM_TTL)?.0,
        };
        let problem = cause.into_status(Code::CredentialsUnavailable, format!("cache {}", self.listener));
        Some(SidecarProblem { severity: Severity::Warning, ..problem })
    }
}

/// Hashes the host and the first directory, one of which names the bucket.
pub(crate) fn hash_bucket(request: &RequestHead) -> u64 {
    let path = request.path();
    let end = memchr::memchr_iter(b'/', path).nth(1).unwrap_or(0);
    stable_hash(&[request.host(), &path[..end]].concat())
}
