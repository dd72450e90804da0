//! Determines the outcome of an eviction by comparing its record in the policy status with the current pods.
//!
//! Each eviction must reduce the workload's number of pods with a missing or outdated sidecar. If it does
//! not, evictions for that workload stop. Otherwise a pod that comes back unchanged, because of its manifest
//! or another webhook, would be evicted forever.

use std::collections::BTreeMap;

use crds::policy::{
    DriftAction, PodCounts, PodReplacement, ReplacementState, SidecarPolicy, SidecarPolicyStatus,
};
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use operator_injection::index::PodInfo;

use super::{
    super::{
        conditions::{ConditionStatus, ConditionUpdate, pluralize},
        pod_counts::{DriftedPod, PodDrift},
    },
    MAX_EVICTION_RECORDS_PER_NAMESPACE, MAX_OVERDUE_REPLACEMENTS,
};

/// Time allowed for a replacement to become ready.
const READY_TIMEOUT_SECS: i64 = 600;
/// How long to wait for a replacement pod if the evicted pod's owner has been scaled to zero. This usually
/// means that a newer ReplicaSet has taken over.
const SCALED_TO_ZERO_OWNER_TIMEOUT_SECS: i64 = 60;
/// How long to keep the record of an owner that currently has no pods.
const RECORD_TTL_SECS: i64 = 86_400;

/// The pods of one owner, excluding terminating ones.
pub(super) struct WorkloadPods<'a> {
    pub(super) pods: Vec<&'a PodInfo>,
    /// The subset of `pods` whose sidecar is missing or outdated.
    pub(super) drifted: Vec<&'a DriftedPod>,
}

pub(super) enum EvictionOutcome<'a> {
    /// The pod that was to be evicted is still running.
    StillRunning,
    AwaitingReplacement,
    /// The pod was replaced by the named pod, which may not be ready yet.
    Replaced(&'a str),
    /// The replacement pod also has a missing or outdated sidecar.
    ReplacementAlsoDrifted(&'a DriftedPod),
}

impl<'a> WorkloadPods<'a> {
    pub(super) fn newest_template_revision(&self) -> &'a str {
        self.newest_pod().map_or("", |pod| pod.template_revision())
    }

    /// Returns the newest pod. Among pods created in the same second, prefers one that matches the policy.
    fn newest_pod(&self) -> Option<&'a PodInfo> {
        let is_drifted = |pod: &PodInfo| self.drifted.iter().any(|drifted| drifted.pod.uid == pod.uid);
        self.pods.iter().copied().max_by_key(|pod| (pod.created_at, !is_drifted(pod)))
    }

    pub(super) fn outcome(&self, eviction: &PodReplacement) -> EvictionOutcome<'a> {
        if self.pods.iter().any(|pod| pod.uid == eviction.uid) {
            return EvictionOutcome::StillRunning;
        }
        let is_new = |pod: &&PodInfo| pod.created_at >= eviction.since.0.as_second();
        if self.pods.len() < eviction.pods as usize && !self.pods.iter().any(is_new) {
            return EvictionOutcome::AwaitingReplacement;
        }
        let Some(newest) = self.newest_pod() else { return EvictionOutcome::AwaitingReplacement };
        let same_template =
            self.drifted.iter().copied().filter(|drifted| *drifted.template_hash == *eviction.shape);
        match same_template.max_by_key(|drifted| drifted.pod.created_at) {
            Some(drifted) if self.drifted.len() >= eviction.different as usize => {
                EvictionOutcome::ReplacementAlsoDrifted(drifted)
            }
            _ => EvictionOutcome::Replaced(&newest.name),
        }
    }

    /// Builds the status record for a pod that is to be evicted.
    pub(super) fn new_record(
        &self,
        drifted: &DriftedPod,
        namespace: &str,
        generation: i64,
        state: ReplacementState,
    ) -> PodReplacement {
        let count = |length: usize| u32::try_from(length).unwrap_or(u32::MAX);
        // Pods created after the record's `since` time count as replacements. It must therefore be later than
        // the creation time of every existing pod, even if the API server's clock is ahead.
        let newest = self.newest_pod().map_or(0, |pod| pod.created_at);
        PodReplacement {
            uid: drifted.pod.uid.clone(),
            namespace: namespace.to_owned(),
            pod: drifted.pod.name.clone(),
            state,
            since: now().max(time_from_secs(newest + 1)),
            message: None,
            owner: drifted.pod.owner_uid.clone().unwrap_or_default(),
            controller: None,
            revision: self.newest_template_revision().to_owned(),
            generation,
            shape: drifted.template_hash.to_string(),
            pods: count(self.pods.len()),
            different: count(self.drifted.len()),
        }
    }

    /// Returns `true` if another eviction would have the same outcome as `eviction`, because neither the pod
    /// template nor the sidecar has changed.
    ///
    /// If the last replacement pod had no sidecar or never became ready, any policy edit counts as a change.
    pub(super) fn would_eviction_have_same_outcome(
        &self,
        eviction: &PodReplacement,
        generation: i64,
    ) -> bool {
        if self.pods.is_empty() {
            return !is_record_expired(eviction);
        }
        let is_edited = match eviction.state {
            ReplacementState::Unchanged => {
                self.drifted.iter().any(|drifted| *drifted.template_hash != *eviction.shape)
            }
            _ => eviction.generation != generation,
        };
        !is_edited && !self.drifted.is_empty() && self.newest_template_revision() == eviction.revision
    }

    /// Returns the status message for an unsuccessful eviction. A failed replacement is not reported if the
    /// workload has no pods and needs none.
    pub(super) fn failure_message(&self, eviction: &PodReplacement, needs_more_pods: bool) -> Option<String> {
        let pod = format!("pod {}/{}", eviction.namespace, eviction.pod);
        let message = match eviction.state {
            ReplacementState::Unchanged => format!(
                "{pod} replaced an evicted pod but has the same outdated sidecar, so the other pods of \
                 its owner are not evicted: the sidecar is in their manifest, or another webhook \
                 restores it. Run `operator inject` on the manifest again, or remove the sidecar from \
                 it"
            ),
            ReplacementState::Bare => format!(
                "{pod} replaced an evicted pod but has no sidecar. The pods of its owner are not \
                 evicted until the owner or the policy is edited, and no other pod of the policy that \
                 has a sidecar is evicted: run `kubectl sidecar explain {}` for the reason",
                eviction.pod
            ),
            ReplacementState::Late => format!(
                "{pod} was evicted and no replacement is ready, so no other pod of its owner is \
                 evicted: run `kubectl describe` to see what the new pod or its owner is waiting for"
            ),
            ReplacementState::Unfit | ReplacementState::Refused | ReplacementState::Evicting => {
                return eviction.message.clone();
            }
        };
        (needs_more_pods || !self.pods.is_empty()).then_some(message)
    }
}

