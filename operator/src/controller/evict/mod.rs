//! Evicts pods with a missing or outdated sidecar, one at a time, if their policy enables eviction.
//!
//! The Eviction API is used, so PodDisruptionBudgets are respected. A policy's next pod is evicted only after
//! the previous pod's replacement is ready, even across namespaces. A pod that cannot be evicted is retried
//! later and does not block others. Each attempt is first recorded in the policy status, so that the next
//! leader can resume.

mod api;
mod eligibility;
mod owner;
mod progress;
mod record;
mod scope;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use crds::policy::{DriftAction, PodReplacement, ReplacementState, SidecarPolicy};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client};
use operator_injection::{
    index::{Index, ObjectKey, PolicyInfo},
    inject::InjectSettings,
};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;
use tracing::{info, warn};

use self::{
    api::EvictionResult, eligibility::ineligibility_reason, progress::EvictionProgress,
    record::EvictionOutcome, scope::EvictionSnapshot,
};
use super::{plan::OperatorInstallation, pod_counts::PodDrift, status_patch};

pub(super) use record::{eviction_disabled_condition, replaced_condition};

/// Interval between checks of a replacement pod.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between two evictions, across all policies.
const MIN_EVICTION_INTERVAL: Duration = Duration::from_secs(5);
/// Initial delay of the exponential backoff for a pod that cannot be evicted.
const INITIAL_BACKOFF: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// Time that one pass may spend looking for an evictable pod.
const PASS_TIME_BUDGET: Duration = Duration::from_secs(30);
/// Maximum number of a policy's pods to try in one pass.
const MAX_ATTEMPTS_PER_PASS: usize = 20;
/// Maximum number of workloads whose replacement pod is overdue. At this limit a policy's evictions stop,
/// because the sidecar may be the cause.
const MAX_OVERDUE_REPLACEMENTS: usize = 5;
/// Maximum number of entries per namespace in a policy's `status.replacements`.
const MAX_EVICTION_RECORDS_PER_NAMESPACE: usize = 50;
/// Field manager for `status.replacements`.
const FIELD_MANAGER: &str = "sidecar-operator-evictions";

/// Evicts pods whose sidecar is missing or outdated. Only the leader uses it.
#[derive(derive_ctor::ctor)]
pub(super) struct Evictor {
    client: Client,
    /// The operator's own Deployment and webhook, which are checked before each eviction. `None` if eviction
    /// is disabled.
    operator_install: Option<OperatorInstallation>,
    /// Eviction progress, keyed by policy. All namespaces of a ClusterSidecarPolicy share one entry.
    #[ctor(default)]
    progress_by_policy: Mutex<HashMap<ObjectKey, Arc<tokio::sync::Mutex<EvictionProgress>>>>,
    /// Time of the last eviction. The lock is held during an eviction.
    #[ctor(default)]
    last_eviction: tokio::sync::Mutex<Option<Instant>>,
}

impl Evictor {
    /// Runs one eviction pass for a policy in one namespace. Returns the requeue delay, if any.
    pub(super) async fn run_pass(
        &self,
        policy: &ObjectKey,
        index: &Index,
        settings: &InjectSettings,
    ) -> kube::Result<Option<Duration>> {
        let Some(source_policy) = index.policy_as_written(policy) else { return Ok(None) };
        let info = index.policy(policy);
        let spec = match info.as_ref().map(|info| &info.policy) {
            Some(Ok(spec)) => Some(&**spec),
            Some(Err(_)) => return Ok(None),
            None => None,
        };
        let progress =
            Arc::clone(self.progress_by_policy.lock().entry(source_policy.key.clone()).or_default());
        let Ok(mut progress) = progress.try_lock() else {
            // Another namespace is running an eviction pass for this policy, so try again later.
            return Ok(Some(POLL_INTERVAL));
        };
        progress.load_from_status(&source_policy);
        // A policy can stop applying to a namespace just because its last pod was evicted. Keep the eviction
        // records in that case. If the namespace still has pods, drop them.
        let is_active = spec.map_or_else(|| !index.pods.has_any_in(&policy.namespace), is_eviction_enabled);
        let Some(operator_install) = self.operator_install.as_ref().filter(|_| is_active) else {
            progress.clear_namespace(&policy.namespace);
            return self.write_status(&source_policy, policy, &mut progress).await.map(|_| None);
        };
        let scope = EvictionSnapshot::new(policy, source_policy.generation, spec, index, settings);
        let next =
            self.evict_next(&scope, &source_policy, &mut progress, (index, settings, operator_install)).await;
        self.write_status(&source_policy, policy, &mut progress).await?;
        next
    }

