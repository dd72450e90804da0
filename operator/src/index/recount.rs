//! Keeps the pods of each namespace counted by their policies, so that a new pod costs no look at the others. Only an edit of a policy's
//! selection has its namespace counted again. No client required.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use super::{
    cache::{Change, Key},
    facts::PodFact,
    pods_by_policy::{Chooser, NamespacePods, PodsByPolicy},
    watched::Index,
};
use crate::inject::select;

impl Index {
    /// The pods of a namespace by their policies.
    pub(crate) fn pods_by_policy(&self, namespace: &str) -> Arc<PodsByPolicy> {
        Arc::clone(&self.kept(&mut self.pods_by_policy.lock(), namespace).pods)
    }

    /// Takes over what became of pods. Returns the policies that these had or were to have, and those that they now have or are to have.
    pub(crate) fn recount(&self, changes: &[Change<PodFact>]) -> BTreeSet<Key> {
        let mut by_namespace: HashMap<&str, Vec<&Change<PodFact>>> = HashMap::new();
        for change in changes {
            by_namespace.entry(&change.key.namespace).or_default().push(change);
        }
        let (mut concerned, mut known) = (BTreeSet::new(), self.pods_by_policy.lock());
        for (namespace, changes) in by_namespace {
            let NamespacePods { policies, pods, .. } = self.kept(&mut known, namespace);
            let (mut chooser, pods) = (Chooser::new(namespace, policies), Arc::make_mut(pods));
            for Change { before, after, .. } in changes {
                let choices = [before, after].map(|pod| pod.as_ref().and_then(|pod| chooser.choice(pod)));
                let injected = [before, after].into_iter().flatten().filter_map(|pod| pod.injected_policy());
                let policies = injected.chain(choices.iter().flatten().map(String::as_str));
                concerned.extend(policies.map(|policy| Key::new(namespace, policy)));
                let [former, choice] = choices;
                if let Some(before) = before {
                    pods.remove(before, former.as_deref());
                }
                if let Some(after) = after {
                    pods.add(Arc::clone(after), choice);
                }
            }
        }
        concerned
    }

    /// What is kept of a namespace, counted again if its policies are for other pods than before. Pods cannot change meanwhile: whatever
    /// recounts them waits for the same lock.
    fn kept<'a>(
        &self,
        known: &'a mut HashMap<String, NamespacePods>,
        namespace: &str,
    ) -> &'a mut NamespacePods {
        let kept = known.entry(namespace.to_owned()).or_default();
        let stamps = self.stamps(namespace);
        if kept.stamps != Some(stamps) {
            let policies = self.effective_policies(namespace);
            if kept.stamps.is_none() || !select::choose_alike(&kept.policies, &policies) {
                let pods = self.pods.in_namespace(namespace);
                kept.pods = Arc::new(PodsByPolicy::new(pods, Chooser::new(namespace, &policies)));
            }
            (kept.stamps, kept.policies) = (Some(stamps), policies);
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use crds::policy::SidecarPolicy;

    use super::*;
    use crate::index::{PolicyFact, testing};

    #[test]
    fn pods_are_counted_one_by_one_and_all_again_only_when_policies_are_for_others() {
        let index = Index::default();
        let policy = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        testing::pod(&index, "a", "one", &[("sidecar.io/injected-policy", "gone")]);
        let count = |policy: &str| {
            let by_policy = index.pods_by_policy("a");
            (by_policy.chosen(policy).count(), by_policy.injected(policy).count())
        };
        assert_eq!((count("data"), count("gone")), ((1, 0), (0, 1)));

        let before = index.pods_by_policy("a");
        testing::pod(&index, "b", "two", &[]);
        let mut updated = SidecarPolicy::clone(policy.policy.as_ref().unwrap());
        updated.status = Some(crds::policy::SidecarPolicyStatus::default());
        let updated = PolicyFact { policy: Ok(Arc::new(updated)), ..(*policy).clone() };
        assert!(index.policies.set(policy.key.clone(), Some(updated)).is_some());
        assert!(Arc::ptr_eq(&before, &index.pods_by_policy("a")), "a status is for no pod");

        testing::pod(&index, "a", "two", &[("sidecar.io/injected-policy", "data+more")]);
        assert_eq!((count("data"), count("data+more")), ((2, 0), (0, 1)));
        assert!(index.pods_by_policy("a").together().contains("data+more"));
        testing::pod(&index, "a", "two", &[("sidecar.io/policy", "other")]);
        assert_eq!((count("data"), count("data+more")), ((1, 0), (0, 0)));
        assert!(index.pods_by_policy("a").together().is_empty());
        assert_eq!(before.chosen("data").count(), 1, "who holds earlier ones keeps them");

        index.policies.set(Key::new("a", "data"), None);
        assert_eq!((count("data"), count("gone")), ((0, 0), (0, 1)));
        testing::pod_gone(&index, "a", "one");
        assert_eq!(count("gone"), (0, 0));
    }

    #[test]
    fn pods_that_change_concern_the_policies_before_and_after() {
        let index = Index::default();
        testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let pod = |annotations: &[(&str, &str)]| testing::pod_changes(&index, "a", "one", annotations);
        let names = |changes: &[Change<PodFact>]| -> Vec<String> {
            index.recount(changes).into_iter().map(|key| key.name).collect()
        };
        assert_eq!(names(&pod(&[])), ["data"]);
        assert_eq!(names(&pod(&[("sidecar.io/injected-policy", "old")])), ["data", "old"]);
        assert_eq!(names(&pod(&[("sidecar.io/policy", "none")])), ["data", "old"]);
        assert!(names(&pod(&[("sidecar.io/policy", "nobody")])).is_empty());
    }
}