/// Returns `true` if the wait for this pod's replacement has timed out, so that it no longer blocks other
/// evictions.
pub(super) fn has_replacement_timed_out(eviction: &PodReplacement, is_replacement_expected: bool) -> bool {
    age_secs(eviction)
        >= if is_replacement_expected { READY_TIMEOUT_SECS } else { SCALED_TO_ZERO_OWNER_TIMEOUT_SECS }
}

/// Returns `true` if the eviction record is older than [`RECORD_TTL_SECS`].
pub(super) fn is_record_expired(eviction: &PodReplacement) -> bool {
    age_secs(eviction) >= RECORD_TTL_SECS
}

/// Builds the eviction record for a replacement pod that also has a missing or outdated sidecar.
pub(super) fn record_for_ineffective_eviction(
    eviction: &PodReplacement,
    replacement: &DriftedPod,
    revision: &str,
) -> PodReplacement {
    PodReplacement {
        uid: replacement.pod.uid.clone(),
        pod: replacement.pod.name.clone(),
        state: match replacement.drift {
            PodDrift::NotInjected => ReplacementState::Bare,
            PodDrift::Outdated => ReplacementState::Unchanged,
        },
        since: now(),
        revision: revision.to_owned(),
        ..eviction.clone()
    }
}

/// Returns the current time in whole seconds, the precision of the Kubernetes API.
fn now() -> Time {
    time_from_secs(Timestamp::now().as_second())
}

fn time_from_secs(second: i64) -> Time {
    Time(Timestamp::from_second(second).unwrap_or_default())
}

fn age_secs(eviction: &PodReplacement) -> i64 {
    Timestamp::now().as_second() - eviction.since.0.as_second()
}

/// Returns `true` if the next eviction attempt would recreate this record, so that it is safe to drop.
pub(super) fn is_recreated_by_next_attempt(record: &PodReplacement) -> bool {
    matches!(record.state, ReplacementState::Unfit | ReplacementState::Refused)
}