    async fn evict_next(
        &self,
        scope: &EvictionSnapshot<'_>,
        source_policy: &PolicyInfo,
        progress: &mut EvictionProgress,
        (index, settings, operator_install): (&Index, &InjectSettings, &OperatorInstallation),
    ) -> kube::Result<Option<Duration>> {
        if self.refresh_records(scope, progress, index).await? {
            return Ok(Some(POLL_INTERVAL));
        }
        let candidates = scope.candidates(progress);
        if candidates.is_empty() || progress.overdue_replacement_count() >= MAX_OVERDUE_REPLACEMENTS {
            return Ok(progress.next_retry_delay());
        }
        if progress.is_evicting_in_other_namespace(&scope.policy.namespace) {
            return Ok(Some(POLL_INTERVAL));
        }
        if let Err(wait) = self.try_acquire_eviction_permit() {
            return Ok(Some(wait));
        }
        if api::is_operator_upgrading(&self.client, &operator_install.deployment).await? {
            // Wait while the operator is being upgraded. Otherwise an old replica might inject the same
            // outdated sidecar again.
            return Ok(Some(INITIAL_BACKOFF));
        }
        if api::is_webhook_missing(&self.client, &operator_install.webhook_configuration_name).await? {
            warn!(policy = %scope.policy, configuration = operator_install.webhook_configuration_name, "evictions paused: the webhook configuration is missing, so new pods would get no sidecar");
            return Ok(Some(INITIAL_BACKOFF));
        }
        let namespace = &scope.policy.namespace;
        let started_at = Instant::now();
        let mut ineligible_owners = HashSet::new();
        for (attempt, drifted) in candidates.into_iter().enumerate() {
            if attempt >= MAX_ATTEMPTS_PER_PASS || started_at.elapsed() > PASS_TIME_BUDGET {
                return Ok(Some(POLL_INTERVAL));
            }
            let pod = &drifted.pod;
            let owner = drifted.pod.owner_uid.as_deref().unwrap_or_default();
            if ineligible_owners.contains(owner) {
                continue;
            }
            let pods = Api::<Pod>::namespaced(self.client.clone(), namespace);
            let live_pod = pods.get_opt(&pod.name).await?;
            let Some(live_pod) = live_pod.filter(|live_pod| live_pod.metadata.uid.as_ref() == Some(&pod.uid))
            else {
                continue;
            };
            if let Some(reason) =
                ineligibility_reason(&self.client, &live_pod, namespace, index, settings).await?
            {
                let reason = format!("pod {namespace}/{} is not evicted because {reason}", pod.name);
                progress.upsert_record(scope.new_record(drifted, ReplacementState::Unfit), Some(reason));
                progress.back_off(owner);
                ineligible_owners.insert(owner);
                continue;
            }
            let mut last_eviction = match self.try_acquire_eviction_permit() {
                Ok(last_eviction) => last_eviction,
                Err(wait) => return Ok(Some(wait)),
            };
            let previous_message = progress
                .records
                .iter()
                .find(|entry| entry.uid == pod.uid)
                .and_then(|entry| entry.message.clone());
            let controller = owner::controller_of(&live_pod);
            let evicting =
                PodReplacement { controller, ..scope.new_record(drifted, ReplacementState::Evicting) };
            if !progress.upsert_record(evicting, previous_message) {
                warn!(policy = %scope.policy, "evictions stopped: too many pods cannot be replaced; see the policy status");
                return Ok(Some(MAX_BACKOFF));
            }
            // Record the attempt first, so that the next leader knows about it even if this process exits
            // right after the eviction.
            if !self.write_status(source_policy, scope.policy, progress).await? {
                return Ok(None);
            }
            match api::evict_pod(&pods, &pod.name, &pod.uid).await? {
                EvictionResult::Evicted => {
                    info!(policy = %scope.policy, pod = pod.name, "evicted pod so that its replacement gets the policy's current sidecar");
                    *last_eviction = Some(Instant::now());
                    progress.mark_evicted(&pod.uid);
                    return Ok(Some(POLL_INTERVAL));
                }
                EvictionResult::PodNotFound => progress.records.retain(|entry| entry.uid != pod.uid),
                EvictionResult::Rejected(reason) => {
                    let reason = format!(
                        "pod {}/{} cannot be evicted yet and will be retried: {reason} If this \
                         persists, let its PodDisruptionBudget allow a disruption, or restart the pod \
                         yourself",
                        scope.policy.namespace, pod.name
                    );
                    progress
                        .upsert_record(scope.new_record(drifted, ReplacementState::Refused), Some(reason));
                    progress.back_off(&pod.uid);
                }
            }
        }
        Ok(progress.next_retry_delay())
    }

