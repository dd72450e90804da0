//! Pod admission while the operator is down.

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, CommandOutput};
use serde_json::{Value, json};
use testkit::eventually;

use super::{NAME, POLICY_SYNC_TIMEOUT, helm, kubectl};

const ADMISSION_POLICY: &str = "ValidatingAdmissionPolicy 'sidecar-operator'";

/// A pod in the namespace `default`.
fn pod(name: &str, annotations: Value, spec: Value) -> Value {
    let mut pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "annotations": annotations},
        "spec": {"containers": [{"name": "app", "image": "app"}]},
    });
    if let (Some(base_spec), Value::Object(overrides)) = (pod["spec"].as_object_mut(), spec) {
        base_spec.extend(overrides);
    }
    pod
}

async fn create(cluster: &Cluster, pod: &Value, options: &[&str]) -> Result<CommandOutput> {
    cluster.kubectl(&[&["create", "-f", "-"], options].concat(), &pod.to_string()).await
}

pub(crate) async fn check_other_pods_admitted_without_operator(cluster: &Cluster) -> Result<()> {
    let mut system = pod("system", json!({"sidecar.io/inject": "true"}), json!({}));
    system["metadata"]["namespace"] = json!("kube-system");
    for pod in [
        pod("plain", json!({}), json!({})),
        pod("other", json!({"team": "data"}), json!({})),
        pod("stays-out", json!({"sidecar.io/inject": "false"}), json!({})),
        system,
    ] {
        create(cluster, &pod, &[]).await?.require_success()?;
    }
    Ok(())
}

pub(crate) async fn check_opted_in_pods_rejected_without_operator(cluster: &Cluster) -> Result<()> {
    let ensure_rejected = async |name: &str, annotation: &str, spec: Value, rejected_by: &str| {
        let pod = pod(name, json!({"sidecar.io/inject": annotation}), spec);
        let rejection = create(cluster, &pod, &["--dry-run=server"]).await?.require_failure()?;
        ensure!(
            rejection.contains(rejected_by),
            "pod {name} was rejected, but not by {rejected_by}: {rejection}"
        );
        anyhow::Ok(())
    };
    ensure_rejected("asks-down", "true", json!({}), "inject.sidecar.io").await?;
    ensure_rejected("typo-down", "yes", json!({}), "inject.sidecar.io").await?;

    // Remove the webhook to test the ValidatingAdmissionPolicy in isolation.
    kubectl(cluster, &["delete", "mutatingwebhookconfiguration", NAME], "").await?;
    eventually(
        POLICY_SYNC_TIMEOUT,
        "the ValidatingAdmissionPolicy rejects a pod without a sidecar",
        async || ensure_rejected("bare", "true", json!({}), ADMISSION_POLICY).await.map(Some),
    )
    .await?;
    let volumes = json!([{"name": "sidecar-config", "configMap": {"name": "c", "optional": true}}]);
    let mounts = json!([{"name": "sidecar-config", "mountPath": "/etc/sidecar"}]);
    let native = json!({"name": "sidecar", "image": "s", "restartPolicy": "Always", "volumeMounts": mounts});
    let spec_with = |change: &dyn Fn(&mut Value)| {
        let mut container = native.clone();
        change(&mut container);
        json!({"initContainers": [container], "volumes": volumes})
    };
    for (name, spec) in [
        ("no-mount", spec_with(&|sidecar| drop(sidecar["volumeMounts"].take()))),
        ("not-native", spec_with(&|sidecar| drop(sidecar["restartPolicy"].take()))),
        ("other-name", spec_with(&|sidecar| sidecar["name"] = json!("proxy"))),
    ] {
        ensure_rejected(name, "true", spec, ADMISSION_POLICY).await?;
    }
    let application = json!({"name": "app", "image": "app"});
    let ordinary = json!({"name": "sidecar", "image": "s", "volumeMounts": mounts});
    for (name, spec) in [
        ("native", spec_with(&|_| ())),
        ("ordinary", json!({"containers": [application, ordinary], "volumes": volumes})),
    ] {
        create(cluster, &pod(name, json!({"sidecar.io/inject": "true"}), spec), &[])
            .await?
            .require_success()?;
    }
    helm(cluster, "upgrade", &[]).await?.require_success()?;
    let webhook = ["get", "mutatingwebhookconfiguration", NAME];
    kubectl(cluster, &webhook, "").await.context("the upgrade did not restore the webhook")?;
    Ok(())
}
