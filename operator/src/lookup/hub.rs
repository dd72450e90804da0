//! Holds the state that all streams share, and passes the index's changes on to them.

use std::{
    collections::{BTreeSet, HashMap, hash_map::Entry},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use crds::mesh::lookup::LookupKey;
use operator_injection::index::{AddressChange, ChangeQueue, Index, ObjectKey};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::{task::yield_now, time::interval};

use super::{
    caller::{CallerPolicy, CallerView, LookupSettings},
    error::LookupError,
    metrics::LookupMetrics,
    overview::{ClusterSurvey, Overview},
    subscribers::{Mailbox, Mailboxes, Subscribers},
    throttle::Throttle,
};

const NETWORKS_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct LookupHub {
    pub(super) index: Arc<Index>,
    settings: LookupSettings,
    pub(super) metrics: LookupMetrics,
    pub(super) subscribers: Subscribers,
    groups: Mutex<HashMap<ObjectKey, Arc<CallerGroup>>>,
}

/// The connected sidecars of one policy.
pub(super) struct CallerGroup {
    pub(super) overview: ArcSwap<Overview>,
    mailboxes: Mutex<Mailboxes>,
}

impl LookupHub {
    pub(crate) fn new(index: Arc<Index>, settings: LookupSettings, registry: &mut Registry) -> Self {
        let metrics = LookupMetrics::register(registry);
        Self { index, settings, metrics, subscribers: Subscribers::default(), groups: Mutex::default() }
    }

    /// Wakes the streams that each change affects. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        // Refreshing many policies takes a while, and must not delay the changes of endpoints.
        let outdated = ChangeQueue::default();
        futures::join!(
            self.mark_answers(&outdated),
            self.refresh_groups(&outdated),
            self.watch_cluster(&outdated)
        );
    }

    /// Adds a stream to the group of its policy.
    pub(super) fn join(
        &self,
        key: &ObjectKey,
        mailbox: &Arc<Mailbox>,
    ) -> Result<Arc<CallerGroup>, LookupError> {
        // The policy is read under the lock, so that a concurrent refresh cannot miss the new group.
        let mut groups = self.groups.lock();
        let group = match groups.entry(key.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let policy = CallerPolicy::load(key, &self.index)
                    .ok_or_else(|| LookupError::NoMesh(key.to_string()))?;
                let survey = ClusterSurvey::new(&self.index, &self.settings);
                let overview = ArcSwap::from_pointee(self.with_view(&policy, |view| survey.overview(view)));
                entry.insert(Arc::new(CallerGroup { overview, mailboxes: Mutex::default() }))
            }
        };
        group.mailboxes.lock().insert(mailbox);
        self.metrics.streams.inc();
        Ok(Arc::clone(group))
    }

    pub(super) fn leave(&self, group: &CallerGroup, mailbox: &Arc<Mailbox>) {
        let mut groups = self.groups.lock();
        let mut mailboxes = group.mailboxes.lock();
        mailboxes.remove(mailbox);
        if mailboxes.is_empty() {
            groups.remove(&group.overview.load().policy.key);
        }
        self.metrics.streams.dec();
    }

    pub(super) fn with_view<T>(&self, policy: &CallerPolicy, read: impl FnOnce(&CallerView<'_>) -> T) -> T {
        let book = self.index.addresses.read();
        read(&CallerView { policy, book: &book, index: &self.index, settings: &self.settings })
    }

    async fn mark_answers(&self, outdated: &ChangeQueue) {
        let mut throttle = Throttle::default();
        loop {
            for change in next_changes(&self.index.addresses.changes, &mut throttle).await {
                if let AddressChange::Answer(key) = &change {
                    let recipients = self.subscribers.mark(key);
                    throttle.pause(change, recipients);
                } else {
                    outdated.extend([change]);
                }
            }
        }
    }

    async fn watch_cluster(&self, outdated: &ChangeQueue) {
        let mut outage = self.index.api_health.subscribe();
        let mut networks = self.index.cluster_networks();
        let mut ticks = interval(NETWORKS_POLL_INTERVAL);
        loop {
            tokio::select! {
                _ = outage.changed() => {}
                _ = ticks.tick() => if networks == self.index.cluster_networks() { continue },
            }
            networks = self.index.cluster_networks();
            outdated.extend([AddressChange::AllCallers]);
        }
    }

    async fn refresh_groups(&self, outdated: &ChangeQueue) {
        let mut throttle = Throttle::default();
        loop {
            let changes = next_changes(outdated, &mut throttle).await;
            let groups = self.groups_affected_by(&changes);
            if groups.is_empty() {
                continue;
            }
            let survey = ClusterSurvey::new(&self.index, &self.settings);
            let mut recipients = groups.len();
            for group in groups {
                recipients += self.refresh_group(&group, &survey);
                yield_now().await;
            }
            changes.into_iter().for_each(|change| throttle.pause(change, recipients));
        }
    }

    fn groups_affected_by(&self, changes: &BTreeSet<AddressChange>) -> Vec<Arc<CallerGroup>> {
        let is_affected = |policy: &ObjectKey| {
            changes.contains(&AddressChange::AllCallers)
                || changes.contains(&AddressChange::CallersIn(policy.namespace.clone()))
        };
        let groups = self.groups.lock();
        groups.iter().filter(|(key, _)| is_affected(key)).map(|(_, group)| Arc::clone(group)).collect()
    }

    /// Recomputes a group's overview. Returns the number of streams that were woken.
    fn refresh_group(&self, group: &CallerGroup, survey: &ClusterSurvey) -> usize {
        let before = group.overview.load_full();
        let policy = CallerPolicy::load(&before.policy.key, &self.index);
        let policy = policy.as_ref().unwrap_or(&before.policy);
        let after = Arc::new(self.with_view(policy, |view| survey.overview(view)));
        group.overview.store(Arc::clone(&after));
        let mailboxes = group.mailboxes.lock();
        if before.policy != after.policy {
            return mailboxes.mark(None);
        }
        let mut woken = 0;
        if before.cluster.digest != after.cluster.digest {
            woken = mailboxes.mark(Some(&Arc::new(LookupKey::Cluster)));
        }
        if before.empty_services.digest != after.empty_services.digest {
            woken = mailboxes.mark(Some(&Arc::new(LookupKey::EmptyServices)));
        }
        woken
    }
}

/// Waits for changes that are not paused.
async fn next_changes(queue: &ChangeQueue, throttle: &mut Throttle) -> BTreeSet<AddressChange> {
    loop {
        let mut changes = tokio::select! {
            change = throttle.next_due() => return [change].into(),
            changes = queue.take() => changes,
        };
        changes.retain(|change| throttle.admit(change));
        if !changes.is_empty() {
            return changes;
        }
    }
}
