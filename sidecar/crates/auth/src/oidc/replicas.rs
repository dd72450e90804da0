//! Coordinates session refreshes across replicas. One replica calls the issuer and the others use its result,
//! because many issuers accept a refresh token only once.
//!
//! The key-value store has no locks, but all replicas converge on the same value after concurrent writes. To
//! elect a leader, a replica writes a lease, waits for competing writes to arrive, and calls the issuer if
//! its own lease is still there. The result then replaces the lease. Both are encrypted for this session only
//! and have a TTL. If the store does not respond in time, the replica refreshes on its own.

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use sidecar_core::shared_store::{CreateOutcome, SharedStore};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};

use super::cipher::{CookieCipher, KeyContext};

/// How long a replica waits for the store before it proceeds on its own.
const STORE_TIMEOUT: Duration = Duration::from_millis(300);

/// Minimum time that a replica waits for the leases of other replicas to arrive after writing its own lease.
/// If its own write took longer than this to replicate, it waits that long instead.
const MIN_LEADER_ELECTION_WAIT: Duration = Duration::from_millis(50);

/// How long to wait for another replica's result. After that the session continues unchanged for now.
const PEER_RESULT_TIMEOUT: Duration = Duration::from_secs(5);

/// TTL of the lease held by the refreshing replica. It must exceed the longest request to the issuer.
const REFRESH_LEASE_TTL: Duration = Duration::from_secs(90);

/// How long a refresh result stays in the store, for delayed requests that still carry the old cookie.
const RESULT_TTL: Duration = Duration::from_secs(60);

/// How long a failure stays in the store. It must expire before the refresh is retried 30 seconds later.
const FAILURE_TTL: Duration = Duration::from_secs(20);

/// Maximum number of sessions for which one replica has entries in the store. Further refreshes are not
/// coordinated.
const MAX_COORDINATED_REFRESHES: usize = 512;

/// Coordinates refreshes through the shared store, if there is one. Clones share the same state.
#[derive(Clone, educe::Educe)]
#[educe(Default)]
pub(super) struct RefreshCoordinator {
    store: Arc<RwLock<Option<Arc<dyn SharedStore>>>>,
    #[educe(Default = Arc::new(Semaphore::new(MAX_COORDINATED_REFRESHES)))]
    permits: Arc<Semaphore>,
}

/// One session refresh that is coordinated across replicas.
pub(super) struct SharedRefresh {
    store: Arc<dyn SharedStore>,
    key: String,
    key_context: KeyContext,
    cipher: Arc<CookieCipher>,
    _permit: OwnedSemaphorePermit,
}

/// The state of a refresh in the shared store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RefreshState {
    /// A replica is calling the issuer. Holds the random ID that identifies that replica's lease.
    Asking(u64),
    /// The refresh succeeded and produced this cookie value.
    Session(String),
    /// The issuer rejected the refresh.
    Over,
    /// The refresh failed, but the issuer did not reject the refresh token.
    Unknown,
}

/// This replica's role in a refresh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RefreshRole {
    Leader,
    Follower,
    /// Coordination failed, so each replica refreshes on its own.
    Independent,
}

impl RefreshCoordinator {
    /// Sets the store used for future refreshes.
    pub(super) fn set_store(&self, store: Option<Arc<dyn SharedStore>>) {
        *self.store.write() = store;
    }

    /// Prepares a coordinated refresh of the session with this cookie digest. `key_context` binds its entries
    /// to the issuer and client.
    pub(super) fn shared_refresh(
        &self,
        cookie_digest: &[u8; 32],
        key_context: impl FnOnce(&str) -> KeyContext,
        cipher: Arc<CookieCipher>,
    ) -> Option<SharedRefresh> {
        let store = self.store.read().clone()?;
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let key = format!("sidecar-logins/{}", BASE64.encode(&cookie_digest[..16]));
        Some(SharedRefresh { store, key_context: key_context(&key), key, cipher, _permit: permit })
    }
}

