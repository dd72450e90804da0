//! Looks up the policies that apply in a namespace: namespaced policies, cluster policies that select the
//! namespace, and combined policies (several policies merged into one sidecar).

use std::{collections::BTreeMap, iter, sync::Arc};

use crds::{names, policy::SidecarPolicy};

use super::{
    cache::ObjectKey,
    effective::PolicyRevisions,
    policy_info::{ClusterPolicyInfo, PolicyInfo},
    store::Index,
};
use crate::{
    index::PolicyList,
    inject::{
        combine::CombinedPolicy,
        kv_group,
        select::{self, CombinedPolicySources},
    },
};

impl Index {
    /// Returns the effective policy for `key`, which may name several policies merged into one sidecar.
    ///
    /// A cluster policy is returned only if it selects the namespace and a pod there has opted in.
    ///
    /// A merged policy is returned only if a pod matches it or was injected with it. At least one of the
    /// policies in it must still exist.
    pub fn policy(&self, key: &ObjectKey) -> Option<Arc<PolicyInfo>> {
        let info = match names::strip_cluster_prefix(&key.name) {
            _ if names::first_policy_name(&key.name) != key.name => return self.combined_policy(key),
            None => self.policies.get(key)?,
            Some(name) => {
                let info = self.cluster_policies.get(&ObjectKey::new("", name))?;
                let applies = self.pods.has_any_in(&key.namespace)
                    && !info.is_defaults_only()
                    && info.selects_namespace(&self.namespace_labels(&key.namespace));
                applies.then(|| Arc::new(info.to_policy_info(key.clone())))?
            }
        };
        if info.policy.is_err() {
            return Some(info);
        }
        let policy = select::resolve_recorded_policy(
            &self.effective_policies(&key.namespace),
            &key.namespace,
            &key.name,
        )?;
        let is_same = info.policy.as_ref().is_ok_and(|original| Arc::ptr_eq(original, &policy));
        Some(if is_same { info } else { Arc::new(info.with_policy(policy)) })
    }

    /// Merges the policies named in `key`, skipping deleted ones. Returns `None` unless a pod matches the
    /// merged policy or was injected with it.
    fn combined_policy(&self, key: &ObjectKey) -> Option<Arc<PolicyInfo>> {
        if !self.pods_by_policy(&key.namespace).combined_policy_names().contains(&key.name) {
            return None;
        }
        self.combine_policies_where(key, |_| true).or_else(|| self.unparsable_combination(key)).map(Arc::new)
    }

    /// Merges the policies named in `key`. Those that fail `predicate` count as deleted.
    pub fn combine_policies_where(
        &self,
        key: &ObjectKey,
        predicate: impl Fn(&SidecarPolicy) -> bool,
    ) -> Option<PolicyInfo> {
        let mut policies = self.source_policies(key);
        policies.retain(|policy| predicate(policy));
        let (CombinedPolicy { mut policy, added_listeners, setting_owners, .. }, deleted_policies) =
            select::combine_existing_policies(&policies, &key.namespace, &key.name)?;
        if deleted_policies.iter().any(|name| name == names::first_policy_name(&key.name))
            && let Some(label) = self.common_group_label(key)
        {
            kv_group::record_main_group(&mut policy, names::policy_from_label(&label));
        }
        let sources = CombinedPolicySources { deleted_policies, added_listeners, setting_owners };
        let info = PolicyInfo::new(key.clone(), &policy.metadata.clone(), Ok(Arc::new(policy)));
        Some(PolicyInfo { combined_sources: Some(sources), ..info })
    }

    /// Returns the entry for a combination in which only unparsable policies remain, if one has a mesh.
    fn unparsable_combination(&self, key: &ObjectKey) -> Option<PolicyInfo> {
        let name = self.mesh_policies(key).first()?.metadata.name.clone()?;
        let info = self
            .policy_as_written(&ObjectKey::new(&key.namespace, name))
            .filter(|info| info.policy.is_err())?;
        let deleted_policies = names::split_combined_policy_name(&key.name).map(str::to_owned).collect();
        let sources = CombinedPolicySources { deleted_policies, ..CombinedPolicySources::default() };
        Some(PolicyInfo { key: key.clone(), combined_sources: Some(sources), ..Arc::unwrap_or_clone(info) })
    }

