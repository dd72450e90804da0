//! The controller's jobs. The main one is [`Reconciler::reconcile`], which plans one policy, applies the plan
//! and reports the result.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use crds::{
    names,
    policy::{PodCounts, conditions},
};
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use operator_injection::index::{Index, ObjectKey, OwnedKind, PolicyInfo};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tracing::{debug, info};

use super::{
    JOB_TIMEOUT,
    apply::{Applier, ApplyError, ApplyOutcome, is_namespace_terminating},
    conditions::{ConditionStatus, ConditionUpdate, ConditionUpdates},
    config_writer::{ConfigWrite, ConfigWriter},
    effective::effective_condition,
    evict::{self, Evictor},
    live, mesh,
    plan::{self, PlanContext, ReconcilePlan, StaleObject},
    problem_events::ProblemEvents,
    reports::{self, PolicyReport, PolicyReportStore},
    rollout::RolloutManager,
    route_status, route_status_writer,
    status::StatusWriter,
    status_poller::StatusPoller,
    sweep::{GarbageCollector, is_access_revoked},
};

/// Interval at which a cluster policy's unused accounts are checked. The pod that starts to use one may belong
/// to any policy.
const UNUSED_ACCOUNT_REQUEUE_DELAY: Duration = Duration::from_secs(30);

/// Requeue delay while the watch cache is behind the API server.
const STALE_CACHE_REQUEUE_DELAY: Duration = Duration::from_secs(10);

/// Timeout for deleting one unused object, so that it cannot use up the time of the whole sweep.
const DELETE_TIMEOUT: Duration = Duration::from_secs(15);

/// On success, holds the delay after which the job runs again, if any. A change of a relevant object runs it
/// earlier.
pub(super) type JobResult = Result<Option<Duration>, ReconcileError>;

/// The kind of policy that a key identifies. It determines which object's status receives the result of a
/// reconcile.
#[derive(Debug, Clone, Copy)]
enum PolicyKind<'a> {
    /// A SidecarPolicy, which has its own status.
    Namespaced,
    /// Several policies merged into one sidecar. The result is reported in the main policy's status.
    Combined,
    /// A ClusterSidecarPolicy as applied in one namespace. The result is included in the
    /// ClusterSidecarPolicy's status.
    ClusterInNamespace,
    /// The ClusterSidecarPolicy of this name. Its status aggregates the reports of all namespaces.
    Cluster(&'a str),
}

impl<'a> PolicyKind<'a> {
    fn from_key(key: &'a ObjectKey) -> Self {
        if names::first_policy_name(&key.name) != key.name {
            return Self::Combined;
        }
        match names::strip_cluster_prefix(&key.name) {
            None => Self::Namespaced,
            Some(name) if key.namespace.is_empty() => Self::Cluster(name),
            Some(_) => Self::ClusterInNamespace,
        }
    }
}

