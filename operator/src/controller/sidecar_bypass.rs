//! Reports pods that bypass their sidecar for a hostname that the policy redirects to it. The webhook records
//! these hostnames in a pod annotation.

use crds::names;
use operator_injection::{
    index::{Index, ObjectKey, PodInfo},
    inject::captured::BypassedHostname,
};

use super::conditions::{ConditionStatus, ConditionUpdate, pluralize};

/// Returns a condition that reports how many pods bypass their sidecar, and why the first of them does.
/// Returns `None` if no pod does.
pub(super) fn bypass_condition(policy: &ObjectKey, index: &Index) -> Option<ConditionUpdate> {
    let by_policy = index.pods_by_policy(&policy.namespace);
    let combined =
        by_policy.combined_policy_names().iter().filter(|name| names::first_policy_name(name) == policy.name);
    let pods = combined.chain([&policy.name]).flat_map(|name| by_policy.injected_pods(name));
    let affected: Vec<_> = pods.filter_map(|pod| Some((&pod.name, first_bypassed_hostname(pod)?))).collect();
    let (pod, skipped) = affected.iter().min_by_key(|(pod, _)| *pod)?;
    let message = format!(
        "{} hostnames that bypass the sidecar. In pod {pod}, {}. See \"Names that are not captured\" in \
         docs/guides/capturing-services.md",
        pluralize(affected.len(), "pod has", "pods have"),
        skipped.describe()
    );
    Some(ConditionUpdate::new(ConditionStatus::True, skipped.reason.name(), message))
}

/// Returns the first hostname that the webhook could not redirect to this pod's sidecar.
fn first_bypassed_hostname(pod: &PodInfo) -> Option<BypassedHostname> {
    BypassedHostname::from_annotations(&pod.annotations).into_iter().next().filter(|_| !pod.terminating)
}

#[cfg(test)]
mod tests {
    use operator_injection::index::testing;

    use super::*;

    #[test]
    fn reports_bypass_count_and_first_reason() {
        let index = Index::default();
        testing::add_policy(&index, "shop", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let policy = ObjectKey::new("shop", "data");
        let injected = ("sidecar.io/injected-policy", "data");
        testing::add_pod(&index, "shop", "api", &[injected]);
        assert_eq!(bypass_condition(&policy, &index), None);
        let annotation =
            r#"[{"name":"backend:8080","reason":"PortInUse","why":"container web uses port 8080 too"}]"#;
        for pod in ["web-2", "web-1"] {
            testing::add_pod(
                &index,
                "shop",
                pod,
                &[injected, (names::annotations::NOT_INTERCEPTED_HOSTS, annotation)],
            );
        }
        let condition = bypass_condition(&policy, &index).unwrap();
        assert_eq!(condition.reason, "PortInUse");
        let expected = "2 pods have hostnames that bypass the sidecar. In pod web-1, backend:8080 is called directly: \
            container web uses port 8080 too.";
        assert!(condition.message.starts_with(expected), "{}", condition.message);
    }
}
