//! Install, upgrade and uninstall scenarios. They run last because they remove the operator.

mod getting_started;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use e2e::{Cluster, LoadGenerator, Operator, with_exclusive_cluster};
use testkit::{
    eventually,
    manifests::{backends, listener, pod, policy, service_backend, with_injection_enabled},
};

/// Resource types that only record history, or that other components regenerate.
const IGNORED_RESOURCES: &[&str] =
    &["events", "events.events.k8s.io", "componentstatuses", "pods.metrics.k8s.io", "nodes.metrics.k8s.io"];
/// Objects that exist in every namespace.
const DEFAULT_NAMESPACE_OBJECTS: &[&str] =
    &["ServiceAccount sidecar-system/default", "ConfigMap sidecar-system/kube-root-ca.crt"];

/// Lists every cluster object whose name, namespace or labels refer to this project.
async fn list_project_objects(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let kinds =
        cluster.kubectl(&["api-resources", "--verbs=list", "-o", "name"], "").await?.require_success()?;
    let kinds: Vec<&str> = kinds.stdout.lines().filter(|kind| !IGNORED_RESOURCES.contains(kind)).collect();
    let columns = r#"jsonpath={range .items[*]}{.kind}{" "}{.metadata.namespace}{"/"}{.metadata.name}{" "}{.metadata.labels}{"\n"}{end}"#;
    let objects = cluster
        .kubectl(&["get", &kinds.join(","), "--all-namespaces", "-o", columns], "")
        .await?
        .require_success()?;
    let ours = objects.stdout.lines().filter(|line| line.contains("sidecar")).filter_map(|line| {
        let mut words = line.split(' ');
        Some(format!("{} {}", words.next()?, words.next()?))
    });
    Ok(ours.filter(|object| !DEFAULT_NAMESPACE_OBJECTS.contains(&object.as_str())).collect())
}

#[tokio::test]
async fn uninstall_leaves_only_crds_and_identity_ca() -> Result<()> {
    with_exclusive_cluster("uninstall", async |ns| {
        let operator = Operator::new(&ns.cluster);
        operator.uninstall().await?;
        operator.install(&[]).await?;
        let release = ["--namespace", Operator::NAMESPACE];
        ns.cluster
            .helm(&[&["test", Operator::NAME, "--timeout", "2m"], &release[..]].concat())
            .await?
            .require_success()?;

        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        ns.wait_for_rollout("web").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        operator.install(&["replicas=1", "log.level=debug"]).await?;
        operator.install(&[]).await?;
        load.ensure_no_failures().await?;

        ns.kubectl(&["delete", "pods,deployments,services,sidecarpolicies", "--all", "--timeout=60s"], "")
            .await?
            .require_success()?;
        eventually(Duration::from_secs(60), "the operator deletes the policy's objects", async || {
            let leftovers = ns
                .kubectl(
                    &[
                        "get",
                        "configmaps,services,roles,rolebindings",
                        "-l",
                        "sidecar.io/policy",
                        "-o",
                        "name",
                    ],
                    "",
                )
                .await?;
            let leftovers = leftovers.require_success()?.stdout;
            ensure!(leftovers.is_empty(), "leftover objects: {leftovers}");
            Ok(Some(()))
        })
        .await?;
        operator.uninstall().await?;
        let allowed = BTreeSet::from([
            "CustomResourceDefinition /clustersidecarpolicies.sidecar.io".to_owned(),
            "CustomResourceDefinition /sidecarpolicies.sidecar.io".to_owned(),
            "APIService /v1alpha1.sidecar.io".to_owned(),
            format!("Namespace /{}", Operator::NAMESPACE),
            // Sidecars that are still running need this CA to authenticate each other.
            format!("Secret {}/{}-identity", Operator::NAMESPACE, Operator::NAME),
        ]);
        eventually(
            Duration::from_secs(60),
            "only the CRDs, the identity CA and the namespace created by Helm remain",
            async || {
                let leftovers = list_project_objects(&ns.cluster).await?;
                ensure!(leftovers == allowed, "leftover objects: {leftovers:?}");
                Ok(Some(()))
            },
        )
        .await?;
        // With injection removed, opted-in pods are no longer rejected.
        ns.apply(&[with_injection_enabled(pod("free", &["sleep"]))]).await?;
        ns.wait_for_pod_ready("free").await.map(drop)
    })
    .await
}