/// Builds the Replaced condition from the most severe failure in `status.replacements`, or returns `None` if
/// there is none.
pub(in super::super) fn replaced_condition(status: Option<&SidecarPolicyStatus>) -> Option<ConditionUpdate> {
    let failed = status?.replacements.iter().filter_map(|record| Some((record, record.message.as_ref()?)));
    let (most_severe, message) = failed
        .clone()
        .min_by_key(|(record, _)| (record.state, &record.namespace, &record.pod, &record.uid))?;
    let reason = match most_severe.state {
        ReplacementState::Unchanged => "ReplacementUnchanged",
        ReplacementState::Bare => "ReplacementWithoutSidecar",
        ReplacementState::Late => "ReplacementNotReady",
        ReplacementState::Unfit => "NotReplaceable",
        ReplacementState::Refused | ReplacementState::Evicting => "EvictionRefused",
    };
    let late_count = failed.clone().filter(|(record, _)| record.state == ReplacementState::Late).count();
    let mut persistent = BTreeMap::<&str, usize>::new();
    for (record, _) in failed.clone() {
        *persistent.entry(&record.namespace).or_default() +=
            usize::from(!is_recreated_by_next_attempt(record));
    }
    let mut message = match failed.count() - 1 {
        0 => message.clone(),
        more => format!("{message} (and {more} more: see status.replacements)"),
    };
    if late_count >= MAX_OVERDUE_REPLACEMENTS {
        message.push_str(
            ". Too many replacements are not ready, possibly because of the sidecar: no other pod of the policy is evicted",
        );
    } else if persistent.values().any(|persistent| *persistent >= MAX_EVICTION_RECORDS_PER_NAMESPACE) {
        message.push_str(". Too many pods cannot be replaced: no other pod of the policy is evicted");
    }
    Some(ConditionUpdate::new(ConditionStatus::False, reason, message))
}

/// Builds the Replaced condition for a policy that asks for pod restarts while eviction is disabled in the
/// operator.
pub(in super::super) fn eviction_disabled_condition(
    policy: &SidecarPolicy,
    pods: PodCounts,
) -> Option<ConditionUpdate> {
    let injection = &policy.spec.injection;
    let count_if_restart =
        |action: DriftAction, count: u32| if action == DriftAction::Restart { count } else { 0 };
    let waiting = count_if_restart(injection.on_missed, pods.missed)
        + count_if_restart(injection.on_change, pods.outdated);
    let message = format!(
        "{} to be replaced, but the operator is not permitted to evict pods: set the \
         chart value eviction.enabled, or restart the pods yourself",
        pluralize(waiting, "pod needs", "pods need")
    );
    (waiting > 0).then(|| ConditionUpdate::new(ConditionStatus::False, "EvictionDisabled", message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_waiting_pods_when_eviction_disabled() {
        let policy = |injection: serde_json::Value| -> SidecarPolicy {
            serde_json::from_value(json!({
                "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "data"}, "spec": {"injection": injection},
            }))
            .unwrap()
        };
        let pods = PodCounts { missed: 2, outdated: 1, ..PodCounts::default() };
        let message_for =
            |injection| eviction_disabled_condition(&policy(injection), pods).map(|update| update.message);
        assert_eq!(message_for(json!({})), None);
        for (injection, waiting) in [
            (json!({"onMissed": "Restart"}), "2 pods"),
            (json!({"onMissed": "Restart", "onChange": "Restart"}), "3 pods"),
        ] {
            let message = message_for(injection).unwrap();
            assert!(message.starts_with(waiting) && message.contains("eviction.enabled"), "{message}");
        }
        assert_eq!(
            eviction_disabled_condition(&policy(json!({"onMissed": "Restart"})), PodCounts::default()),
            None
        );
    }

    #[test]
    fn reports_stopped_evictions_at_limit() {
        let message = |state: &str, count: usize| {
            let record = |number: usize| {
                json!({
                    "uid": number.to_string(), "namespace": "a", "pod": format!("web-{number}"), "state": state, "since": "2026-01-01T00:00:00Z",
                    "message": "no replacement is ready", "owner": "o", "revision": "", "generation": 1, "shape": "0", "pods": 1, "different": 1,
                })
            };
            let replacements: Vec<_> = (0..count).map(record).collect();
            let status: SidecarPolicyStatus =
                serde_json::from_value(json!({"replacements": replacements})).unwrap();
            replaced_condition(Some(&status)).unwrap().message
        };
        for (state, limit) in
            [("Late", MAX_OVERDUE_REPLACEMENTS), ("Bare", MAX_EVICTION_RECORDS_PER_NAMESPACE)]
        {
            assert!(!message(state, limit - 1).contains("no other pod"), "{}", message(state, limit - 1));
            assert!(message(state, limit).contains("no other pod of the policy is evicted"));
        }
    }
}
