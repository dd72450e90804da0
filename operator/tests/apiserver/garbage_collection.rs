//! Garbage collection: unused objects are deleted, and those that a pod still uses are kept.

use anyhow::Context;
use crds::policy::SidecarPolicy;
use k8s_openapi::api::{
    core::v1::{ConfigMap, Pod, Service},
    rbac::v1::{Role, RoleBinding},
};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use operator_injection::index::parse_config;
use serde_json::json;

use super::support::*;

#[tokio::test]
async fn deleted_policy_keeps_objects_while_in_use() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("sweep").await?;
    for name in ["used", "unused"] {
        create(&client, &ns, &policy(name, "[{addresses: ['10.0.0.1:80']}]")?).await?;
        wait_for_condition(&client, &ns, name, "Ready", ("True", "Applied")).await?;
    }
    let annotations = [("sidecar.io/injected-policy", "used"), ("sidecar.io/service-account", "runner")];
    create_pod(&client, &ns, "pod", "used", &annotations).await?;
    wait_for_object::<RoleBinding>(&client, &ns, "sidecar-used", "bound", |_| true).await?;

    delete::<SidecarPolicy>(&client, &ns, "used").await?;
    delete::<SidecarPolicy>(&client, &ns, "unused").await?;
    wait_for_deletion::<ConfigMap>(&client, &ns, "sidecar-unused").await?;
    wait_for_deletion::<Role>(&client, &ns, "sidecar-unused").await?;
    Api::<ConfigMap>::namespaced(client.clone(), &ns).get("sidecar-used").await?;
    Api::<RoleBinding>::namespaced(client.clone(), &ns).get("sidecar-used").await?;

    // A finished pod still exists but no longer reads its configuration.
    let pods = Api::<Pod>::namespaced(client.clone(), &ns);
    let finished = Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
    pods.patch_status("pod", &PatchParams::default(), &finished).await?;
    wait_for_deletion::<RoleBinding>(&client, &ns, "sidecar-used").await?;
    wait_for_deletion::<Role>(&client, &ns, "sidecar-used").await?;
    wait_for_deletion::<ConfigMap>(&client, &ns, "sidecar-used").await
}

#[tokio::test]
async fn role_binding_removed_with_last_pod() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("rights").await?;
    create(&client, &ns, &policy("data", "[{addresses: ['10.0.0.1:80']}]")?).await?;
    let annotations = [("sidecar.io/injected-policy", "data"), ("sidecar.io/service-account", "runner")];
    create_pod(&client, &ns, "pod", "data", &annotations).await?;
    wait_for_object::<RoleBinding>(&client, &ns, "sidecar-data", "bound", |_| true).await?;
    delete::<Pod>(&client, &ns, "pod").await?;
    wait_for_deletion::<RoleBinding>(&client, &ns, "sidecar-data").await?;
    Api::<ConfigMap>::namespaced(client, &ns).get("sidecar-data").await?;
    Ok(())
}

#[tokio::test]
async fn store_outlives_each_policy_that_names_it() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("adopt").await?;
    let create_store = async |name: &str, kv: serde_json::Value| {
        let policy = SidecarPolicy::new(name, serde_json::from_value(json!({"kv": kv}))?);
        create(&client, &ns, &policy).await?;
        wait_for_condition(&client, &ns, name, "Ready", ("True", "Applied")).await?;
        let name = format!("sidecar-{name}");
        let map: ConfigMap = wait_for_object(&client, &ns, &name, "written", |_| true).await?;
        let text = &map.data.unwrap_or_default()["sidecar.v8.yaml"];
        anyhow::Ok(parse_config(text).context("invalid configuration")?.kv)
    };
    let create_member = async |policy: &str| {
        let metadata = json!({
            "name": policy, "labels": {"sidecar.io/kv-group": "web"},
            "annotations": {"sidecar.io/inject": "true", "sidecar.io/injected-policy": policy},
        });
        let pod = json!({"metadata": metadata, "spec": {"containers": [{"name": "app", "image": "app"}]}});
        create::<Pod>(&client, &ns, &serde_json::from_value(pod)?).await
    };
    let services = Api::<Service>::namespaced(client.clone(), &ns);
    let original = create_store("web", json!({})).await?;
    let version = services.get("sidecar-kv-web").await?.metadata.resource_version;
    create_member("web").await?;
    delete::<SidecarPolicy>(&client, &ns, "web").await?;
    assert_eq!(create_store("shop", json!({"name": "web"})).await?, original);

    // A rollback creates the policy again, with another UID.
    create_member("shop").await?;
    delete::<SidecarPolicy>(&client, &ns, "shop").await?;
    assert_eq!(create_store("web", json!({})).await?, original);

    delete::<SidecarPolicy>(&client, &ns, "web").await?;
    delete::<Pod>(&client, &ns, "web").await?;
    wait_for_deletion::<ConfigMap>(&client, &ns, "sidecar-web").await?;
    assert_eq!(services.get("sidecar-kv-web").await?.metadata.resource_version, version);
    delete::<Pod>(&client, &ns, "shop").await?;
    wait_for_deletion::<Service>(&client, &ns, "sidecar-kv-web").await
}
