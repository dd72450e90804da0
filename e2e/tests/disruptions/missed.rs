//! Pods that started without their sidecar, and are put right.

use anyhow::{Result, ensure};
use crds::names::annotations;
use e2e::{
    eventually,
    manifests::{container, deployment, listener, opted_in, pod_spec, policy},
    sidecar, with_operator,
};
use kube::ResourceExt;
use serde_json::json;

#[tokio::test]
async fn on_missed_restart_replaces_bare_pods() -> Result<()> {
    with_operator(crate::OPTIONAL_FEATURES, "missed", async |ns| {
        ns.with_another(&[("sidecar.io/enforcement", "warn")], async |ns| {
            // No policy is there, and this namespace only warns.
            ns.apply(&[opted_in(deployment("early", 2, pod_spec(&[container("app", &["sleep"])])))]).await?;
            let bare = ns.rolled_out("early").await?;
            ensure!(bare.iter().all(|pod| !pod.annotations().contains_key(annotations::INJECTED_POLICY)));
            let mut late = policy("late", &[listener("web", 9000, &[json!({"addresses": ["10.9.0.1:80"]})])]);
            late["spec"]["injection"]["onMissed"] = json!("Restart");
            ns.apply_policy(&late).await?;
            eventually(std::time::Duration::from_secs(120), "both pods are replaced", async || {
                let pods = ns.pods("app=early").await?;
                let all = pods.len() == 2 && pods.iter().all(|pod| sidecar(pod).is_ok());
                Ok(all.then_some(()))
            })
            .await
        })
        .await
    })
    .await
}
