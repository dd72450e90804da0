//! The operator's answers about the addresses that this pod calls. The table does no I/O: the lookup stream
//! takes its requests and delivers the answers.

use std::{
    cmp::Reverse,
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use crds::mesh::{
    kernel::DEFAULT_CLUSTER_NETWORKS,
    lookup::{ClusterRecord, LookupAnswer, LookupKey, LookupRequest, MAX_SUBSCRIPTIONS},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout, timeout_at},
};

use crate::limits::LogThrottle;

/// How long a connection waits for an answer. After that, none waits until the operator has responded again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// An unused subscription ends after this time. Its last answer is kept for outages.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// All subscriptions of this pod, and their last answers.
#[derive(educe::Educe)]
#[educe(Default)]
pub struct Lookups {
    entries: Mutex<HashMap<LookupKey, Entry>>,
    #[educe(Default = ArcSwap::from_pointee(default_cluster()))]
    cluster: ArcSwap<ClusterRecord>,
    #[educe(Default = watch::Sender::new(LookupStatus::Disabled))]
    status: watch::Sender<LookupStatus>,
    has_requests: Notify,
    changes: watch::Sender<()>,
    service_changes: Notify,
    version: AtomicU64,
    log_throttle: LogThrottle,
}

/// Whether new answers can be expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupStatus {
    /// The sidecar has no operator, or no mesh.
    Disabled,
    Connecting,
    Connected,
    Unavailable,
}

/// The state of one subscription.
#[derive(Debug, Clone, Default)]
pub struct Lookup {
    answer: Option<Arc<LookupAnswer>>,
    /// Whether the operator would report a change to the answer.
    pub is_current: bool,
    /// Set while the answer is outstanding.
    asked_at: Option<Instant>,
}

/// Follows an answer, and keeps its subscription from ending.
pub type Subscription = watch::Receiver<Lookup>;

/// The error for an answer that builds on one that this sidecar does not have.
#[derive(Debug, thiserror::Error)]
#[error("the answer refers to an EndpointSlice that was never sent")]
pub struct MissingSlice;

#[derive(Default)]
struct Entry {
    lookup: watch::Sender<Lookup>,
    /// `None` for an answer from an earlier run.
    last_used: Option<Instant>,
    /// Whether the current stream has the subscription.
    is_subscribed: bool,
}

impl Lookup {
    pub fn answer(&self) -> Option<&LookupAnswer> {
        self.answer.as_deref()
    }

    pub fn current_answer(&self) -> Option<&LookupAnswer> {
        self.answer().filter(|_| self.is_current)
    }
}

impl Entry {
    fn new(answer: Option<Arc<LookupAnswer>>) -> Self {
        Self { lookup: watch::Sender::new(Lookup { answer, ..Lookup::default() }), ..Self::default() }
    }

    fn is_wanted(&self) -> bool {
        self.lookup.receiver_count() > 0 || self.last_used.is_some_and(|used| used.elapsed() < IDLE_TIMEOUT)
    }

    fn end_subscription(&mut self) {
        self.is_subscribed = false;
        self.lookup.send_if_modified(|lookup| {
            lookup.asked_at = None;
            std::mem::take(&mut lookup.is_current)
        });
    }
}

/// Returns what is assumed of the cluster until the operator answers.
fn default_cluster() -> ClusterRecord {
    let networks = DEFAULT_CLUSTER_NETWORKS.iter().filter_map(|network| network.parse().ok()).collect();
    ClusterRecord { networks, ..ClusterRecord::default() }
}

impl Lookups {
    /// Subscribes to a key. If the table is full, the subscription is closed and has no answer.
    pub fn subscribe(&self, key: LookupKey) -> Subscription {
        let mut entries = self.entries.lock();
        if entries.len() >= MAX_SUBSCRIPTIONS && !entries.contains_key(&key) {
            entries.retain(|_, entry| entry.is_subscribed || entry.is_wanted());
            if entries.len() >= MAX_SUBSCRIPTIONS {
                if self.log_throttle.should_log() {
                    tracing::warn!(
                        "the mesh follows {MAX_SUBSCRIPTIONS} addresses and cannot look up more; add those outside the mesh to skipNetworks"
                    );
                }
                return watch::channel(Lookup::default()).1;
            }
        }
        let entry = entries.entry(key).or_insert_with(|| Entry::new(None));
        entry.last_used = Some(Instant::now());
        if !entry.is_subscribed {
            self.has_requests.notify_one();
        }
        entry.lookup.subscribe()
    }

    /// Subscribes to an address of the Service `NAMESPACE/NAME`, if one has been looked up.
    pub fn subscribe_to_service(&self, name: &str) -> Option<Subscription> {
        let is_match = |lookup: &Lookup| {
            matches!(lookup.answer(), Some(LookupAnswer::Service(record))
                if name.split_once('/') == Some((&record.service.namespace, &record.service.name)))
        };
        let key = {
            let entries = self.entries.lock();
            let matches = entries.iter().filter(|(_, entry)| is_match(&entry.lookup.borrow()));
            matches.max_by_key(|(_, entry)| (entry.lookup.borrow().is_current, entry.last_used))?.0.clone()
        };
        self.is_enabled().then(|| self.subscribe(key))
    }

