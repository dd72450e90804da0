//! Keeps each namespace's pods grouped by policy. Pod changes are applied incrementally; a namespace is
//! regrouped only when a policy's pod selection changes.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use itertools::Itertools;

use super::{
    cache::{CacheChange, ObjectKey},
    objects::PodInfo,
    pods_by_policy::{NamespacePods, PodsByPolicy, PolicyMatcher},
    store::Index,
};
use crate::inject::select;

impl Index {
    /// Returns the pods of a namespace, grouped by policy.
    pub fn pods_by_policy(&self, namespace: &str) -> Arc<PodsByPolicy> {
        Arc::clone(&self.refresh_namespace_pods(&mut self.pods_by_policy.lock(), namespace).pods)
    }

    /// Updates the per-policy pod groups. Returns every policy that selects a changed pod or was injected
    /// into it, before or after the change.
    pub fn apply_pod_changes(&self, changes: &[CacheChange<PodInfo>]) -> BTreeSet<ObjectKey> {
        let by_namespace = changes.iter().into_group_map_by(|change| change.key.namespace.as_str());
        let mut affected = BTreeSet::new();
        let mut namespaces = self.pods_by_policy.lock();
        for (namespace, changes) in by_namespace {
            let NamespacePods { policies, pods, .. } =
                self.refresh_namespace_pods(&mut namespaces, namespace);
            let mut matcher = PolicyMatcher::new(namespace, policies);
            let pods = Arc::make_mut(pods);
            for CacheChange { before, after, .. } in changes {
                let matched =
                    [before, after].map(|pod| pod.as_ref().and_then(|pod| matcher.matching_policy(pod)));
                let injected = [before, after].into_iter().flatten().filter_map(|pod| pod.injected_policy());
                let policies = injected.chain(matched.iter().flatten().map(String::as_str));
                affected.extend(policies.map(|policy| ObjectKey::new(namespace, policy)));
                let [old_match, new_match] = matched;
                if let Some(before) = before {
                    pods.remove(before, old_match.as_deref());
                }
                if let Some(after) = after {
                    pods.add(Arc::clone(after), new_match);
                }
            }
            affected.extend(
                pods.record_overlaps(&matcher).into_iter().map(|policy| ObjectKey::new(namespace, policy)),
            );
        }
        affected
    }

    /// Returns the namespace's pod groups, rebuilding them if its policies now select different pods. Pod
    /// updates cannot interleave, because they take the same lock.
    fn refresh_namespace_pods<'a>(
        &self,
        namespaces: &'a mut HashMap<String, NamespacePods>,
        namespace: &str,
    ) -> &'a mut NamespacePods {
        let entry = namespaces.entry(namespace.to_owned()).or_default();
        let revisions = self.policy_revisions(namespace);
        if entry.revisions != Some(revisions) {
            let policies = self.effective_policies(namespace);
            if entry.revisions.is_none() || !select::all_select_identically(&entry.policies, &policies) {
                let pods = self.pods.values_in(namespace);
                entry.pods = Arc::new(PodsByPolicy::new(pods, PolicyMatcher::new(namespace, &policies)));
            }
            (entry.revisions, entry.policies) = (Some(revisions), policies);
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use crds::policy::SidecarPolicy;

    use super::*;
    use crate::index::{PolicyInfo, testing};

    #[test]
    fn regroups_pods_only_when_selection_changes() {
        let index = Index::default();
        let policy = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        testing::add_pod(&index, "a", "one", &[("sidecar.io/injected-policy", "gone")]);
        let count = |policy: &str| {
            let by_policy = index.pods_by_policy("a");
            (by_policy.matched_pods(policy).count(), by_policy.injected_pods(policy).count())
        };
        assert_eq!((count("data"), count("gone")), ((1, 0), (0, 1)));

        let before = index.pods_by_policy("a");
        testing::add_pod(&index, "b", "two", &[]);
        let mut updated = SidecarPolicy::clone(policy.policy.as_ref().unwrap());
        updated.status = Some(crds::policy::SidecarPolicyStatus::default());
        let updated = PolicyInfo { policy: Ok(Arc::new(updated)), ..(*policy).clone() };
        assert!(index.policies.set(policy.key.clone(), Some(updated)).is_some());
        assert!(Arc::ptr_eq(&before, &index.pods_by_policy("a")), "a status update does not regroup pods");

        testing::add_pod(&index, "a", "two", &[("sidecar.io/injected-policy", "data+more")]);
        assert_eq!((count("data"), count("data+more")), ((2, 0), (0, 1)));
        assert!(index.pods_by_policy("a").combined_policy_names().contains("data+more"));
        testing::add_pod(&index, "a", "two", &[("sidecar.io/policy", "other")]);
        assert_eq!((count("data"), count("data+more")), ((1, 0), (0, 0)));
        assert!(index.pods_by_policy("a").combined_policy_names().is_empty());
        assert_eq!(before.matched_pods("data").count(), 1, "earlier snapshots are unaffected");

        index.policies.set(ObjectKey::new("a", "data"), None);
        assert_eq!((count("data"), count("gone")), ((0, 0), (0, 1)));
        testing::remove_pod(&index, "a", "one");
        assert_eq!(count("gone"), (0, 0));
    }

    #[test]
    fn tracks_which_policies_lose_pods() {
        let index = Index::default();
        let add_policy =
            |name| testing::add_policy(&index, "a", name, "backends: [{addresses: ['10.0.0.1:80']}]");
        let winners_over =
            |policy| index.pods_by_policy("a").possible_winners_over(policy).collect::<Vec<_>>().join(" ");
        add_policy("first");
        testing::add_pod(&index, "a", "one", &[]);
        add_policy("second");
        assert_eq!(["first", "second"].map(winners_over), ["", "first"]);
        testing::add_pod(&index, "a", "two", &[("sidecar.io/policy", "second")]);
        assert_eq!(["first", "second"].map(winners_over), ["second", "first"]);
    }

    #[test]
    fn pod_change_affects_old_and_new_policies() {
        let index = Index::default();
        testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let pod = |annotations: &[(&str, &str)]| testing::cache_pod(&index, "a", "one", annotations);
        let names = |changes: &[CacheChange<PodInfo>]| -> Vec<String> {
            index.apply_pod_changes(changes).into_iter().map(|key| key.name).collect()
        };
        assert_eq!(names(&pod(&[])), ["data"]);
        assert_eq!(names(&pod(&[("sidecar.io/injected-policy", "old")])), ["data", "old"]);
        assert_eq!(names(&pod(&[("sidecar.io/policy", "none")])), ["data", "old"]);
        assert!(names(&pod(&[("sidecar.io/policy", "nobody")])).is_empty());
    }
}
