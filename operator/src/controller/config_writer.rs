//! Plans a policy and writes its ConfigMap, which delivers the mesh's access rules. Nothing here waits for
//! another object's write.

use std::{collections::HashMap, sync::Arc};

use crds::{names, policy::SidecarPolicy};
use kube::Client;
use operator_injection::{
    index::{Index, ObjectKey, PolicyInfo},
    inject::select::{adds_only_mesh, is_mesh_only},
    resolve::deleted::{LastAppliedConfig, can_rebuild_config},
};
use parking_lot::Mutex;

use super::{
    apply::{Applier, ApplyError, ApplyOutcome},
    conditions::{ConditionStatus, ConditionUpdate},
    live,
    objects::DesiredObject,
    plan::{
        self, PlanContext, ReconcilePlan,
        fallback::{AppliedPart, plan_mesh_only, plan_valid_policies},
    },
};

#[derive(derive_ctor::ctor)]
pub(super) struct ConfigWriter {
    client: Client,
    index: Arc<Index>,
    context: PlanContext,
    #[ctor(default)]
    states: Mutex<HashMap<ObjectKey, ConfigState>>,
}

#[derive(Default)]
struct ConfigState {
    /// Held from planning to writing, so that an older plan never overwrites a newer one.
    write_lock: Arc<tokio::sync::Mutex<()>>,
    /// The UID and generation of each policy that had a mesh at the last check.
    mesh_revisions: Vec<(Option<String>, Option<i64>)>,
    partial_write: Option<PartialWrite>,
}

/// Describes a configuration that is not applied in full.
#[derive(PartialEq)]
struct PartialWrite {
    part: AppliedPart,
    cause: String,
}

/// A plan, and the result of writing its ConfigMap.
pub(super) struct ConfigWrite {
    pub policy: Arc<PolicyInfo>,
    pub plan: ReconcilePlan,
    pub result: Result<ApplyOutcome, ApplyError>,
}

impl ConfigWriter {
    /// Writes as much of the configuration of `key` as possible. Returns `None` if there is nothing to plan,
    /// and fails if the stored ConfigMap is needed but cannot be read.
    pub(super) async fn write(
        &self,
        key: &ObjectKey,
        applier: &Applier,
    ) -> kube::Result<Option<ConfigWrite>> {
        let lock = Arc::clone(&self.states.lock().entry(key.clone()).or_default().write_lock);
        let _guard = lock.lock().await;
        let Some(policy) = self.index.policy(key) else { return Ok(None) };
        let Some(plan) = self.plan(&policy).await? else { return Ok(None) };
        let result = self.apply_config_map(key, &plan.objects_to_apply, applier).await;
        let cause = match &result {
            Err(error) => (!error.is_namespace_terminating()).then(|| error.to_string()),
            Ok(_) => (!plan.is_accepted()).then(|| plan.conditions.accepted.message.clone()),
        };
        let mut write = ConfigWrite { policy, plan, result };
        let partial_write = match cause {
            Some(cause) => {
                Some(PartialWrite { part: self.write_fallback(&mut write, applier).await?, cause })
            }
            None => None,
        };
        if let Some(state) =
            self.states.lock().get_mut(key).filter(|state| state.partial_write != partial_write)
        {
            state.partial_write = partial_write;
            for name in names::policy_names_after_first(&key.name) {
                self.index.requeue_policy(ObjectKey::new(&key.namespace, name));
            }
        }
        Ok(Some(write))
    }

    /// Computes the desired objects and conditions. Returns `None` for a combination that lacks both a policy
    /// and a ConfigMap.
    async fn plan(&self, policy: &PolicyInfo) -> kube::Result<Option<ReconcilePlan>> {
        if policy.has_all_source_policies() {
            let plan = plan::plan(policy, &self.index, &self.context, None);
            if !plan.needs_applied_config {
                return Ok(Some(plan));
            }
        }
        let stored = live::fetch_config_map(&self.client, &policy.key).await?;
        let applied = stored.as_ref().and_then(LastAppliedConfig::from_config_map);
        Ok(match &policy.combined_sources {
            Some(parts) if !can_rebuild_config(&policy.key.name, parts, applied.as_ref()) => {
                stored.map(|_| plan::unrecoverable_plan(&parts.deleted_policies))
            }
            _ => Some(plan::plan(policy, &self.index, &self.context, applied.as_ref())),
        })
    }