impl SharedRefresh {
    pub(super) async fn elect_leader(&self) -> RefreshRole {
        let lease = RefreshState::Asking(fastrand::u64(..));
        let started_at = Instant::now();
        let Some(state) = self.encrypt_state(&lease) else { return RefreshRole::Independent };
        match timeout(STORE_TIMEOUT, self.store.create(&self.key, state, REFRESH_LEASE_TTL)).await {
            // There is no other replica to compete with.
            Ok(CreateOutcome::Replicated(0)) => return RefreshRole::Leader,
            Ok(CreateOutcome::Rejected) => return RefreshRole::Independent,
            Ok(CreateOutcome::Exists) => {}
            // Other replicas may be writing a lease at the same time, so wait for their writes to arrive.
            // Also wait after a write timeout, which can be caused by a single dead replica that still counts
            // as connected.
            Ok(CreateOutcome::Replicated(_)) | Err(_) => {
                sleep(started_at.elapsed().max(MIN_LEADER_ELECTION_WAIT)).await
            }
        }
        match timeout(STORE_TIMEOUT, self.wait_for_state(|_| true)).await {
            Ok(Some(state)) if state == lease => RefreshRole::Leader,
            Ok(Some(_)) => RefreshRole::Follower,
            _ => RefreshRole::Independent,
        }
    }

    /// Waits for the result that another replica publishes.
    pub(super) async fn wait_for_result(&self) -> Option<RefreshState> {
        self.wait_for_result_within(PEER_RESULT_TIMEOUT).await
    }

    /// Like [`Self::wait_for_result`], but with a short timeout. Used when the issuer rejected the refresh
    /// token, possibly because another replica had just used it.
    pub(super) async fn wait_briefly_for_result(&self) -> Option<RefreshState> {
        self.wait_for_result_within(STORE_TIMEOUT).await
    }

    async fn wait_for_result_within(&self, limit: Duration) -> Option<RefreshState> {
        timeout(limit, self.wait_for_state(|state| !matches!(state, RefreshState::Asking(_)))).await.ok()?
    }

    /// Publishes the result to the other replicas in the background.
    pub(super) fn publish(self, state: RefreshState) {
        drop(tokio::spawn(async move {
            let ttl = if state == RefreshState::Unknown { FAILURE_TTL } else { RESULT_TTL };
            if let Some(state) = self.encrypt_state(&state) {
                self.store.put(&self.key, state, ttl).await;
                sleep(ttl).await;
            }
        }));
    }

    /// Waits for the first refresh state that satisfies `predicate`. Returns `None` if the stored value
    /// cannot be decrypted, because it uses another cookie secret or was not written by a sidecar.
    async fn wait_for_state(&self, predicate: impl Fn(&RefreshState) -> bool) -> Option<RefreshState> {
        let mut values = self.store.watch(&self.key).await?;
        loop {
            let value = values.borrow_and_update().clone();
            if let Some(value) = value {
                let state = serde_json::from_slice(&self.cipher.decrypt(&self.key_context, &value)?).ok()?;
                if predicate(&state) {
                    return Some(state);
                }
            }
            values.changed().await.ok()?;
        }
    }

    fn encrypt_state(&self, state: &RefreshState) -> Option<Vec<u8>> {
        Some(self.cipher.encrypt(&self.key_context, &serde_json::to_vec(state).ok()?)?.into_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::HashMap, future::pending};

    use futures::{FutureExt, future::BoxFuture};
    use parking_lot::Mutex;
    use sidecar_base::watched_file::FileContent;
    use sidecar_core::shared_store::SharedValue;
    use tokio::sync::watch;

    use super::*;

    /// A store that responds immediately and reports one other replica.
    #[derive(Default)]
    struct MemoryStore(Mutex<HashMap<String, watch::Sender<SharedValue>>>);

    impl MemoryStore {
        fn set(&self, key: &str, value: Vec<u8>) {
            self.0.lock().entry(key.to_owned()).or_default().send_replace(Some(value.into()));
        }
    }

    impl SharedStore for MemoryStore {
        fn create(&self, key: &str, value: Vec<u8>, _: Duration) -> BoxFuture<'static, CreateOutcome> {
            let exists = self.0.lock().contains_key(key);
            if !exists {
                self.set(key, value);
            }
            async move { if exists { CreateOutcome::Exists } else { CreateOutcome::Replicated(1) } }.boxed()
        }

        fn put(&self, key: &str, value: Vec<u8>, _: Duration) -> BoxFuture<'static, ()> {
            self.set(key, value);
            async {}.boxed()
        }