    /// Updates the records of earlier evictions in this namespace. Returns `true` if still waiting for a
    /// replacement pod.
    async fn refresh_records(
        &self,
        scope: &EvictionSnapshot<'_>,
        progress: &mut EvictionProgress,
        index: &Index,
    ) -> kube::Result<bool> {
        let mut is_waiting = false;
        let mut records = Vec::new();
        for eviction in &progress.records {
            if eviction.namespace != scope.policy.namespace {
                records.push(eviction.clone());
                continue;
            }
            let workload = scope.pods_of_owner(&eviction.owner);
            let mut needs_more_pods = false;
            let mut updated = match eviction.state {
                ReplacementState::Unfit | ReplacementState::Refused => {
                    if !scope.pods_to_replace().any(|drifted| drifted.pod.uid == eviction.uid) {
                        continue;
                    }
                    eviction.clone()
                }
                ReplacementState::Unchanged | ReplacementState::Bare => {
                    if !workload.would_eviction_have_same_outcome(eviction, scope.generation) {
                        continue;
                    }
                    eviction.clone()
                }
                ReplacementState::Late
                    if !workload.pods.is_empty()
                        && !workload.would_eviction_have_same_outcome(eviction, scope.generation) =>
                {
                    continue;
                }
                ReplacementState::Evicting | ReplacementState::Late => match workload.outcome(eviction) {
                    EvictionOutcome::StillRunning if !progress.evicted_pod_uids.contains(&eviction.uid) => {
                        continue;
                    }
                    EvictionOutcome::Replaced(pod)
                        if api::is_pod_ready(&self.client, &eviction.namespace, pod).await? =>
                    {
                        continue;
                    }
                    EvictionOutcome::ReplacementAlsoDrifted(replacement)
                        if replacement.drift == PodDrift::NotInjected
                            || api::is_pod_ready(
                                &self.client,
                                &eviction.namespace,
                                &replacement.pod.name,
                            )
                            .await? =>
                    {
                        warn!(policy = %scope.policy, pod = replacement.pod.name, "replacement pod still does not match the policy; skipping the other pods of its owner");
                        record::record_for_ineffective_eviction(
                            eviction,
                            replacement,
                            workload.newest_template_revision(),
                        )
                    }
                    outcome => {
                        if matches!(outcome, EvictionOutcome::AwaitingReplacement) {
                            let desired = owner::desired_replicas(&self.client, eviction).await?;
                            let has_enough =
                                desired.is_some_and(|desired| desired <= workload.pods.len() as u64);
                            // Records written by earlier releases do not name the pod's controller, so its
                            // desired pod count is unknown.
                            needs_more_pods = !has_enough && eviction.controller.is_some();
                            // The owner was scaled down in the meantime, so no replacement is expected.
                            let is_scaled_in = has_enough && !workload.pods.is_empty();
                            if is_scaled_in || !needs_more_pods && record::is_record_expired(eviction) {
                                continue;
                            }
                        }
                        let is_terminating =
                            index.pods.get(&ObjectKey::new(&eviction.namespace, &eviction.pod));
                        let is_terminating = is_terminating.is_some_and(|pod| pod.uid == eviction.uid);
                        let is_late = record::has_replacement_timed_out(
                            eviction,
                            needs_more_pods || is_terminating || !workload.pods.is_empty(),
                        );
                        is_waiting |= eviction.state == ReplacementState::Evicting && !is_late;
                        let state = if is_late { ReplacementState::Late } else { eviction.state };
                        PodReplacement { state, ..eviction.clone() }
                    }
                },
            };
            updated.message = workload.failure_message(&updated, needs_more_pods);
            records.push(updated);
        }
        progress.records = records;
        scope.record_pods_without_controller(progress);
        let has_eviction_record = |uid: &String| progress.records.iter().any(|entry| entry.uid == *uid);
        progress.evicted_pod_uids.retain(has_eviction_record);
        Ok(is_waiting)
    }

