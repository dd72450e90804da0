//! The mesh's directory follows the cluster's Services, and outlives `mesh` while meshed pods run.

use crds::{policy::SidecarPolicy, settings::MeshMode};
use k8s_openapi::api::{
    core::v1::{ConfigMap, Namespace, Pod, Service},
    rbac::v1::RoleBinding,
};
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use operator_injection::index::parse_config;
use serde_json::{Value, json};

use super::support::*;

/// Creates the policy `mesh` and one meshed pod.
async fn create_mesh(client: &Client, namespace: &str, mesh: Value) -> anyhow::Result<()> {
    let policy =
        SidecarPolicy::new("mesh", serde_json::from_value(json!({"capture": "HostsFile", "mesh": mesh}))?);
    create(client, namespace, &policy).await?;
    let annotations = [
        ("sidecar.io/injected-policy", "mesh"),
        ("sidecar.io/service-account", "web"),
        ("sidecar.io/mesh", r#"{"capture":"HostsFile"}"#),
    ];
    create_pod(client, namespace, "web", "mesh", &annotations).await
}

/// Waits until the directory has this mode and these Services, or is absent if `expected` is `None`.
async fn wait_for_directory(
    client: &Client,
    namespace: &str,
    expected: Option<(MeshMode, Vec<&str>)>,
) -> anyhow::Result<()> {
    let has_directory = |map: &ConfigMap| {
        let text = map.data.iter().flatten().next_back().map_or("", |(_, text)| text.as_str());
        parse_config(text).is_some_and(|config| {
            let mesh = config.mesh.as_ref();
            mesh.map(|mesh| {
                (mesh.access.mode(), mesh.services.iter().map(|service| &*service.name).collect())
            }) == expected
        })
    };
    wait_for_object(client, namespace, "sidecar-mesh", &format!("{expected:?}"), has_directory)
        .await
        .map(drop)
}

#[tokio::test]
async fn directory_follows_services_and_consent() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("mesh").await?;
    let pay = server.create_namespace("mesh-pay").await?;
    create_service(&client, &pay, "card", ("http", 80)).await?;
    create_mesh(&client, &ns, json!({"namespaces": [pay]})).await?;
    wait_for_condition(&client, &ns, "mesh", "ResolvedRefs", ("False", "RefNotPermitted")).await?;
    create_service(&client, &ns, "web", ("http", 80)).await?;
    wait_for_directory(&client, &ns, Some((MeshMode::Permissive, vec!["web"]))).await?;

    let consent = Patch::Merge(json!({"metadata": {"annotations": {"sidecar.io/export-to": ns}}}));
    Api::<Namespace>::all(client.clone()).patch(&pay, &PatchParams::default(), &consent).await?;
    wait_for_directory(&client, &ns, Some((MeshMode::Permissive, vec!["web", "card"]))).await?;
    let binding = crds::names::cross_namespace_role_name(&ns, "mesh");
    wait_for_object::<RoleBinding>(&client, &pay, &binding, "access is granted", |_| true).await?;
    delete::<Service>(&client, &pay, "card").await?;
    wait_for_directory(&client, &ns, Some((MeshMode::Permissive, vec!["web"]))).await?;
    wait_for_condition(&client, &ns, "mesh", "MutualTLS", ("False", "Permissive")).await?;
    wait_for_condition(&client, &ns, "mesh", "Ready", ("True", "Applied")).await.map(drop)
}

#[tokio::test]
async fn directory_outlives_mesh_while_pods_run() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("mesh-removed").await?;
    create_service(&client, &ns, "legacy", ("http", 80)).await?;
    create_mesh(&client, &ns, json!({"mode": "Strict", "exclude": ["legacy"]})).await?;
    wait_for_condition(&client, &ns, "mesh", "MutualTLS", ("Unknown", "HostsFile")).await?;

    let policies = Api::<SidecarPolicy>::namespaced(client.clone(), &ns);
    policies.patch("mesh", &PatchParams::default(), &Patch::Merge(json!({"spec": {"mesh": null}}))).await?;
    wait_for_condition(&client, &ns, "mesh", "MutualTLS", ("False", "MeshRemoved")).await?;
    create_service(&client, &ns, "later", ("http", 80)).await?;
    wait_for_directory(&client, &ns, Some((MeshMode::Permissive, vec!["later"]))).await?;

    delete::<Pod>(&client, &ns, "web").await?;
    wait_for_directory(&client, &ns, None).await?;
    let has_no_condition = |policy: &SidecarPolicy| find_condition(policy, "MutualTLS").is_none();
    wait_for_object(&client, &ns, "mesh", "MutualTLS is removed", has_no_condition).await.map(drop)
}