    /// Returns the current answer, or the last one if the operator is unavailable.
    pub async fn get(&self, key: LookupKey) -> Lookup {
        let mut subscription = self.subscribe(key);
        let has_answer = subscription.borrow().answer.is_some();
        let is_futile = |status: &LookupStatus| match status {
            LookupStatus::Disabled | LookupStatus::Unavailable => true,
            LookupStatus::Connecting => has_answer,
            LookupStatus::Connected => false,
        };
        let mut status = self.status.subscribe();
        if subscription.borrow().is_current
            || subscription.has_changed().is_err()
            || is_futile(&status.borrow())
        {
            return subscription.borrow().clone();
        }
        let deadline = subscription.borrow().asked_at.unwrap_or_else(Instant::now) + ANSWER_TIMEOUT;
        let answered = async {
            tokio::select! {
                biased;
                _ = subscription.wait_for(|lookup| lookup.is_current) => {}
                _ = status.wait_for(is_futile) => {}
            }
        };
        if timeout_at(deadline, answered).await.is_err() {
            if self.log_throttle.should_log() {
                tracing::warn!(
                    "the operator has not answered a lookup within {ANSWER_TIMEOUT:?}; using the last answers"
                );
            }
            self.set_status(LookupStatus::Unavailable);
        }
        subscription.borrow().clone()
    }

    /// Like [`Self::get`], but without an answer for an address that the operator is not asked about.
    pub async fn get_address(&self, ip: IpAddr) -> Lookup {
        if self.covers(ip) { self.get(LookupKey::Address(ip)).await } else { Lookup::default() }
    }

    /// Returns `true` if the operator has confirmed that nothing has this address. The first call only asks.
    pub(super) fn is_unassigned(&self, ip: IpAddr) -> bool {
        self.covers(ip)
            && self.is_up_to_date()
            && self.subscribe(LookupKey::Address(ip)).borrow().current_answer()
                == Some(&LookupAnswer::Unknown)
    }

    /// Returns `true` if the operator is asked about this address.
    pub(super) fn covers(&self, ip: IpAddr) -> bool {
        self.is_enabled() && self.cluster.load().networks.iter().any(|network| network.contains(ip))
    }

    pub fn cluster(&self) -> Arc<ClusterRecord> {
        self.cluster.load_full()
    }

    pub fn is_enabled(&self) -> bool {
        *self.status.borrow() != LookupStatus::Disabled
    }

    /// Returns `true` if both the operator and its connection to the API server work.
    pub fn is_up_to_date(&self) -> bool {
        *self.status.borrow() == LookupStatus::Connected && !self.cluster.load().is_stale
    }

    /// Returns a receiver that is notified of every change to an answer or to the status.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Waits until a known Service has changed. Only one task may call this.
    pub async fn wait_for_service_change(&self) {
        self.service_changes.notified().await;
    }

    /// Returns a number that increases with every change.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub fn set_status(&self, status: LookupStatus) {
        if self.status.send_if_modified(|current| std::mem::replace(current, status) != status) {
            self.record_change();
        }
    }

    /// Records that the stream has ended, so that the next one repeats all subscriptions.
    pub fn end_stream(&self, status: LookupStatus) {
        self.set_status(status);
        self.entries.lock().values_mut().for_each(Entry::end_subscription);
        self.record_change();
    }

    /// Waits until there are requests for the stream, and takes them.
    pub async fn next_requests(&self) -> Vec<LookupRequest> {
        loop {
            let requests = self.take_requests();
            if !requests.is_empty() {
                return requests;
            }
            let _ = timeout(IDLE_TIMEOUT / 10, self.has_requests.notified()).await;
        }
    }

    fn take_requests(&self) -> Vec<LookupRequest> {
        let mut requests = Vec::new();
        for (key, entry) in self.entries.lock().iter_mut() {
            match (entry.is_wanted(), entry.is_subscribed) {
                (true, false) => {
                    entry.is_subscribed = true;
                    entry.lookup.send_modify(|lookup| lookup.asked_at = Some(Instant::now()));
                    requests.push(LookupRequest::Subscribe(key.clone()));
                }
                (false, true) => {
                    entry.end_subscription();
                    self.record_change();
                    requests.push(LookupRequest::Unsubscribe(key.clone()));
                }
                _ => {}
            }
        }
        requests
    }

    /// Stores an answer from the stream.
    pub fn insert(&self, key: &LookupKey, mut answer: LookupAnswer) -> Result<(), MissingSlice> {
        self.set_status(LookupStatus::Connected);
        if let Some(entry) = self.entries.lock().get(key) {
            let previous = entry.lookup.borrow().clone();
            fill_in_slices(&mut answer, previous.answer())?;
            self.store_cluster(&answer);
            let lookup =
                Lookup { answer: Some(Arc::new(answer)), is_current: entry.is_subscribed, asked_at: None };
            let has_changed = lookup.answer != previous.answer;
            // A waiting connection must find the new version as soon as it sees the answer.
            entry.lookup.send_modify(|current| {
                *current = lookup;
                self.record_change();
            });
            if has_changed && matches!(previous.answer(), Some(LookupAnswer::Service(_))) {
                self.service_changes.notify_one();
            }
        }
        Ok(())
    }

    /// Returns all answers, beginning with those that are most likely to be needed after a restart.
    pub fn snapshot(&self) -> Vec<(LookupKey, Arc<LookupAnswer>)> {
        let entries = self.entries.lock();
        let mut sorted: Vec<_> = entries.iter().collect();
        sorted.sort_by_cached_key(|(key, entry)| {
            Reverse((**key == LookupKey::Cluster, entry.lookup.receiver_count() > 0, entry.last_used))
        });
        sorted
            .into_iter()
            .filter_map(|(key, entry)| Some((key.clone(), entry.lookup.borrow().answer.clone()?)))
            .collect()
    }

    /// Adds an answer from an earlier run. Call this before the first subscription.
    pub fn restore(&self, key: LookupKey, answer: LookupAnswer) {
        self.store_cluster(&answer);
        self.entries.lock().insert(key, Entry::new(Some(Arc::new(answer))));
    }

    fn store_cluster(&self, answer: &LookupAnswer) {
        if let LookupAnswer::Cluster(cluster) = answer {
            self.cluster.store(Arc::new(cluster.clone()));
        }
    }

    fn record_change(&self) {
        self.version.fetch_add(1, Ordering::AcqRel);
        self.changes.send_replace(());
    }
}