    /// Acquires the global permit for the next eviction, or returns how long to wait before trying again.
    fn try_acquire_eviction_permit(&self) -> Result<tokio::sync::MutexGuard<'_, Option<Instant>>, Duration> {
        let last_eviction = self.last_eviction.try_lock().map_err(|_| MIN_EVICTION_INTERVAL)?;
        let wait = last_eviction
            .and_then(|last_eviction| MIN_EVICTION_INTERVAL.checked_sub(last_eviction.elapsed()))
            .filter(|wait| !wait.is_zero());
        wait.map_or(Ok(last_eviction), Err)
    }

    /// Writes this namespace's records to the policy status if they have changed. Returns `false` if the
    /// policy no longer exists.
    async fn write_status(
        &self,
        source_policy: &PolicyInfo,
        policy: &ObjectKey,
        progress: &mut EvictionProgress,
    ) -> kube::Result<bool> {
        let records = progress.records_in(&policy.namespace);
        if progress.persisted_records.iter().filter(|entry| entry.namespace == policy.namespace).eq(&records)
        {
            return Ok(true);
        }
        let replacements = json!({"replacements": records});
        let (manager, status) = match source_policy.key.namespace.as_str() {
            // Each namespace writes its records to a ClusterSidecarPolicy's status under its own field
            // manager. Applying an empty status therefore removes only this namespace's records.
            "" if records.is_empty() => (format!("{FIELD_MANAGER}-{}", policy.namespace), json!({})),
            "" => (format!("{FIELD_MANAGER}-{}", policy.namespace), replacements),
            _ => (FIELD_MANAGER.to_owned(), replacements),
        };
        let exists = status_patch::apply_status(&self.client, source_policy, &manager, &status).await?;
        progress.persisted_records.retain(|entry| entry.namespace != policy.namespace);
        progress.persisted_records.extend(records);
        Ok(exists)
    }

    /// Drops the state of deleted policies.
    pub(super) fn retain_policies(&self, exists: impl Fn(&ObjectKey) -> bool) {
        self.progress_by_policy.lock().retain(|policy, _| exists(policy));
    }

    /// Clears all state, which is stale once another replica has been the leader.
    pub(super) fn reset(&self) {
        self.progress_by_policy.lock().clear();
    }
}

/// Returns `true` if the policy asks to restart pods whose sidecar is missing or outdated.
pub(super) fn is_eviction_enabled(policy: &SidecarPolicy) -> bool {
    let injection = &policy.spec.injection;
    [injection.on_change, injection.on_missed].contains(&DriftAction::Restart)
}
