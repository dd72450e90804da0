//! Reports why the webhook denies a test pod.

use crds::{names::annotations, policy::SidecarPolicy};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, PostParams},
};
use operator_injection::index::MaybeParsed;

use super::test_pod;
use crate::finding::{Finding, Severity};

/// Classifies a denial by its message, which is all that the operator reports.
pub(super) fn describe_denial(namespace: &str, message: &str) -> Finding {
    if message.contains("no SidecarPolicy") {
        Finding::ok("the webhook responds")
    } else if message.contains("the mesh of policy") {
        Finding::error(format!("new pods in namespace {namespace} are denied: {message}"))
    } else {
        // Real pods may have what the test pod lacks, such as a volume.
        Finding::note(format!("a test pod in namespace {namespace} is denied: {message}"))
    }
}

/// Tries the mesh policies that have a selector, because it may exclude the plain test pod.
pub(super) async fn check_selective_policies(client: &Client, namespace: &str) -> Vec<Finding> {
    let policies = Api::<MaybeParsed<SidecarPolicy>>::namespaced(client.clone(), namespace);
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    let mut findings = Vec::new();
    // Other checks report policies that cannot be read, and a webhook that cannot be reached.
    for policy in policies.list(&ListParams::default()).await.map(|list| list.items).unwrap_or_default() {
        let MaybeParsed(Ok(policy)) = policy else { continue };
        if policy.spec.mesh.is_none() || policy.spec.pod_selector == Default::default() {
            continue;
        }
        let mut pod = test_pod("true");
        pod["metadata"]["annotations"][annotations::POLICY] = policy.name_any().into();
        if let Ok(pod) = serde_json::from_value(pod)
            && let Err(kube::Error::Api(status)) = pods.create(&dry_run, &pod).await
        {
            findings.push(describe_denial(namespace, &status.message));
        }
    }
    findings.retain(|finding| finding.severity == Severity::Error);
    findings
}

#[cfg(test)]
mod tests {
    use operator_injection::inject::InjectError;

    use super::*;

    #[test]
    fn only_missing_policy_is_ok() {
        let no_match = |reasons| InjectError::NoMatchingPolicy { namespace: "shop".into(), reasons };
        for (error, severity) in [
            (no_match(Vec::new()), Severity::Ok),
            (no_match(vec![("web".into(), "no label".into())]), Severity::Ok),
            (InjectError::MissingVolume { policy: "web".into(), volume: "data".into() }, Severity::Note),
            (
                InjectError::CaptureUnavailable { policy: "web".into(), why: "a label".into() },
                Severity::Error,
            ),
        ] {
            assert_eq!(describe_denial("shop", &error.to_string()).severity, severity, "{error}");
        }
    }
}
