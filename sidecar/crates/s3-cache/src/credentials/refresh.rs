//! Caches credentials and refreshes them in the background before they expire. All users share one refresh
//! task, so a request never triggers a fetch.

use std::{
    error::Error,
    sync::Arc,
    time::{Duration, SystemTime},
};

use arc_swap::ArcSwapOption;
use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials, SharedCredentialsProvider},
};
use crds::format_error_chain;
use sidecar_base::backoff::FullJitterBackoff;
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Keyring, Principal};

/// Timeout for one fetch attempt.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Credentials without an expiry are reloaded at this interval, because the files that they come from may
/// have changed.
const NON_EXPIRING_CREDENTIALS_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Lower bound for the refresh interval of short-lived credentials.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The latest credentials from a provider. Dropping this stops the refresh task.
#[derive(Debug)]
pub struct RefreshingCredentials {
    current: Arc<ArcSwapOption<Credentials>>,
    /// Also has the earlier credentials, which clients may still use.
    pub(super) fetched: Arc<Keyring>,
    status: watch::Receiver<FetchStatus>,
    reload: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

/// The outcome of the most recent fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
enum FetchStatus {
    /// The first fetch is still in progress.
    Pending,
    Succeeded,
    Failed(String),
}

impl RefreshingCredentials {
    /// Spawns the refresh task. `label` identifies the credentials in logs.
    pub fn start(label: String, provider: SharedCredentialsProvider) -> Self {
        let current = Arc::default();
        let fetched = Arc::default();
        let (sender, status) = watch::channel(FetchStatus::Pending);
        let reload = Arc::default();
        let task = tokio::spawn(refresh_loop(
            label,
            provider,
            Arc::clone(&current),
            Arc::clone(&fetched),
            sender,
            Arc::clone(&reload),
        ));
        Self { current, fetched, status, reload, _task: AbortOnDropHandle::new(task) }
    }

    /// Reloads credentials that never expire within a few seconds, because their files may have changed.
    pub(super) fn reload_keys(&self) {
        if self.current().is_some_and(|credentials| credentials.expiry().is_none()) {
            self.reload.notify_one();
        }
    }

    /// Waits for the first fetch attempt to finish.
    pub(super) async fn wait_for_first_fetch(&self) {
        // Cannot fail: the sending task lives as long as `self`.
        let _ = self.status.clone().wait_for(|status| *status != FetchStatus::Pending).await;
    }

    /// Returns the error of the most recent fetch, if it failed.
    pub fn last_error(&self) -> Option<String> {
        match &*self.status.borrow() {
            FetchStatus::Failed(reason) => Some(reason.clone()),
            FetchStatus::Pending | FetchStatus::Succeeded => None,
        }
    }

    /// Returns the credentials unless they are missing or expired.
    pub fn current(&self) -> Option<Arc<Credentials>> {
        self.current
            .load_full()
            .filter(|credentials| credentials.expiry().is_none_or(|expiry| expiry > SystemTime::now()))
    }

