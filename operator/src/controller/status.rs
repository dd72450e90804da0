//! Writes policy status and publishes Events for condition transitions.
//!
//! Writes are limited to one per policy every 5 s. The first is immediate, and later changes are written at
//! the end of the interval. Only our own conditions are applied, so those of other writers are preserved.

use std::{collections::HashMap, time::Duration};

use crds::policy::{PodCounts, SidecarPolicyStatus, conditions};
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Condition, jiff::Timestamp};
use kube::{
    Client,
    runtime::events::{Event, EventType, Recorder, Reporter},
};
use operator_diagnosis::{diagnosis::NO_MATCHING_PODS_REASON, errors::format_error_chain};
use operator_injection::index::{ObjectKey, PolicyInfo};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::{
    FIELD_MANAGER,
    apply::is_namespace_terminating,
    conditions::{ConditionUpdates, build_conditions, is_problem, transitions},
    empty_settings::with_empty_settings,
    evict::{eviction_disabled_condition, replaced_condition},
    status_patch::{apply_status, object_reference},
};

/// Minimum time between two status writes for one policy.
const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(5);

/// Conditions that are not always present.
const OPTIONAL_CONDITIONS: [&str; 6] = [
    conditions::EFFECTIVE,
    conditions::HEALTHY,
    conditions::CONFLICTED,
    conditions::ENFORCED,
    conditions::MUTUAL_TLS,
    conditions::REPLACED,
];

/// Writes policy status and publishes Events.
pub(super) struct StatusWriter {
    client: Client,
    reporter: Reporter,
    /// Recorder for repair Events. It is reused so that repeated repairs are aggregated into one Event.
    repair_recorder: Recorder,
    eviction_enabled: bool,
    last_writes: Mutex<HashMap<ObjectKey, LastStatusWrite>>,
    /// The latest status of each policy, whether or not it has been written.
    desired: Mutex<HashMap<ObjectKey, SidecarPolicyStatus>>,
}

#[derive(Clone)]
struct LastStatusWrite {
    uid: String,
    /// Time of the last attempt. Failed writes count too, so that an overloaded API server gets no extra
    /// requests.
    attempted_at: Instant,
    /// The last status that was written successfully.
    status: Option<SidecarPolicyStatus>,
}

impl StatusWriter {
    pub(super) fn new(client: Client, instance: String, eviction_enabled: bool) -> Self {
        let reporter = Reporter { controller: FIELD_MANAGER.to_owned(), instance: Some(instance) };
        let recorder = Recorder::new(client.clone(), reporter.clone());
        Self {
            client,
            reporter,
            repair_recorder: recorder,
            eviction_enabled,
            last_writes: Mutex::default(),
            desired: Mutex::default(),
        }
    }

    /// Writes the status if it has changed. If the write is rate-limited, returns the delay after which to
    /// retry.
    pub(super) async fn write(
        &self,
        info: &PolicyInfo,
        pods: PodCounts,
        updates: &ConditionUpdates,
    ) -> kube::Result<Option<Duration>> {
        let last_write = self.last_write(info);
        let last_status = last_write.as_ref().and_then(|last_write| last_write.status.as_ref());
        let observed = info.status().or(last_status);
        // The watch cache may not reflect this replica's last status write yet.
        let is_recent = last_write
            .as_ref()
            .is_some_and(|last_write| last_write.attempted_at.elapsed() < MIN_WRITE_INTERVAL);
        let previous = last_status.filter(|_| is_recent).or(observed);
        let previous = previous.map(|status| status.conditions.as_slice()).unwrap_or_default();
        let replaced = match &info.policy {
            Ok(policy) if !self.eviction_enabled => eviction_disabled_condition(policy, pods),
            _ => replaced_condition(info.status()),
        };
        let status = SidecarPolicyStatus {
            observed_generation: Some(info.generation),
            conditions: build_conditions(
                previous,
                &with_empty_settings(updates, info),
                replaced.as_ref(),
                info.generation,
                Timestamp::now(),
            ),
            pods,
            // Omit these fields, because the rollout and eviction jobs write them under their own field
            // managers.
            rollout: None,
            replacements: Vec::new(),
        };
        let earlier = self.desired.lock().insert(info.key.clone(), status.clone());
        if observed.is_some_and(|observed| is_up_to_date(observed, &status)) {
            // `info` may predate the write of the earlier status, whose watch event has then caused no reconcile.
            return Ok(earlier.filter(|earlier| *earlier != status).map(|_| MIN_WRITE_INTERVAL));
        }
        if let Some(last_write) = &last_write
            && let Some(wait) = MIN_WRITE_INTERVAL
                .checked_sub(last_write.attempted_at.elapsed())
                .filter(|wait| !wait.is_zero())
        {
            return Ok(Some(wait));
        }
        let attempted_at = Instant::now();
        self.record_write(info, attempted_at, last_status.cloned());
        apply_status(&self.client, info, FIELD_MANAGER, &status).await?;
        self.record_write(info, attempted_at, Some(status.clone()));
        for condition in transitions(previous, &status.conditions) {
            // A new policy usually precedes its pods, which deserves no Warning.
            if condition.reason != NO_MATCHING_PODS_REASON {
                self.publish_transition(info, condition).await;
            }
        }
        Ok(None)
    }