    /// Returns the existing policies that `key` names, in order, with placeholders for unparsable ones.
    pub fn source_policies(&self, key: &ObjectKey) -> Vec<Arc<SidecarPolicy>> {
        let policies = self.effective_policies(&key.namespace);
        let find = |name: &str| policies.iter().find(|policy| policy.metadata.name.as_deref() == Some(name));
        let parts =
            iter::once(names::first_policy_name(&key.name)).chain(names::policy_names_after_first(&key.name));
        parts.filter_map(find).cloned().collect()
    }

    /// Returns the policies that `key` names and that have a mesh.
    pub fn mesh_policies(&self, key: &ObjectKey) -> Vec<Arc<SidecarPolicy>> {
        let mut policies = self.source_policies(key);
        policies.retain(|policy| policy.spec.mesh.is_some());
        policies
    }

    /// Returns the keys of `main` and of every merged policy based on it.
    pub fn policies_based_on(&self, main: &ObjectKey) -> Vec<ObjectKey> {
        let by_policy = self.pods_by_policy(&main.namespace);
        let combinations = by_policy
            .combined_policy_names()
            .iter()
            .filter(|name| names::first_policy_name(name) == main.name);
        combinations.chain([&main.name]).map(|name| ObjectKey::new(&main.namespace, name)).collect()
    }

    /// Returns `true` if the policy is, or can be, added to pods whose main policy is another one.
    pub fn is_addition(&self, key: &ObjectKey) -> bool {
        let is_added = |name: &String| names::policy_names_after_first(name).any(|added| added == key.name);
        self.source_policies(key).iter().any(|policy| policy.spec.combine)
            || self.pods_by_policy(&key.namespace).combined_policy_names().iter().any(is_added)
    }

    /// Returns a policy as the user wrote it, without defaults. If `key` refers to a cluster policy as
    /// applied in one namespace, returns the ClusterSidecarPolicy itself.
    pub fn policy_as_written(&self, key: &ObjectKey) -> Option<Arc<PolicyInfo>> {
        let main = names::first_policy_name(&key.name);
        let Some(name) = names::strip_cluster_prefix(main) else {
            return self.policies.get(&ObjectKey::new(&key.namespace, main));
        };
        let info = self.cluster_policies.get(&ObjectKey::new("", name))?;
        Some(Arc::new(info.to_policy_info(ObjectKey::new("", main))))
    }

    /// Returns the policies available to a namespace's pods, with a placeholder for each one that this
    /// release cannot parse.
    pub fn effective_policies(&self, namespace: &str) -> PolicyList {
        self.effective_policy_cache.get_or_compute(namespace, self.policy_revisions(namespace), || {
            let infos = self.policies.values_in(namespace);
            let namespaced = infos.iter().filter_map(|info| info.policy_or_placeholder().cloned());
            let cluster_scoped = self.cluster_policies_for(namespace).into_iter().map(|(_, info)| info);
            (namespaced.collect(), cluster_scoped.collect())
        })
    }

    /// Returns the revisions of all caches that determine a namespace's effective policies.
    pub(super) fn policy_revisions(&self, namespace: &str) -> PolicyRevisions {
        let cluster_revision = self.cluster_policies.revision("");
        // Namespace labels matter only if there are cluster policies.
        let namespaces_revision = if cluster_revision > 0 { self.namespaces.revision("") } else { 0 };
        [self.policies.revision(namespace), cluster_revision, namespaces_revision]
    }

    /// Returns the cluster policies that select a namespace, each with its prefixed name.
    pub(super) fn cluster_policies_for(&self, namespace: &str) -> Vec<(String, Arc<ClusterPolicyInfo>)> {
        // Skip the label lookup if there are no cluster policies, which is the common case.
        let mut all = self.cluster_policies.entries_in("");
        if !all.is_empty() {
            let labels = self.namespace_labels(namespace);
            all.retain(|(_, info)| info.selects_namespace(&labels));
        }
        all.into_iter().map(|(name, info)| (names::qualify_cluster_policy(&name), info)).collect()
    }

    /// Returns `true` if any cluster policy provides defaults.
    pub(super) fn has_cluster_defaults(&self) -> bool {
        self.cluster_policies.any(|info| info.defaults().is_some())
    }

    /// Returns a namespace's labels. `kubernetes.io/metadata.name` is always included, even if the namespace
    /// is not cached yet.
    pub fn namespace_labels(&self, namespace: &str) -> BTreeMap<String, String> {
        let cached = self.namespaces.get(&ObjectKey::new("", namespace));
        let mut labels = cached.map(|cached| cached.labels.clone()).unwrap_or_default();
        labels.entry("kubernetes.io/metadata.name".to_owned()).or_insert_with(|| namespace.to_owned());
        labels
    }
}
