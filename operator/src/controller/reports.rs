//! The state of a policy in each of its places -> its one status. A policy of the cluster is in many namespaces; any policy is in some pods
//! together with others. Pure.

use std::collections::{BTreeMap, HashMap};

use crds::policy::PodCounts;

use super::conditions::{ConditionStatus, ConditionUpdate, ConditionUpdates};
use crate::index::Key;

/// By policy and place.
#[derive(Default)]
pub(super) struct Reports(HashMap<Key, BTreeMap<String, Report>>);

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Report {
    pub(super) updates: ConditionUpdates,
    pub(super) pods: PodCounts,
    /// Whether there are sidecars that this replica has not asked yet what they run.
    pub(super) unasked: bool,
}

impl Reports {
    /// Keeps what is the case in a place, or that it has nothing of the policy any more. True if it was not known.
    pub(super) fn keep(&mut self, policy: &Key, place: &str, report: Option<Report>) -> bool {
        let of_policy = self.0.entry(policy.clone()).or_default();
        let before = match report.clone() {
            Some(report) => of_policy.insert(place.to_owned(), report),
            None => of_policy.remove(place),
        };
        if of_policy.is_empty() {
            self.0.remove(policy);
        }
        before != report
    }

    /// All that is known of a policy, by place.
    pub(super) fn of(&self, policy: &Key) -> Option<&BTreeMap<String, Report>> {
        self.0.get(policy)
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&Key) -> bool) {
        self.0.retain(|policy, _| exists(policy));
    }
}

/// All places together: the worst update of each kind, and where it is. None without any.
pub(super) fn sum(reports: &BTreeMap<String, Report>) -> Option<Report> {
    let worst = |kind: fn(&ConditionUpdates) -> Option<&ConditionUpdate>| {
        let all = reports.iter().filter_map(|(place, report)| Some((place, kind(&report.updates)?)));
        let bad = all.clone().filter(|(_, update)| update.status != ConditionStatus::True).count();
        // The first of the worst, so that the same cause is reported for as long as it lasts.
        let (place, update) = all.min_by_key(|(_, update)| match update.status {
            ConditionStatus::False => 0,
            ConditionStatus::Unknown => 1,
            ConditionStatus::True => 2,
        })?;
        let message = match bad {
            0 => update.message.clone(),
            1 if place.is_empty() => update.message.clone(),
            1 => format!("{place}: {}", update.message),
            _ if place.is_empty() => format!("{} (and {} more)", update.message, bad - 1),
            _ => format!("{place} and {} more: {}", bad - 1, update.message),
        };
        Some(ConditionUpdate::new(update.status, update.reason, message))
    };
    let updates = ConditionUpdates {
        accepted: worst(|updates| Some(&updates.accepted))?,
        resolved: worst(|updates| Some(&updates.resolved))?,
        programmed: worst(|updates| Some(&updates.programmed))?,
        unhealthy: worst(|updates| updates.unhealthy.as_ref()),
        conflicted: worst(|updates| updates.conflicted.as_ref()),
        enforced: worst(|updates| updates.enforced.as_ref()),
        ready: worst(|updates| Some(&updates.ready))?,
    };
    let pods = reports.values().fold(PodCounts::default(), |sum, report| sum + report.pods);
    Some(Report { updates, pods, unasked: reports.values().any(|report| report.unasked) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(ready: ConditionStatus, message: &str, matched: u32) -> Report {
        let update = |status| ConditionUpdate::new(status, "Reason", message);
        let good = update(ConditionStatus::True);
        let updates = ConditionUpdates {
            accepted: good.clone(),
            resolved: good.clone(),
            programmed: good,
            conflicted: None,
            unhealthy: None,
            enforced: None,
            ready: update(ready),
        };
        Report { updates, pods: PodCounts { matched, ..PodCounts::default() }, unasked: false }
    }

    #[test]
    fn the_worst_place_is_reported_and_all_pods_are_counted() {
        let (mut reports, policy) = (Reports::default(), Key::new("", "data"));
        assert!(!reports.keep(&policy, "namespace a", None) && reports.of(&policy).is_none());
        let waiting = report(ConditionStatus::Unknown, "waiting", 1);
        assert!(reports.keep(&policy, "namespace b", Some(waiting.clone())));
        assert!(!reports.keep(&policy, "namespace b", Some(waiting)), "nothing new");
        reports.keep(&policy, "namespace c", Some(report(ConditionStatus::False, "broken", 2)));
        reports.keep(&policy, "namespace a", Some(report(ConditionStatus::True, "good", 4)));
        let combined = |reports: &Reports| {
            let Report { updates, pods, .. } = reports.of(&policy).and_then(sum).unwrap();
            (updates.ready.status, updates.ready.message, pods.matched)
        };
        assert_eq!(
            combined(&reports),
            (ConditionStatus::False, "namespace c and 1 more: broken".to_owned(), 7)
        );
        reports.keep(&policy, "namespace b", None);
        reports.keep(&policy, "namespace c", None);
        assert_eq!(combined(&reports), (ConditionStatus::True, "good".to_owned(), 4));
    }
}