    pub(super) fn has_desired_status(&self, info: &PolicyInfo) -> bool {
        let desired = self.desired.lock();
        info.status()
            .zip(desired.get(&info.key))
            .is_some_and(|(observed, desired)| is_up_to_date(observed, desired))
    }

    /// Publishes an Event saying that an external change to `object` was reverted.
    pub(super) async fn publish_repair(&self, info: &PolicyInfo, object: &str) {
        let note = format!(
            "{object} was modified or deleted by another client and has been restored: edit the policy instead"
        );
        self.publish_event(&self.repair_recorder, info, EventType::Warning, "Repaired", note).await;
    }

    /// Drops the state of deleted policies.
    pub(super) fn retain(&self, exists: impl Fn(&ObjectKey) -> bool) {
        self.last_writes.lock().retain(|key, _| exists(key));
        self.desired.lock().retain(|key, _| exists(key));
    }

    fn last_write(&self, info: &PolicyInfo) -> Option<LastStatusWrite> {
        let written = self.last_writes.lock();
        written.get(&info.key).filter(|written| written.uid == info.uid).cloned()
    }

    fn record_write(&self, info: &PolicyInfo, attempted_at: Instant, status: Option<SidecarPolicyStatus>) {
        let last_write = LastStatusWrite { uid: info.uid.clone(), attempted_at, status };
        self.last_writes.lock().insert(info.key.clone(), last_write);
    }

    async fn publish_transition(&self, info: &PolicyInfo, condition: &Condition) {
        let type_ = if is_problem(condition) { EventType::Warning } else { EventType::Normal };
        let reason = format!("{}{}", condition.type_, condition.status);
        let note = format!("{}: {}", condition.reason, condition.message);
        // Use a new recorder for each transition. A reused recorder would resend its earlier Event with the
        // same reason instead of the new message.
        let recorder = Recorder::new(self.client.clone(), self.reporter.clone());
        self.publish_event(&recorder, info, type_, &reason, note).await;
    }

    async fn publish_event(
        &self,
        recorder: &Recorder,
        info: &PolicyInfo,
        type_: EventType,
        reason: &str,
        mut note: String,
    ) {
        // The API limits the note to 1 KiB.
        note.truncate(note.floor_char_boundary(1024));
        let event = Event {
            type_,
            reason: reason.to_owned(),
            note: Some(note),
            action: "Reconcile".to_owned(),
            secondary: None,
        };
        if let Err(error) = recorder.publish(&event, &object_reference(info)).await
            && !is_namespace_terminating(&error)
        {
            warn!(policy = %info.key, error = format_error_chain(&error), "failed to publish Event");
        }
    }
}

/// Returns `true` if `observed` already has everything in `status`, and has no leftover conditions that this
/// operator no longer sets. Conditions of other writers are ignored.
fn is_up_to_date(observed: &SidecarPolicyStatus, status: &SidecarPolicyStatus) -> bool {
    observed.observed_generation == status.observed_generation
        && observed.pods == status.pods
        && status.conditions.iter().all(|condition| observed.conditions.contains(condition))
        && observed
            .conditions
            .iter()
            .filter(|condition| OPTIONAL_CONDITIONS.contains(&condition.type_.as_str()))
            .all(|old| status.conditions.iter().any(|condition| condition.type_ == old.type_))
}

#[cfg(test)]
mod tests {
    use operator_injection::index::Index;

    use super::*;
    use crate::controller::{
        conditions::{ConditionStatus, ConditionUpdate},
        plan::plan,
        testing,
    };

