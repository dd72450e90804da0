//! Selects the pods to evict for a policy in one namespace.

use std::{cmp::Reverse, sync::Arc};

use crds::policy::{DriftAction, PodReplacement, ReplacementState, SidecarPolicy};
use operator_injection::{
    index::{Index, ObjectKey, PodInfo},
    inject::InjectSettings,
};

use super::{MAX_ATTEMPTS_PER_PASS, progress::EvictionProgress, record::WorkloadPods};
use crate::controller::pod_counts::{self, DriftedPod, PodDrift};

/// A snapshot of one policy's pods in one namespace, taken for an eviction pass.
pub(super) struct EvictionSnapshot<'a> {
    pub(super) policy: &'a ObjectKey,
    pub(super) generation: i64,
    pub(super) pods: Vec<Arc<PodInfo>>,
    /// The pods that have no sidecar, whatever the policy's `onMissed` setting. If `onChange` is `Restart`,
    /// also the pods with an outdated sidecar.
    pub(super) drifted_pods: Vec<DriftedPod>,
    /// Whether pods without a sidecar should be evicted.
    pub(super) evicts_uninjected_pods: bool,
}

impl<'a> EvictionSnapshot<'a> {
    /// Takes a snapshot of the policy's pods in one namespace. `spec` is `None` if the policy has no pods
    /// there.
    pub(super) fn new(
        policy: &'a ObjectKey,
        generation: i64,
        spec: Option<&SidecarPolicy>,
        index: &Index,
        settings: &InjectSettings,
    ) -> Self {
        let injection = spec.map(|policy| &policy.spec.injection);
        let replaces_outdated =
            injection.is_some_and(|injection| injection.on_change == DriftAction::Restart);
        let mut drifted =
            spec.map(|spec| pod_counts::drifted_pods(policy, spec, index, settings)).unwrap_or_default();
        drifted.retain(|drifted| drifted.drift == PodDrift::NotInjected || replaces_outdated);
        let mut pods = index.pods.values_in(&policy.namespace);
        pods.retain(|pod| !pod.terminating);
        let replaces_missed = injection.is_some_and(|injection| injection.on_missed == DriftAction::Restart);
        Self { policy, generation, pods, drifted_pods: drifted, evicts_uninjected_pods: replaces_missed }
    }

    pub(super) fn pods_to_replace(&self) -> impl Iterator<Item = &DriftedPod> {
        let should_replace = move |drifted: &&DriftedPod| {
            self.evicts_uninjected_pods || drifted.drift != PodDrift::NotInjected
        };
        self.drifted_pods.iter().filter(should_replace)
    }

    pub(super) fn pods_of_owner(&self, owner: &str) -> WorkloadPods<'_> {
        let is_owned = |pod: &PodInfo| !owner.is_empty() && pod.owner_uid.as_deref() == Some(owner);
        WorkloadPods {
            pods: self.pods.iter().map(|pod| &**pod).filter(|pod| is_owned(pod)).collect(),
            drifted: self.drifted_pods.iter().filter(|drifted| is_owned(&drifted.pod)).collect(),
        }
    }

    pub(super) fn new_record(&self, drifted: &DriftedPod, state: ReplacementState) -> PodReplacement {
        let workload = self.pods_of_owner(drifted.pod.owner_uid.as_deref().unwrap_or_default());
        workload.new_record(drifted, &self.policy.namespace, self.generation, state)
    }

    /// Returns the evictable pods in eviction order. Pods without a sidecar come first. Newer pods precede
    /// older ones, because they may not be running yet.
    pub(super) fn candidates(&self, progress: &EvictionProgress) -> Vec<&DriftedPod> {
        let is_blocked = |owner: &String| {
            use ReplacementState::{Bare, Late, Unchanged};
            let mut records = progress.records.iter().filter(|record| record.owner == *owner);
            records.any(|record| matches!(record.state, Unchanged | Bare | Late))
                || progress.is_backing_off(owner)
        };
        let would_lose_sidecars = progress.has_replacement_without_sidecar();
        let is_evictable = |drifted: &&DriftedPod| {
            if would_lose_sidecars && drifted.drift != PodDrift::NotInjected {
                return false;
            }
            let owner = drifted.pod.owner_uid.as_ref();
            owner.is_some_and(|owner| !is_blocked(owner)) && !progress.is_backing_off(&drifted.pod.uid)
        };
        let mut candidates: Vec<&DriftedPod> = self.pods_to_replace().filter(is_evictable).collect();
        candidates.sort_by_key(|drifted| (drifted.drift, Reverse(drifted.pod.created_at), &drifted.pod.name));
        candidates
    }

    /// Adds a status record for each pod that needs replacing but has no controller to recreate it.
    pub(super) fn record_pods_without_controller(&self, progress: &mut EvictionProgress) {
        for drifted in
            self.pods_to_replace().filter(|drifted| drifted.pod.has_no_controller).take(MAX_ATTEMPTS_PER_PASS)
        {
            if progress.records.iter().any(|record| record.uid == drifted.pod.uid) {
                continue;
            }
            let message = format!(
                "pod {}/{} is not evicted because no controller would recreate it: delete it and create it again",
                self.policy.namespace, drifted.pod.name
            );
            progress.upsert_record(self.new_record(drifted, ReplacementState::Unfit), Some(message));
        }
    }
}