/// A job failure. The job is retried with backoff.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReconcileError {
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error("failed to list the pods that may still use an object before deleting it")]
    ListPods(#[source] kube::Error),
    #[error("failed to read the applied configuration, the fallback for invalid and unresolved settings")]
    ReadAppliedConfig(#[source] kube::Error),
    #[error("timed out deleting {0} after {DELETE_TIMEOUT:?}")]
    DeleteTimedOut(String),
    #[error("failed to write the status")]
    WriteStatus(#[source] kube::Error),
    #[error("{0}")]
    Api(#[from] kube::Error),
    #[error("timed out after {JOB_TIMEOUT:?}")]
    TimedOut,
}

impl ReconcileError {
    pub(super) fn is_namespace_terminating(&self) -> bool {
        match self {
            Self::Apply(error) => error.is_namespace_terminating(),
            Self::ListPods(error)
            | Self::ReadAppliedConfig(error)
            | Self::WriteStatus(error)
            | Self::Api(error) => is_namespace_terminating(error),
            Self::DeleteTimedOut(_) | Self::TimedOut => false,
        }
    }
}

/// Executes the controller's jobs on the leader.
pub struct Reconciler {
    pub index: Arc<Index>,
    client: Client,
    context: PlanContext,
    applier: Applier,
    config_writer: ConfigWriter,
    status_writer: StatusWriter,
    /// Partial status reports, one per namespace of a ClusterSidecarPolicy and one per set of merged
    /// policies.
    reports: Mutex<PolicyReportStore>,
    status_poller: StatusPoller,
    problem_events: ProblemEvents,
    evictor: Evictor,
    rollouts: RolloutManager,
}

impl Reconciler {
    /// Creates a reconciler. `instance` identifies this replica in Events.
    pub fn new(client: Client, index: Arc<Index>, context: PlanContext, instance: String) -> Self {
        Self {
            config_writer: ConfigWriter::new(client.clone(), Arc::clone(&index), context.clone()),
            index,
            applier: Applier::new(client.clone()),
            problem_events: ProblemEvents::new(client.clone(), instance.clone()),
            status_writer: StatusWriter::new(client.clone(), instance, context.operator_install.is_some()),
            reports: Mutex::default(),
            status_poller: StatusPoller::new(client.clone()),
            evictor: Evictor::new(client.clone(), context.operator_install.clone()),
            rollouts: RolloutManager::new(client.clone()),
            context,
            client,
        }
    }

    /// Clears the state left from an earlier leadership term. Call this on becoming the leader.
    pub(super) fn reset(&self) {
        self.evictor.reset();
        self.applier.reset();
        self.problem_events.logs.lock().clear();
        self.config_writer.retain(|_| false);
        // Reset the rollout state so that pod events from an earlier leadership term are not replayed. They
        // may be out of date: a canary that was waiting for its image then may be running now.
        self.rollouts.retain_policies(|_| false);
        // Drop old reports. Otherwise reports from namespaces that no longer use a policy would never be
        // removed.
        *self.reports.lock() = PolicyReportStore::default();
    }

    /// Brings the objects and the status of one policy up to date.
    pub(super) async fn reconcile(&self, key: &ObjectKey) -> JobResult {
        let write =
            self.config_writer.write(key, &self.applier).await.map_err(ReconcileError::ReadAppliedConfig)?;
        let Some(ConfigWrite { policy, mut plan, result }) = write else {
            return self.publish_report(key, None).await;
        };
        if let Ok(outcome) = result {
            let config_map = ObjectKey::new(&key.namespace, names::policy_object_name(&key.name));
            self.report_write(&policy, OwnedKind::ConfigMap, &config_map, outcome).await;
        }
        let applied = result.and(self.apply_other_objects(&policy, &plan).await);
        if let Some(blocked) = self.config_writer.blocked_condition(&policy).filter(|_| plan.is_accepted()) {
            plan.conditions.ready = blocked.clone();
            plan.conditions.programmed = blocked;
            plan.awaiting_first_poll = false;
        }
        // The status is written even if applying failed, so that it shows the error.
        let report = build_report(&plan, applied.as_ref().err());
        let action = self.publish_report(key, Some((&policy, report))).await;
        applied?;
        action
    }

    /// Returns `true` if the mesh of `key` may have changed since the last call.
    pub(super) fn take_mesh_change(&self, key: &ObjectKey) -> bool {
        self.config_writer.take_mesh_change(key)
    }

    /// Returns `true` if a SidecarPolicy has the status that its last reconcile computed.
    pub(super) fn has_desired_status(&self, key: &ObjectKey) -> bool {
        self.index.policies.get(key).is_some_and(|info| self.status_writer.has_desired_status(&info))
    }

    /// Brings only the ConfigMap of one policy up to date.
    pub(super) async fn write_config(&self, key: &ObjectKey) -> JobResult {
        let write =
            self.config_writer.write(key, &self.applier).await.map_err(ReconcileError::ReadAppliedConfig)?;
        write.map(|write| write.result).transpose()?;
        Ok(None)
    }

    /// Deletes stale objects, then applies the desired ones except the ConfigMap. Continues after a failure
    /// and returns the first error. A RoleBinding is skipped if its Role exists but is not managed by the
    /// operator.
    async fn apply_other_objects(&self, info: &PolicyInfo, plan: &ReconcilePlan) -> Result<(), ApplyError> {
        let mut result = Ok(());
        for stale in &plan.objects_to_delete {
            match self.applier.delete(stale).await {
                Ok(()) => {
                    info!(policy = %info.key, kind = %stale.kind, object = %stale.key, "deleted object that the policy no longer needs");
                }
                Err(error) => result = result.and(Err(error)),
            }
        }
        let mut unowned_roles = HashSet::new();
        for desired in plan.objects_to_apply.iter().filter(|object| object.kind() != OwnedKind::ConfigMap) {
            let kind = desired.kind();
            let key = desired.key();
            if kind == OwnedKind::RoleBinding && unowned_roles.contains(&key) {
                continue;
            }
            match self.applier.apply(&info.key, desired, &self.index).await {
                Ok(outcome) => self.report_write(info, kind, &key, outcome).await,
                Err(error) => {
                    if kind == OwnedKind::Role && matches!(error, ApplyError::NotOwned { .. }) {
                        unowned_roles.insert(key);
                    }
                    result = result.and(Err(error));
                }
            }
        }
        result
    }

    async fn report_write(&self, info: &PolicyInfo, kind: OwnedKind, key: &ObjectKey, outcome: ApplyOutcome) {
        match outcome {
            ApplyOutcome::Unchanged => {}
            ApplyOutcome::Written => debug!(policy = %info.key, %kind, object = %key, "applied"),
            ApplyOutcome::Repaired => {
                info!(policy = %info.key, %kind, object = %key, "restored object that another client modified or deleted");
                self.status_writer.publish_repair(info, &format!("{kind} {key}")).await;
            }
        }
    }

    /// Writes a report to the policy's status. A report for merged policies, or for one namespace of a
    /// cluster policy, is forwarded to the policy whose status aggregates it.
    /// Without a report, removes the previous one, because the policy no longer applies.
    async fn publish_report(
        &self,
        key: &ObjectKey,
        report: Option<(&PolicyInfo, PolicyReport)>,
    ) -> JobResult {
        let merged = |(policy, report)| (policy, self.merge_with_combined_reports(key, report));
        match PolicyKind::from_key(key) {
            PolicyKind::Namespaced => {
                if let Some((policy, report)) = report.map(merged) {
                    return self.write_status(policy, &report).await;
                }
            }
            PolicyKind::Combined => self.report_to_main_policy(key, report.map(|(_, report)| report)),
            PolicyKind::ClusterInNamespace => self.report_to_cluster_policy(key, report.map(merged)),
            // A ClusterSidecarPolicy owns no objects directly, so only its status is written.
            PolicyKind::Cluster(name) => return self.write_cluster_status(key, name).await,
        }
        Ok(None)
    }

    /// Forwards the report for a set of merged policies to their main policy. Pod counts are zeroed, because
    /// the main policy already counts those pods.
    fn report_to_main_policy(&self, combination: &ObjectKey, report: Option<PolicyReport>) {
        let main = ObjectKey::new(&combination.namespace, names::first_policy_name(&combination.name));
        let added_policies =
            names::policy_names_after_first(&combination.name).collect::<Vec<_>>().join(", ");
        let report = report.map(|report| PolicyReport { pod_counts: PodCounts::default(), ..report });
        let mut reports = self.reports.lock();
        if reports.update(&main, &format!("with {added_policies}"), report) {
            self.index.requeue_policy(main);
        }
    }

    /// Merges a policy's own report with the reports for sidecars that combine it with other policies.
    fn merge_with_combined_reports(&self, policy: &ObjectKey, own_report: PolicyReport) -> PolicyReport {
        let combinations = self.reports.lock().get(policy).cloned();
        let Some(mut all) = combinations else { return own_report };
        all.insert(String::new(), own_report.clone());
        reports::merge(&all).unwrap_or(own_report)
    }

    /// Records or removes one namespace's report on a generation of a ClusterSidecarPolicy.
    fn report_to_cluster_policy(&self, key: &ObjectKey, report: Option<(&PolicyInfo, PolicyReport)>) {
        let Some(info) = self.index.policy_as_written(key) else { return };
        let mut reports = self.reports.lock();
        let (generation, report) = report.map(|(policy, report)| (policy.generation, report)).unzip();
        let is_new_generation = reports.record_generation(key, generation);
        if reports.update(&info.key, &format!("namespace {}", key.namespace), report) || is_new_generation {
            // If one edit affects many namespaces, the queue merges these requeues into one job.
            self.index.requeue_policy(info.key.clone());
        }
    }

    /// Writes the status of a ClusterSidecarPolicy once all of its namespaces have reported.
    async fn write_cluster_status(&self, key: &ObjectKey, name: &str) -> JobResult {
        let Some(info) = self.index.policy_as_written(key) else { return Ok(None) };
        let namespaces = self.index.selected_namespaces(name);
        let (merged, is_current) = {
            let reports = self.reports.lock();
            let all = reports.get(&info.key);
            if all.map_or(0, BTreeMap::len) < namespaces.len() {
                // Wait until every selected namespace has reported. Reports can be missing just after this
                // replica becomes the leader.
                return Ok(None);
            }
            let is_current = |namespace: &String| {
                reports.generation(&ObjectKey::new(namespace, &key.name)) == Some(info.generation)
            };
            (all.and_then(reports::merge), namespaces.iter().all(is_current))
        };
        let mut report = merged.unwrap_or_else(|| plan::report_without_pods(&info, &self.context));
        if !is_current {
            report.withdraw_confirmations();
        }
        let mut recheck = None;
        if let Some(mesh) = info.policy.as_ref().ok().and_then(|policy| policy.spec.mesh.as_ref())
            && report.conditions.resolved_refs.status == ConditionStatus::True
            && let Some(update) = mesh::unused_accounts_condition(&mesh.access, key, &self.index)
        {
            report.conditions.resolved_refs = update;
            recheck = Some(UNUSED_ACCOUNT_REQUEUE_DELAY);
        }
        Ok(self.write_status(&info, &report).await?.or(recheck))
    }

    /// Writes the policy status.
    ///
    /// If this replica has just become the leader and the status is up to date, the write is deferred until
    /// the sidecars have been polled. That poll requeues the policy.
    async fn write_status(&self, info: &PolicyInfo, report: &PolicyReport) -> JobResult {
        if report.awaiting_first_poll && is_status_current(info, report.pod_counts) {
            return Ok(None);
        }
        let effective = effective_condition(&info.key, report, &self.index);
        let conditions = ConditionUpdates { effective, ..report.conditions.clone() };
        self.status_writer
            .write(info, report.pod_counts, &conditions)
            .await
            .map_err(ReconcileError::WriteStatus)
    }

    /// Returns `true` if the policy has eviction enabled, or its status still lists replacements in this
    /// namespace.
    pub(super) fn needs_eviction_pass(&self, policy: &ObjectKey) -> bool {
        if matches!(PolicyKind::from_key(policy), PolicyKind::Combined) {
            return false;
        }
        let Some(source_policy) = self.index.policy_as_written(policy) else { return false };
        let mut replacements = source_policy.status().into_iter().flat_map(|status| &status.replacements);
        let has_records = replacements.any(|replacement| replacement.namespace == policy.namespace);
        let is_enabled = || {
            let info = self.index.policy(policy);
            info.is_some_and(|info| {
                info.policy.as_ref().is_ok_and(|policy| evict::is_eviction_enabled(policy))
            })
        };
        has_records || self.context.operator_install.is_some() && is_enabled()
    }

    /// Runs one eviction pass for the policy.
    pub(super) async fn run_eviction_pass(&self, policy: &ObjectKey) -> JobResult {
        if self.index.api_health.outage().is_any_stale() {
            // The watch cache is stale, so the cached pods may already have been replaced.
            return Ok(Some(STALE_CACHE_REQUEUE_DELAY));
        }
        Ok(self.evictor.run_pass(policy, &self.index, &self.context.settings).await?)
    }

    /// Returns the key of the policy object whose status tracks this policy's image rollout. Returns `None`
    /// if no rollout is configured and none is left in the status.
    pub(super) fn rollout_owner_key(&self, policy: &ObjectKey) -> Option<ObjectKey> {
        let info = self.index.policy_as_written(policy)?;
        let spec = &info.policy.as_ref().ok()?.spec.injection;
        let has_status = info.status().is_some_and(|status| status.rollout.is_some());
        (spec.rollout.is_some() || has_status).then(|| info.key.clone())
    }

    /// Advances the policy's image rollout.
    pub(super) async fn advance_rollout(&self, policy: &ObjectKey) -> JobResult {
        match self.index.policy_as_written(policy) {
            Some(info) => Ok(self.rollouts.advance_rollout(&info, &self.context.settings).await?),
            None => Ok(None),
        }
    }

    /// Updates the status of every route whose status is out of date.
    pub(super) async fn update_route_statuses(&self) -> JobResult {
        let statuses = route_status::changed_statuses(&self.index, &self.context.settings, Timestamp::now());
        route_status_writer::write_all(&self.client, statuses).await?;
        Ok(None)
    }

    /// Polls the policy's sidecars for the configuration that they run.
    pub(super) async fn poll_sidecars(&self, policy: &ObjectKey) -> JobResult {
        Ok(self.status_poller.poll(policy, &self.index).await?)
    }

    pub(super) fn has_symptoms(&self, policy: &ObjectKey) -> bool {
        let reports = self.index.sidecar_reports.get(policy);
        reports.is_some_and(|reports| reports.by_pod.values().any(|status| status.has_symptoms))
    }

    pub(super) async fn publish_problems(&self, namespace: &str) -> JobResult {
        Ok(self.problem_events.update(namespace, &self.index).await?)
    }

    /// Deletes the objects that no policy or pod needs any more.
    pub(super) async fn sweep(&self, sweeper: &mut GarbageCollector) -> JobResult {
        let (expired, next) = sweeper.collect_expired(&self.index, Instant::now());
        let mut result = Ok(next);
        let mut in_use_cache = HashMap::new();
        for stale in &expired {
            let on_timeout = |_| Err(ReconcileError::DeleteTimedOut(format!("{} {}", stale.kind, stale.key)));
            match timeout(DELETE_TIMEOUT, self.delete_unused(stale, &mut in_use_cache))
                .await
                .unwrap_or_else(on_timeout)
            {
                Ok(true) => {
                    info!(kind = %stale.kind, object = %stale.key, "deleted unused object")
                }
                Ok(false) => {
                    debug!(kind = %stale.kind, object = %stale.key, "skipped deleting object that a pod still uses");
                    // Check again later. The watch cache may never have seen this pod, in which case no event
                    // would signal its termination.
                    result = result.map(|next| next.into_iter().chain([STALE_CACHE_REQUEUE_DELAY]).min());
                }
                Err(error) => {
                    sweeper.record_failure(stale, Instant::now());
                    result = result.and(Err(error));
                }
            }
        }
        self.applier.prune(&self.index);
        self.config_writer.retain(|key| self.index.policy(key).is_some());
        let exists = |policy: &ObjectKey| self.index.policy_as_written(policy).is_some();
        self.reports.lock().retain(exists);
        self.evictor.retain_policies(exists);
        self.rollouts.retain_policies(exists);
        self.status_writer.retain(|policy| match names::strip_cluster_prefix(&policy.name) {
            Some(name) => self.index.cluster_policies.get(&ObjectKey::new("", name)).is_some(),
            None => self.index.policies.get(policy).is_some(),
        });
        result
    }

    /// Deletes an object that no running pod uses. If the object grants cross-namespace access that has been
    /// revoked, it is deleted even while in use.
    ///
    /// Returns `true` if the object was deleted. `in_use_cache` avoids repeating pod lookups within one
    /// garbage collection run.
    async fn delete_unused(
        &self,
        stale: &StaleObject,
        in_use_cache: &mut HashMap<ObjectKey, bool>,
    ) -> Result<bool, ReconcileError> {
        let info = self.index.owned_objects(stale.kind).get(&stale.key);
        if let Some(info) = info.filter(|info| !is_access_revoked(&self.index, &stale.key, &info.policy)) {
            let is_used = match in_use_cache.get(&info.policy) {
                Some(is_used) => *is_used,
                None => live::is_policy_in_use(&self.client, &info.policy)
                    .await
                    .map_err(ReconcileError::ListPods)?,
            };
            in_use_cache.insert(info.policy.clone(), is_used);
            if is_used {
                return Ok(false);
            }
        }
        self.applier.delete(stale).await?;
        Ok(true)
    }
}

/// Builds the status report for a plan. `error` is set if applying the plan failed.
fn build_report(plan: &ReconcilePlan, error: Option<&ApplyError>) -> PolicyReport {
    // Writes are expected to fail in a terminating namespace.
    let failure = error.filter(|error| !error.is_namespace_terminating());
    let updates =
        failure.map_or_else(|| plan.conditions.clone(), |error| with_apply_error(&plan.conditions, error));
    PolicyReport {
        conditions: updates,
        pod_counts: plan.pod_counts,
        awaiting_first_poll: plan.awaiting_first_poll && failure.is_none(),
    }
}

/// Returns `true` if the status already has these pod counts and a Programmed condition for the current
/// generation.
fn is_status_current(info: &PolicyInfo, pods: PodCounts) -> bool {
    let Some(status) = info.status() else { return false };
    let mut programmed =
        status.conditions.iter().filter(|condition| condition.type_ == conditions::PROGRAMMED);
    let spec_counts = |pods: PodCounts| (pods.matched, pods.outdated, pods.missed);
    programmed.any(|condition| condition.observed_generation == Some(info.generation))
        && spec_counts(status.pods) == spec_counts(pods)
}

fn with_apply_error(updates: &ConditionUpdates, error: &ApplyError) -> ConditionUpdates {
    let reason = match error {
        ApplyError::NotOwned { .. } => "NameTaken",
        ApplyError::Apply { .. } | ApplyError::Delete { .. } => "ApplyFailed",
    };
    let ready = ConditionUpdate::new(ConditionStatus::False, reason, error.to_string());
    let programmed = match error {
        ApplyError::Apply { kind: OwnedKind::ConfigMap, .. }
        | ApplyError::NotOwned { kind: OwnedKind::ConfigMap, .. } => ready.clone(),
        _ => updates.programmed.clone(),
    };
    ConditionUpdates { programmed, ready, ..updates.clone() }
}