        fn watch(&self, key: &str) -> BoxFuture<'static, Option<watch::Receiver<SharedValue>>> {
            let values = self.0.lock().entry(key.to_owned()).or_default().subscribe();
            async { Some(values) }.boxed()
        }
    }

    /// A store that never responds.
    struct UnresponsiveStore;

    impl SharedStore for UnresponsiveStore {
        fn create(&self, _: &str, _: Vec<u8>, _: Duration) -> BoxFuture<'static, CreateOutcome> {
            pending().boxed()
        }

        fn put(&self, _: &str, _: Vec<u8>, _: Duration) -> BoxFuture<'static, ()> {
            pending().boxed()
        }

        fn watch(&self, _: &str) -> BoxFuture<'static, Option<watch::Receiver<SharedValue>>> {
            pending().boxed()
        }
    }

    /// Creates a replica with this cookie secret and returns its refresh of a fixed session.
    fn new_shared_refresh(store: &Arc<impl SharedStore>, secret: &[u8]) -> SharedRefresh {
        let replicas = RefreshCoordinator::default();
        replicas.set_store(Some(Arc::clone(store) as Arc<dyn SharedStore>));
        let key_context = |label: &str| KeyContext::new(label, "https://login.example.com", "app");
        replicas
            .shared_refresh(&[7; 32], key_context, Arc::new(CookieCipher::parse("a", secret).unwrap()))
            .unwrap()
    }

    const SECRET: &[u8] = b"0123456789abcdef";

    #[tokio::test(start_paused = true)]
    async fn followers_use_leader_result() {
        let store = Arc::new(MemoryStore::default());
        let [first, second, late] = [(); 3].map(|()| new_shared_refresh(&store, SECRET));
        assert_eq!(
            tokio::join!(first.elect_leader(), second.elect_leader()),
            (RefreshRole::Leader, RefreshRole::Follower)
        );
        let result = RefreshState::Session("cookie".to_owned());
        let published = async { first.publish(result.clone()) };
        assert_eq!(tokio::join!(second.wait_for_result(), published).0.as_ref(), Some(&result));
        assert_eq!(
            (late.elect_leader().await, late.wait_for_result().await),
            (RefreshRole::Follower, Some(result))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn surviving_claim_wins_race() {
        let store = Arc::new(MemoryStore::default());
        let [one, other] = [(); 2].map(|()| new_shared_refresh(&store, SECRET));
        let replaced = async {
            tokio::task::yield_now().await;
            store.set(&other.key, other.encrypt_state(&RefreshState::Asking(7)).unwrap());
        };
        assert_eq!(tokio::join!(one.elect_leader(), replaced).0, RefreshRole::Follower);
        assert_eq!(one.wait_for_result().await, None, "the wait must time out");
    }

    #[tokio::test(start_paused = true)]
    async fn refreshes_independently_without_usable_store() {
        let started_at = Instant::now();
        assert_eq!(
            new_shared_refresh(&Arc::new(UnresponsiveStore), SECRET).elect_leader().await,
            RefreshRole::Independent
        );
        assert!(
            started_at.elapsed() < Duration::from_secs(1),
            "an unresponsive store must not stall requests"
        );

        let store = Arc::new(MemoryStore::default());
        assert_eq!(new_shared_refresh(&store, SECRET).elect_leader().await, RefreshRole::Leader);
        let with_another_secret = new_shared_refresh(&store, b"another-secret-1");
        assert_eq!(with_another_secret.elect_leader().await, RefreshRole::Independent);
        store.set(&with_another_secret.key, b"of an application".to_vec());
        assert_eq!(new_shared_refresh(&store, SECRET).elect_leader().await, RefreshRole::Independent);
    }
}