    #[test]
    fn cleared_problem_condition_requires_write() {
        let index = Index::default();
        let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let updates = plan(&info, &index, &testing::context(), None).conditions;
        let problem = ConditionUpdate::new(
            ConditionStatus::False,
            "EvictionRefused",
            "pod a/one cannot be evicted yet",
        );
        let status = |replaced: Option<&ConditionUpdate>| SidecarPolicyStatus {
            conditions: build_conditions(&[], &updates, replaced, 1, Timestamp::UNIX_EPOCH),
            ..SidecarPolicyStatus::default()
        };
        assert!(
            is_up_to_date(&status(None), &status(None))
                && is_up_to_date(&status(Some(&problem)), &status(Some(&problem)))
        );
        assert!(
            !is_up_to_date(&status(None), &status(Some(&problem)))
                && !is_up_to_date(&status(Some(&problem)), &status(None))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn rechecks_count_that_returns_before_cache_has_seen_write() {
        let index = Index::default();
        let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let updates = plan(&info, &index, &testing::context(), None).conditions;
        let writer = StatusWriter::new(testing::mock_api_server(Vec::new()).0, "one".to_owned(), true);
        let write = async |info: &PolicyInfo, matched| {
            tokio::time::advance(MIN_WRITE_INTERVAL).await;
            let retry =
                writer.write(info, PodCounts { matched, ..PodCounts::default() }, &updates).await.unwrap();
            let mut policy = info.policy.as_deref().unwrap().clone();
            policy.status = writer.last_write(info).unwrap().status;
            (info.with_policy(policy.into()), retry)
        };
        let (one, _) = write(&info, 1).await;
        let (two, _) = write(&one, 2).await;
        assert!(writer.has_desired_status(&two) && !writer.has_desired_status(&one));
        assert_eq!(write(&one, 1).await.1, Some(MIN_WRITE_INTERVAL));
        assert!(!writer.has_desired_status(&two));
        assert_eq!(write(&one, 1).await.1, None);
    }

    #[tokio::test(start_paused = true)]
    async fn event_reports_current_cause() {
        let index = Index::default();
        let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let plan = plan(&info, &index, &testing::context(), None);
        let (client, requests) = testing::mock_api_server(Vec::new());
        let writer = StatusWriter::new(client, "one".to_owned(), true);
        for missing in ["first", "", "second"] {
            let mut updates = plan.conditions.clone();
            if !missing.is_empty() {
                let message = format!("Service a/{missing} does not exist");
                updates.resolved_refs =
                    ConditionUpdate::new(ConditionStatus::False, "ServiceNotFound", message);
            }
            assert_eq!(writer.write(&info, plan.pod_counts, &updates).await.unwrap(), None);
            tokio::time::advance(MIN_WRITE_INTERVAL).await;
        }
        let requests = requests.lock();
        let events = requests.iter().filter(|(request, _)| request.contains("/events"));
        let notes = events
            .filter(|(_, event)| event["reason"] == "ResolvedRefsFalse")
            .map(|(_, event)| event["note"].as_str().unwrap());
        let expected =
            ["first", "second"].map(|name| format!("ServiceNotFound: Service a/{name} does not exist"));
        assert_eq!(notes.collect::<Vec<_>>(), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn retry_failed_status_write_after_interval() {
        let index = Index::default();
        let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let plan = plan(&info, &index, &testing::context(), None);
        let path = "/apis/sidecar.io/v1alpha1/namespaces/a/sidecarpolicies/data/status";
        let (overloaded, _) = testing::mock_api_server_rejecting(Vec::new(), vec![(path, 429)]);
        let mut writer = StatusWriter::new(overloaded, "one".to_owned(), true);
        writer.write(&info, plan.pod_counts, &plan.conditions).await.unwrap_err();

        let (client, requests) = testing::mock_api_server(Vec::new());
        writer.client = client;
        let wait = writer.write(&info, plan.pod_counts, &plan.conditions).await.unwrap();
        assert_eq!(wait, Some(MIN_WRITE_INTERVAL), "a failed write counts toward the rate limit");
        tokio::time::advance(MIN_WRITE_INTERVAL).await;
        assert_eq!(writer.write(&info, plan.pod_counts, &plan.conditions).await.unwrap(), None);
        let (request, body) = requests.lock()[0].clone();
        assert_eq!(request, format!("PATCH {path}"));
        assert_eq!(body["metadata"]["uid"], "u-data", "a new policy may have reused the name");
    }
}
