//! Tracks a policy's eviction records and the backoff of pods that cannot be evicted.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use crds::policy::{PodReplacement, ReplacementState};
use operator_injection::index::PolicyInfo;
use tokio::time::Instant;

use super::{
    INITIAL_BACKOFF, MAX_BACKOFF, MAX_EVICTION_RECORDS_PER_NAMESPACE,
    record::{has_replacement_timed_out, is_recreated_by_next_attempt},
};

/// Eviction state of one policy, across all of its namespaces.
#[derive(Default)]
pub(super) struct EvictionProgress {
    /// UID of the policy whose status was loaded.
    policy_uid: Option<String>,
    pub(super) records: Vec<PodReplacement>,
    /// The records as last written to the policy status.
    pub(super) persisted_records: Vec<PodReplacement>,
    /// UIDs of pods whose eviction was accepted, which the watch cache may not reflect yet.
    pub(super) evicted_pod_uids: HashSet<String>,
    /// Keyed by pod UID, or by owner UID if the backoff applies to all of that owner's pods.
    backoffs: HashMap<String, EvictionBackoff>,
}

struct EvictionBackoff {
    until: Instant,
    next_delay: Duration,
}

impl EvictionProgress {
    /// Loads the records from the policy status, which another replica may have written. Does nothing if they
    /// are already loaded.
    pub(super) fn load_from_status(&mut self, source_policy: &PolicyInfo) {
        if self.policy_uid.as_ref() == Some(&source_policy.uid) {
            return;
        }
        let records = source_policy.status().map(|status| status.replacements.clone()).unwrap_or_default();
        *self = Self {
            policy_uid: Some(source_policy.uid.clone()),
            persisted_records: records.clone(),
            records,
            ..Self::default()
        };
    }

    pub(super) fn records_in(&self, namespace: &str) -> Vec<PodReplacement> {
        self.records.iter().filter(|record| record.namespace == namespace).cloned().collect()
    }

    pub(super) fn clear_namespace(&mut self, namespace: &str) {
        self.records.retain(|record| record.namespace != namespace);
    }

    /// Returns `true` if a replacement is in progress in another namespace.
    pub(super) fn is_evicting_in_other_namespace(&self, namespace: &str) -> bool {
        let mut other_namespace_records = self.records.iter().filter(|record| record.namespace != namespace);
        other_namespace_records.any(|record| {
            record.state == ReplacementState::Evicting && !has_replacement_timed_out(record, true)
        })
    }

    /// Returns `true` if a replacement pod started without a sidecar. Evicting more pods would then leave
    /// their replacements without one too.
    pub(super) fn has_replacement_without_sidecar(&self) -> bool {
        self.records.iter().any(|record| record.state == ReplacementState::Bare && record.message.is_some())
    }

    /// Inserts or replaces a pod's eviction record.
    ///
    /// If the namespace is at its record limit, makes room by dropping the oldest record that a later
    /// eviction attempt would recreate. Returns `false` if there is no such record.
    pub(super) fn upsert_record(&mut self, record: PodReplacement, message: Option<String>) -> bool {
        self.records.retain(|other| other.uid != record.uid);
        let is_same_namespace = |other: &PodReplacement| other.namespace == record.namespace;
        if self.records.iter().filter(|other| is_same_namespace(other)).count()
            >= MAX_EVICTION_RECORDS_PER_NAMESPACE
        {
            match self
                .records
                .iter()
                .position(|other| is_same_namespace(other) && is_recreated_by_next_attempt(other))
            {
                Some(oldest) => _ = self.records.remove(oldest),
                None => return false,
            }
        }
        self.records.push(PodReplacement { message, ..record });
        true
    }

    /// Records that the eviction was accepted, and clears any earlier error message.
    pub(super) fn mark_evicted(&mut self, uid: &str) {
        self.evicted_pod_uids.insert(uid.to_owned());
        self.records.iter_mut().filter(|record| record.uid == uid).for_each(|record| record.message = None);
    }

    /// Starts or doubles the backoff for a pod or an owner.
    pub(super) fn back_off(&mut self, uid: &str) {
        let delay = self.backoffs.remove(uid).map_or(INITIAL_BACKOFF, |backoff| backoff.next_delay);
        let next_delay = (delay * 2).min(MAX_BACKOFF);
        self.backoffs.insert(uid.to_owned(), EvictionBackoff { until: Instant::now() + delay, next_delay });
    }

    pub(super) fn is_backing_off(&self, uid: &str) -> bool {
        self.backoffs.get(uid).is_some_and(|backoff| backoff.until > Instant::now())
    }

    /// Returns the delay until the next retry, or `None` if there is nothing to retry.
    pub(super) fn next_retry_delay(&mut self) -> Option<Duration> {
        let now = Instant::now();
        // Drop backoffs that expired long ago. A pod that still needed evicting would have been retried by
        // now.
        self.backoffs.retain(|_, backoff| backoff.until + 2 * MAX_BACKOFF > now);
        let remaining = self.backoffs.values().map(|backoff| backoff.until.saturating_duration_since(now));
        let next = remaining.filter(|wait| !wait.is_zero()).min();
        // The watch does not report pod readiness, so keep polling.
        next.or((!self.backoffs.is_empty() || self.overdue_replacement_count() > 0).then_some(INITIAL_BACKOFF))
    }

    /// Counts the workloads whose replacement pod is overdue. Workloads that have no pods and need none are
    /// not counted.
    pub(super) fn overdue_replacement_count(&self) -> usize {
        let is_late =
            |record: &&PodReplacement| record.state == ReplacementState::Late && record.message.is_some();
        self.records.iter().filter(is_late).count()
    }
}
