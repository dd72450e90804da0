//! Merges partial reports into one policy status.
//!
//! A policy has one report for each scope in which it is used. A ClusterSidecarPolicy has one scope per
//! namespace. A policy that is merged with others into one sidecar has one scope per combination of policies.

use std::collections::{BTreeMap, HashMap};

use crds::policy::PodCounts;
use operator_injection::index::ObjectKey;

use super::conditions::{
    ConditionStatus, ConditionUpdate, ConditionUpdates, NO_PODS_REASON, NO_SIDECARS_REASON, PENDING_REASON,
};

#[derive(Default)]
pub(super) struct PolicyReportStore {
    /// Partial reports, keyed by policy and then by scope.
    reports: HashMap<ObjectKey, BTreeMap<String, PolicyReport>>,
    /// The generation of a cluster policy that each namespace last reported on.
    generations: HashMap<ObjectKey, i64>,
}

/// The conditions and pod counts for one use of a policy, such as one namespace of a ClusterSidecarPolicy.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PolicyReport {
    pub(super) conditions: ConditionUpdates,
    pub(super) pod_counts: PodCounts,
    /// Whether there are sidecars that this replica has not polled yet.
    pub(super) awaiting_first_poll: bool,
}

impl PolicyReport {
    /// Makes the conditions that sidecars confirm pending, because they describe an older generation.
    pub(super) fn withdraw_confirmations(&mut self) {
        for update in self.conditions.mutual_tls.iter_mut().chain([&mut self.conditions.programmed]) {
            if update.status == ConditionStatus::True {
                let message = "the change is not yet applied in every namespace";
                *update = ConditionUpdate::new(ConditionStatus::Unknown, PENDING_REASON, message);
            }
        }
    }
}

impl PolicyReportStore {
    /// Stores the report for a scope, or removes it if `report` is `None`. Returns `true` if anything
    /// changed.
    pub(super) fn update(&mut self, policy: &ObjectKey, scope: &str, report: Option<PolicyReport>) -> bool {
        let by_scope = self.reports.entry(policy.clone()).or_default();
        let previous = match report.clone() {
            Some(report) => by_scope.insert(scope.to_owned(), report),
            None => by_scope.remove(scope),
        };
        if by_scope.is_empty() {
            self.reports.remove(policy);
        }
        previous != report
    }

    /// Returns a policy's reports, keyed by scope.
    pub(super) fn get(&self, policy: &ObjectKey) -> Option<&BTreeMap<String, PolicyReport>> {
        self.reports.get(policy)
    }

    /// Stores or removes the generation of a cluster policy in one namespace. Returns `true` if it changed.
    pub(super) fn record_generation(&mut self, key: &ObjectKey, generation: Option<i64>) -> bool {
        let previous = match generation {
            Some(generation) => self.generations.insert(key.clone(), generation),
            None => self.generations.remove(key),
        };
        previous != generation
    }

    pub(super) fn generation(&self, key: &ObjectKey) -> Option<i64> {
        self.generations.get(key).copied()
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&ObjectKey) -> bool) {
        self.generations.retain(|policy, _| exists(policy));
        self.reports.retain(|policy, _| exists(policy));
    }
}

/// Sums the pod counts and picks the worst value of each condition, naming its scope in the message. Returns
/// `None` if `reports` is empty.
pub(super) fn merge(reports: &BTreeMap<String, PolicyReport>) -> Option<PolicyReport> {
    let worst = |select: fn(&ConditionUpdates) -> Option<&ConditionUpdate>| {
        let all = reports.iter().filter_map(|(scope, report)| Some((scope, select(&report.conditions)?)));
        let not_true = all.clone().filter(|(_, update)| update.status != ConditionStatus::True).count();
        // On a tie, pick the first scope, so that the message does not flap between scopes.
        let (scope, update) = all.min_by_key(|(_, update)| match update.status {
            ConditionStatus::False => 0,
            ConditionStatus::Unknown => 1,
            ConditionStatus::True if update.reason == NO_SIDECARS_REASON => 3,
            ConditionStatus::True => 2,
        })?;
        let message = match not_true {
            0 => update.message.clone(),
            1 if scope.is_empty() => update.message.clone(),
            1 => format!("{scope}: {}", update.message),
            _ if scope.is_empty() => format!("{} (and {} more)", update.message, not_true - 1),
            _ => format!("{scope} and {} more: {}", not_true - 1, update.message),
        };
        Some(ConditionUpdate::new(update.status, update.reason, message))
    };
    let updates = ConditionUpdates {
        accepted: worst(|updates| Some(&updates.accepted))?,
        resolved_refs: worst(|updates| Some(&updates.resolved_refs))?,
        programmed: worst(|updates| Some(&updates.programmed))?,
        unhealthy: worst(|updates| updates.unhealthy.as_ref()),
        conflicted: worst(|updates| updates.conflicted.as_ref()),
        enforced: worst(|updates| updates.enforced.as_ref()),
        // A scope without pods must not hide what is known about the others.
        mutual_tls: worst(|updates| {
            updates.mutual_tls.as_ref().filter(|update| update.reason != NO_PODS_REASON)
        })
        .or_else(|| worst(|updates| updates.mutual_tls.as_ref())),
        effective: None,
        ready: worst(|updates| Some(&updates.ready))?,
    };
    let pods = reports.values().fold(PodCounts::default(), |total, report| total + report.pod_counts);
    Some(PolicyReport {
        conditions: updates,
        pod_counts: pods,
        awaiting_first_poll: reports.values().any(|report| report.awaiting_first_poll),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(ready: ConditionStatus, message: &str, matched: u32) -> PolicyReport {
        let update = |status| ConditionUpdate::new(status, "Reason", message);
        let healthy = update(ConditionStatus::True);
        let updates = ConditionUpdates::new([healthy.clone(), healthy.clone(), healthy, update(ready)]);
        PolicyReport {
            conditions: updates,
            pod_counts: PodCounts { matched, ..PodCounts::default() },
            awaiting_first_poll: false,
        }
    }

    #[test]
    fn merge_reports_worst_scope_and_sums_pods() {
        let mut reports = PolicyReportStore::default();
        let policy = ObjectKey::new("", "data");
        assert!(!reports.update(&policy, "namespace a", None) && reports.get(&policy).is_none());
        let waiting = report(ConditionStatus::Unknown, "waiting", 1);
        assert!(reports.update(&policy, "namespace b", Some(waiting.clone())));
        assert!(!reports.update(&policy, "namespace b", Some(waiting)), "the report is unchanged");
        reports.update(&policy, "namespace c", Some(report(ConditionStatus::False, "broken", 2)));
        reports.update(&policy, "namespace a", Some(report(ConditionStatus::True, "good", 4)));
        let combined = |reports: &PolicyReportStore| {
            let PolicyReport { conditions: updates, pod_counts: pods, .. } =
                reports.get(&policy).and_then(merge).unwrap();
            (updates.ready.status, updates.ready.message, pods.matched)
        };
        assert_eq!(
            combined(&reports),
            (ConditionStatus::False, "namespace c and 1 more: broken".to_owned(), 7)
        );
        reports.update(&policy, "namespace b", None);
        reports.update(&policy, "namespace c", None);
        assert_eq!(combined(&reports), (ConditionStatus::True, "good".to_owned(), 4));
    }
}