    /// Writes the most complete fallback that the API server accepts.
    async fn write_fallback(&self, write: &mut ConfigWrite, applier: &Applier) -> kube::Result<AppliedPart> {
        let ConfigWrite { policy, plan, result } = write;
        if policy.combined_sources.is_none() && self.index.mesh_policies(&policy.key).is_empty() {
            return Ok(AppliedPart::Nothing);
        }
        let Some(stored) = live::fetch_config_map(&self.client, &policy.key).await? else {
            return Ok(AppliedPart::Nothing);
        };
        for plan_fallback in [plan_valid_policies, plan_mesh_only] {
            let Some(fallback) = plan_fallback(policy, &self.index, &self.context, &stored) else { continue };
            if let Err(error) = self.apply_config_map(&policy.key, &fallback.objects, applier).await {
                *result = Err(error);
                continue;
            }
            if !plan.is_accepted() {
                plan.objects_to_apply = fallback.objects;
                plan.conditions.programmed.message = format!("{}: see Accepted", fallback.part.describe());
                plan.conditions.ready.message.clone_from(&plan.conditions.programmed.message);
            }
            return Ok(fallback.part);
        }
        Ok(AppliedPart::Nothing)
    }

    async fn apply_config_map(
        &self,
        key: &ObjectKey,
        objects: &[DesiredObject],
        applier: &Applier,
    ) -> Result<ApplyOutcome, ApplyError> {
        match objects.first() {
            Some(config_map) => applier.apply(key, config_map, &self.index).await,
            None => Ok(ApplyOutcome::Unchanged),
        }
    }

    /// Returns `true` if a policy that provides the mesh of `key` has changed since the last call.
    pub(super) fn take_mesh_change(&self, key: &ObjectKey) -> bool {
        let revision =
            |policy: &Arc<SidecarPolicy>| (policy.metadata.uid.clone(), policy.metadata.generation);
        let revisions: Vec<_> = self.index.mesh_policies(key).iter().map(revision).collect();
        let mut states = self.states.lock();
        let state = states.entry(key.clone()).or_default();
        std::mem::replace(&mut state.mesh_revisions, revisions) != state.mesh_revisions
    }

    /// Returns the Programmed condition of a policy with a mesh, if its changes do not reach the pods that add
    /// it to another policy.
    pub(super) fn blocked_condition(&self, policy: &PolicyInfo) -> Option<ConditionUpdate> {
        let parsed = policy.policy.as_ref().ok().filter(|policy| policy.spec.mesh.is_some())?;
        let needed = if is_mesh_only(parsed) || adds_only_mesh(parsed) {
            AppliedPart::Mesh
        } else {
            AppliedPart::ValidPolicies
        };
        let by_policy = self.index.pods_by_policy(&policy.key.namespace);
        let states = self.states.lock();
        by_policy.combined_policy_names().iter().find_map(|name| {
            names::policy_names_after_first(name).find(|added| *added == policy.key.name)?;
            by_policy.injected_pods(name).next()?;
            let state = states.get(&ObjectKey::new(&policy.key.namespace, name))?;
            let PartialWrite { part, cause } =
                state.partial_write.as_ref().filter(|write| write.part < needed)?;
            let message = format!("in the pods of policies {name}, {}: {cause}", part.describe());
            Some(ConditionUpdate::new(ConditionStatus::False, "Blocked", message))
        })
    }

    /// Drops the state of each configuration that fails `keep`, unless it is being written.
    pub(super) fn retain(&self, keep: impl Fn(&ObjectKey) -> bool) {
        self.states.lock().retain(|key, state| Arc::strong_count(&state.write_lock) > 1 || keep(key));
    }
}
