//! Reapplying a policy causes no diff, either for kubectl or for tools that compare like Argo CD and Flux.

use std::process::Output;

use crds::{generate::policy_crd_with_defaults, policy::SidecarPolicy};
use kube::{
    Api,
    api::{ApiResource, DynamicObject, PostParams},
};
use serde_json::Value;
use testkit::apiserver::ApiServer;

use super::{full_policy, kubectl};

pub(super) async fn kubectl_ok(arguments: &[&str], text: &str) -> anyhow::Result<String> {
    let Output { status, stdout, stderr } = kubectl(arguments, text).await?;
    let [output, errors] = [stdout, stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    anyhow::ensure!(status.success(), "kubectl {}: {output}{errors}", arguments.join(" "));
    Ok(output)
}

#[tokio::test]
async fn reapply_is_noop_client_and_server_side() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("again").await?;
    let policy = full_policy();
    let in_namespace = ["-n", &namespace, "-f", "-"];
    let args_for = |command: &[&'static str]| [command, &in_namespace[..]].concat();
    assert!(kubectl_ok(&args_for(&["apply"]), &policy).await?.contains("created"));
    assert!(kubectl_ok(&args_for(&["apply"]), &policy).await?.contains("unchanged"));
    // `kubectl diff` prints any difference and exits with status 1.
    kubectl_ok(&args_for(&["diff"]), &policy).await?;
    kubectl_ok(&args_for(&["apply", "--server-side"]), &policy).await?;
    kubectl_ok(&args_for(&["diff", "--server-side"]), &policy).await?;
    let policies = Api::<SidecarPolicy>::namespaced(ApiServer::shared().await.client().await?, &namespace);
    assert_eq!(policies.get("data").await?.metadata.generation, Some(1));
    Ok(())
}

/// Fills in defaults as the API server did when the CRD still had defaults inside lists.
fn fill_defaults(value: &mut Value, schema: &Value) {
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        if let (Some(fields), Some(default)) = (value.as_object_mut(), property.get("default")) {
            fields.entry(name).or_insert_with(|| default.clone());
        }
        if let Some(field) = value.get_mut(name) {
            fill_defaults(field, property);
        }
    }
    for item in value.as_array_mut().into_iter().flatten() {
        fill_defaults(item, &schema["items"]);
    }
}

#[tokio::test]
async fn policy_stored_with_defaults_can_be_reapplied() -> anyhow::Result<()> {
    let server = ApiServer::shared().await;
    let namespace = server.create_namespace("stored").await?;
    let kind = ApiResource::erase::<SidecarPolicy>(&());
    let policies = Api::<DynamicObject>::namespaced_with(server.client().await?, &namespace, &kind);
    let crd = policy_crd_with_defaults()?;
    let mut stored: Value = serde_yaml::from_str(&full_policy())?;
    fill_defaults(
        &mut stored["spec"],
        &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"],
    );
    assert_eq!(stored.pointer("/spec/http/0/sites/0/backends/0/weight"), Some(&1.into()));
    // Add the annotation in which kubectl records the applied configuration.
    let applied: Value = serde_yaml::from_str(&full_policy())?;
    stored["metadata"]["annotations"] =
        serde_json::json!({"kubectl.kubernetes.io/last-applied-configuration": applied.to_string()});
    policies.create(&PostParams::default(), &serde_json::from_value(stored)?).await?;
    let read = async || -> anyhow::Result<SidecarPolicy> { Ok(policies.get("data").await?.try_parse()?) };
    let before = read().await?.spec;
    let apply = ["apply", "-n", &namespace, "-f", "-"];
    kubectl_ok(&apply, &full_policy()).await?;
    assert_eq!(read().await?.spec, before);
    assert!(kubectl_ok(&apply, &full_policy()).await?.contains("unchanged"));
    Ok(())
}