    /// Like [`Self::current`], but waits up to `max_wait` for the first fetch. The error explains why there
    /// are no credentials.
    pub async fn get(&self, max_wait: Duration) -> Result<Arc<Credentials>, String> {
        if let Some(credentials) = self.current() {
            return Ok(credentials);
        }
        let _ = timeout(max_wait, self.wait_for_first_fetch()).await;
        self.current()
            .ok_or_else(|| self.last_error().unwrap_or_else(|| "a fetch is still in progress".to_owned()))
    }
}

async fn refresh_loop(
    label: String,
    provider: SharedCredentialsProvider,
    current: Arc<ArcSwapOption<Credentials>>,
    keyring: Arc<Keyring>,
    status: watch::Sender<FetchStatus>,
    reload: Arc<Notify>,
) {
    let mut backoff = FullJitterBackoff::default();
    loop {
        let fetched = match timeout(FETCH_TIMEOUT, provider.provide_credentials()).await {
            Ok(fetched) => fetched
                .map_err(|error| format_error_chain(error.source().unwrap_or(&error)))
                .and_then(reject_expired),
            Err(_) => Err(format!("no response within {FETCH_TIMEOUT:?}")),
        };
        let delay = match fetched {
            Ok(mut keys) => {
                let delay = refresh_delay(keys.expiry(), SystemTime::now());
                // Saves each request from hashing the keys.
                keys.set_property(Principal::for_credentials(&keys));
                let keys = Arc::new(keys);
                keyring.add(&keys);
                current.store(Some(keys));
                if status.send_replace(FetchStatus::Succeeded) != FetchStatus::Succeeded {
                    tracing::info!(keys = label, "obtained AWS credentials");
                }
                backoff = FullJitterBackoff::default();
                delay
            }
            Err(error) => {
                let failed = FetchStatus::Failed(error.clone());
                if status.send_replace(failed.clone()) != failed {
                    tracing::warn!(
                        keys = label,
                        error,
                        "failed to refresh AWS credentials; keeping any previous ones until they expire"
                    );
                }
                backoff.next_delay()
            }
        };
        let min_delay = delay.min(MIN_REFRESH_INTERVAL);
        sleep(min_delay).await;
        let _ = timeout(delay - min_delay, reload.notified()).await;
    }
}

/// Treats credentials that have already expired as a failed fetch.
fn reject_expired(credentials: Credentials) -> Result<Credentials, String> {
    match credentials.expiry().filter(|expiry| *expiry <= SystemTime::now()) {
        None => Ok(credentials),
        Some(expiry) => {
            let expiry = jiff::Timestamp::try_from(expiry).unwrap_or_default().strftime("%F %R UTC");
            Err(format!(
                "the fetched credentials already expired at {expiry}; check the clocks of this machine and of the service"
            ))
        }
    }
}

/// Returns 70 to 75% of the remaining lifetime. The jitter keeps sidecars from refreshing at the same time.
fn refresh_delay(expiry: Option<SystemTime>, now: SystemTime) -> Duration {
    let Some(expiry) = expiry else { return NON_EXPIRING_CREDENTIALS_REFRESH_INTERVAL };
    let remaining = expiry.duration_since(now).unwrap_or_default();
    remaining.mul_f64(0.70 + 0.05 * fastrand::f64()).max(MIN_REFRESH_INTERVAL)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use aws_credential_types::provider::{error::CredentialsError, future};

    use super::*;

    /// Returns the given results in order.
    #[derive(Debug)]
    struct ScriptedProvider(Mutex<Vec<Result<Credentials, CredentialsError>>>);

    impl ProvideCredentials for ScriptedProvider {
        fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
        where
            Self: 'a,
        {
            future::ProvideCredentials::ready(self.0.lock().unwrap().remove(0))
        }
    }

    fn expiring_credentials(name: &str, seconds: u64) -> Result<Credentials, CredentialsError> {
        let expiry = SystemTime::now() + Duration::from_secs(seconds);
        Ok(Credentials::new(name, "secret", None, Some(expiry), "test"))
    }

    fn failure() -> Result<Credentials, CredentialsError> {
        Err(CredentialsError::provider_error("the role does not exist"))
    }

    fn start(script: Vec<Result<Credentials, CredentialsError>>) -> RefreshingCredentials {
        RefreshingCredentials::start(
            "test".to_owned(),
            SharedCredentialsProvider::new(ScriptedProvider(Mutex::new(script))),
        )
    }

    async fn access_key_id(cached: &RefreshingCredentials) -> Result<String, String> {
        cached.get(Duration::from_secs(1)).await.map(|keys| keys.access_key_id().to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn refreshes_before_expiry() {
        let cached = start(vec![expiring_credentials("a", 3600), failure(), expiring_credentials("b", 3600)]);
        assert_eq!(access_key_id(&cached).await.as_deref(), Ok("a"));
        sleep(Duration::from_secs(2500)).await;
        assert_eq!(access_key_id(&cached).await.as_deref(), Ok("a"));
        sleep(Duration::from_secs(300)).await;
        assert_eq!(
            access_key_id(&cached).await.as_deref(),
            Ok("b"),
            "the refresh should succeed after one failure"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn denial_reloads_keys_but_not_sessions() {
        let key = |name: &str| Ok(Credentials::new(name, "secret", None, None, "test"));
        for (first, expected) in [(key("a"), "b"), (expiring_credentials("a", 3600), "a")] {
            let cached = start(vec![first, key("b")]);
            assert_eq!(access_key_id(&cached).await.as_deref(), Ok("a"));
            cached.reload_keys();
            sleep(2 * MIN_REFRESH_INTERVAL).await;
            assert_eq!(access_key_id(&cached).await.as_deref(), Ok(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reports_why_credentials_are_missing() {
        let cached = start(vec![failure(), expiring_credentials("a", 3600)]);
        let reason = access_key_id(&cached).await.unwrap_err();
        assert!(reason.ends_with("the role does not exist"), "{reason}");
        sleep(Duration::from_secs(6)).await;
        assert_eq!(access_key_id(&cached).await.as_deref(), Ok("a"));
    }

    #[tokio::test(start_paused = true)]
    async fn expired_fetch_result_is_failure() {
        let cached = start(vec![expiring_credentials("a", 0), expiring_credentials("b", 3600)]);
        let reason = access_key_id(&cached).await.unwrap_err();
        assert!(reason.contains("already expired at"), "{reason}");
        assert_eq!(cached.last_error(), Some(reason));
        sleep(Duration::from_secs(6)).await;
        assert_eq!((access_key_id(&cached).await.as_deref(), cached.last_error()), (Ok("b"), None));
    }

    #[tokio::test(start_paused = true)]
    async fn expired_credentials_are_not_returned() {
        let cached = start(vec![expiring_credentials("a", 3600), failure()]);
        assert_eq!(access_key_id(&cached).await.as_deref(), Ok("a"));
        cached.current.store(expiring_credentials("a", 0).ok().map(Arc::new));
        assert!(cached.current().is_none() && access_key_id(&cached).await.is_err());
    }

    #[test]
    fn refresh_delay_is_jittered() {
        let now = SystemTime::now();
        let mut delays: Vec<Duration> =
            (0..100).map(|_| refresh_delay(Some(now + Duration::from_secs(3600)), now)).collect();
        delays.sort();
        assert!(
            delays[0] >= Duration::from_secs(2520) && delays[99] <= Duration::from_secs(2700),
            "{delays:?}"
        );
        assert!(delays[99] - delays[0] > Duration::from_secs(90), "{delays:?}");
        assert_eq!(refresh_delay(Some(now), now), MIN_REFRESH_INTERVAL);
    }
}