/// Copies the EndpointSlices that an answer lists as unchanged.
fn fill_in_slices(answer: &mut LookupAnswer, previous: Option<&LookupAnswer>) -> Result<(), MissingSlice> {
    let LookupAnswer::Endpoints(slices) = answer else { return Ok(()) };
    for (name, slice) in slices.iter_mut().filter(|(_, slice)| slice.is_none()) {
        let Some(LookupAnswer::Endpoints(previous)) = previous else { return Err(MissingSlice) };
        slice.clone_from(previous.get(name).ok_or(MissingSlice)?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::time::advance;

    use super::*;

    fn connected() -> Lookups {
        let lookups = Lookups::default();
        lookups.set_status(LookupStatus::Connected);
        lookups
    }

    #[tokio::test(start_paused = true)]
    async fn silent_operator_delays_only_first_lookup() {
        let (lookups, start) = (connected(), Instant::now());
        for port in 1..4 {
            assert_eq!(lookups.get(LookupKey::NodePort(port)).await.answer(), None);
        }
        assert_eq!(start.elapsed(), ANSWER_TIMEOUT);
        lookups.insert(&LookupKey::NodePort(1), LookupAnswer::Unknown).unwrap();
        assert!(lookups.is_up_to_date());
    }

    #[tokio::test(start_paused = true)]
    async fn idle_subscription_ends_but_keeps_answer() {
        let (lookups, idle) = (connected(), LookupKey::NodePort(1));
        let _held = lookups.subscribe(LookupKey::Cluster);
        lookups.subscribe(idle.clone());
        assert_eq!(lookups.next_requests().await.len(), 2);
        lookups.insert(&idle, LookupAnswer::Unknown).unwrap();
        assert_eq!(lookups.next_requests().await, [LookupRequest::Unsubscribe(idle.clone())]);

        lookups.end_stream(LookupStatus::Unavailable);
        assert_eq!(lookups.next_requests().await, [LookupRequest::Subscribe(LookupKey::Cluster)]);
        let last = lookups.get(idle).await;
        assert_eq!((last.answer(), last.is_current), (Some(&LookupAnswer::Unknown), false));
    }

    #[tokio::test(start_paused = true)]
    async fn full_table_evicts_only_idle_answers() {
        let lookups = connected();
        (0..).take(MAX_SUBSCRIPTIONS).for_each(|port| drop(lookups.subscribe(LookupKey::NodePort(port))));
        assert!(lookups.subscribe(LookupKey::Cluster).has_changed().is_err());
        advance(IDLE_TIMEOUT).await;
        assert!(lookups.subscribe(LookupKey::Cluster).has_changed().is_ok());
    }

    #[tokio::test]
    async fn unchanged_slices_carry_over() {
        let (lookups, key) = (connected(), LookupKey::Endpoints("shop/web".to_owned()));
        let subscription = lookups.subscribe(key.clone());
        let slice = |ip| json!({"addressType": "IPv4", "endpoints": [{"addresses": [ip]}]});
        let answer = |slices| serde_json::from_value::<LookupAnswer>(json!({"endpoints": slices})).unwrap();
        lookups.insert(&key, answer(json!({"a": slice("10.0.0.1"), "b": slice("10.0.0.2")}))).unwrap();
        lookups.insert(&key, answer(json!({"a": null, "c": slice("10.0.0.3")}))).unwrap();
        assert!(lookups.insert(&key, answer(json!({"b": null}))).is_err());
        let expected = answer(json!({"a": slice("10.0.0.1"), "c": slice("10.0.0.3")}));
        assert_eq!(subscription.borrow().answer(), Some(&expected));
    }
}
