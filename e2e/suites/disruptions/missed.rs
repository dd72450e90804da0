//! Remediation of pods that started without their sidecar.

use anyhow::{Result, ensure};
use crds::names::annotations;
use e2e::with_operator_values;
use kube::ResourceExt;
use serde_json::json;
use testkit::{
    eventually, injected_sidecar,
    manifests::{container, deployment, listener, pod_spec, policy, with_injection_enabled},
};

#[tokio::test]
async fn on_missed_restart_replaces_uninjected_pods() -> Result<()> {
    with_operator_values(crate::OPTIONAL_FEATURES, "missed", async |ns| {
        ns.with_extra_namespace(&[("sidecar.io/enforcement", "warn")], async |ns| {
            // No policy exists yet, and enforcement in this namespace only warns.
            ns.apply(&[with_injection_enabled(deployment(
                "early",
                2,
                pod_spec(&[container("app", &["sleep"])]),
            ))])
            .await?;
            let uninjected = ns.wait_for_rollout("early").await?;
            ensure!(
                uninjected.iter().all(|pod| !pod.annotations().contains_key(annotations::INJECTED_POLICY))
            );
            let mut late_policy =
                policy("late", &[listener("web", 9000, &[json!({"addresses": ["10.9.0.1:80"]})])]);
            late_policy["spec"]["injection"]["onMissed"] = json!("Restart");
            ns.apply_policy(&late_policy).await?;
            eventually(std::time::Duration::from_secs(120), "both pods are replaced", async || {
                let pods = ns.pods("app=early").await?;
                let all_injected = pods.len() == 2 && pods.iter().all(|pod| injected_sidecar(pod).is_ok());
                Ok(all_injected.then_some(()))
            })
            .await
        })
        .await
    })
    .await
}
