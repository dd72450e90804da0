//! Tests the Helm chart against a standalone API server. No pods run, so these tests only cover how the API
//! server handles the chart's objects.

mod admission;
mod guards;

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use e2e::{Cluster, CommandOutput, Operator};
use futures::TryStreamExt;
use k8s_openapi::api::{admissionregistration::v1::MutatingWebhookConfiguration, apps::v1::Deployment};
use kube::{
    Api, Resource,
    api::{ListParams, WatchEvent, WatchParams},
};
use serde::de::DeserializeOwned;
use serde_json::json;
use testkit::apiserver::ApiServer;

const NAMESPACE: &str = Operator::NAMESPACE;
const NAME: &str = Operator::NAME;
const AS_OPERATOR: &str = "--as=system:serviceaccount:sidecar-system:sidecar-operator";
const CHART_SELECTOR: &str = "--selector=app.kubernetes.io/instance=sidecar-operator";
const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/sidecar-operator");
const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");
const POLICY_SYNC_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn chart_install_upgrade_uninstall_lifecycle() -> Result<()> {
    let server = tokio::task::spawn_blocking(ApiServer::start_without_crds).await??;
    let cluster = Cluster::for_api_server(&server).await?;
    check_rendered_manifests(&cluster).await?;
    helm(&cluster, "install", &[]).await?.require_success()?;
    admission::check_other_pods_admitted_without_operator(&cluster).await?;
    admission::check_opted_in_pods_rejected_without_operator(&cluster).await?;
    check_operator_rbac(&cluster).await?;
    check_upgrade_preserves_ca_bundle(&cluster).await?;
    check_uninstall_cleanup(&cluster).await?;
    check_reinstall(&cluster).await
}

/// Runs `helm COMMAND` for the operator's release.
async fn helm(cluster: &Cluster, command: &str, options: &[&str]) -> Result<CommandOutput> {
    cluster.helm(&[&[command, NAME, CHART, "--namespace", NAMESPACE], options].concat()).await
}

async fn kubectl(cluster: &Cluster, arguments: &[&str], input: &str) -> Result<String> {
    Ok(cluster.kubectl(arguments, input).await?.require_success()?.stdout)
}

async fn check_rendered_manifests(cluster: &Cluster) -> Result<()> {
    let rendered = format!("{DEPLOY}/sidecar-operator.yaml");
    let apply = ["apply", "--server-side", "-f", &rendered];
    kubectl(cluster, &apply, "").await?;
    let crds = ["crd/sidecarpolicies.sidecar.io", "crd/clustersidecarpolicies.sidecar.io"];
    let established = ["wait", "--for=condition=Established", "--timeout=20s"];
    kubectl(cluster, &[&established[..], &crds].concat(), "").await?;
    let written = write_ca_bundle(cluster).await?;
    kubectl(cluster, &apply, "").await?;
    ensure!(ca_bundle(cluster).await? == written, "kubectl apply changed the caBundle");
    for namespace in ["storage", "analytics", "sidecar-demo"] {
        kubectl(cluster, &["create", "namespace", namespace], "").await?;
    }
    let warn = "pod-security.kubernetes.io/warn=restricted";
    kubectl(cluster, &["label", "namespace", "sidecar-demo", warn], "").await?;
    let mut examples = 0;
    for entry in fs::read_dir(format!("{DEPLOY}/examples"))? {
        let path = entry?.path();
        // The Spark example needs another operator's CRD.
        if path.extension().is_none_or(|kind| kind != "yaml") || path.ends_with("spark-application.yaml") {
            continue;
        }
        // Opt out, because the API server would otherwise call the operator's webhook, which is not running.
        let text = fs::read_to_string(&path)?;
        let text = text.replace("sidecar.io/inject: \"true\"", "sidecar.io/inject: \"false\"");
        let apply = ["apply", "--server-side", "--dry-run=server", "--warnings-as-errors", "-f", "-"];
        kubectl(cluster, &apply, &text).await.with_context(|| path.display().to_string())?;
        examples += 1;
    }
    ensure!(examples > 10, "found only {examples} examples");
    let cluster_scoped = "validatingadmissionpolicybinding,validatingadmissionpolicy,mutatingwebhookconfiguration,validatingwebhookconfiguration,clusterrolebinding,clusterrole,flowschema";
    kubectl(cluster, &["delete", cluster_scoped, CHART_SELECTOR], "").await?;
    kubectl(cluster, &[&["delete"], &crds[..]].concat(), "").await?;
    // No namespace controller runs here, so delete the objects explicitly and keep the namespace.
    let namespaced = "deployment,service,serviceaccount,role,rolebinding,poddisruptionbudget";
    kubectl(cluster, &["delete", namespaced, "-n", NAMESPACE, CHART_SELECTOR], "").await.map(drop)
}

/// Writes the caBundle as the operator does: with its ServiceAccount and a separate field manager, leaving
/// the other fields alone.
async fn write_ca_bundle(cluster: &Cluster) -> Result<String> {
    let certificate = rcgen::generate_simple_self_signed(["ca".to_owned()])?.cert.pem();
    let bundle = STANDARD.encode(certificate);
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration", "metadata": {"name": NAME},
        "webhooks": [{
            "name": "inject.sidecar.io", "admissionReviewVersions": ["v1"], "sideEffects": "None", "clientConfig": {"caBundle": bundle},
        }],
    });
    let manager = "--field-manager=sidecar-operator-certificates";
    let apply = ["apply", "--server-side", "--force-conflicts", manager, AS_OPERATOR, "-f", "-"];
    kubectl(cluster, &apply, &configuration.to_string())
        .await
        .context("the operator cannot write caBundle")?;
    Ok(bundle)
}

async fn ca_bundle(cluster: &Cluster) -> Result<String> {
    webhook_field(cluster, "clientConfig.caBundle").await
}

async fn webhook_field(cluster: &Cluster, field: &str) -> Result<String> {
    let path = format!("jsonpath={{.webhooks[0].{field}}}");
    kubectl(cluster, &["get", "mutatingwebhookconfiguration", NAME, "-o", &path], "").await
}

/// Without `escalate` and `bind`, the API server rejects a Role that grants more permissions than its creator
/// has.
async fn check_operator_rbac(cluster: &Cluster) -> Result<()> {
    let group = "rbac.authorization.k8s.io";
    let name = "sidecar-data";
    let metadata = json!({"name": name, "namespace": "default"});
    let role = json!({
        "apiVersion": format!("{group}/v1"), "kind": "Role", "metadata": metadata,
        "rules": [
            {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [name], "verbs": ["get", "list", "watch"]},
            {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["get", "list", "watch"]},
        ],
    });
    let binding = json!({
        "apiVersion": format!("{group}/v1"), "kind": "RoleBinding", "metadata": metadata,
        "roleRef": {"apiGroup": group, "kind": "Role", "name": name},
        "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": "default"}],
    });
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [role, binding]}).to_string();
    kubectl(cluster, &["apply", "--server-side", AS_OPERATOR, "-f", "-"], &objects).await?;
    let greedy =
        ["create", "role", "greedy", "--verb=get", "--resource=secrets", "-n", "default", AS_OPERATOR];
    cluster.kubectl(&greedy, "").await?.require_failure()?;
    let is_allowed = async |permission: &str| {
        let permission: Vec<&str> = permission.split(' ').collect();
        let output =
            cluster.kubectl(&[&["auth", "can-i", AS_OPERATOR], &permission[..]].concat(), "").await?;
        anyhow::Ok(output.stdout.trim() == "yes")
    };
    ensure!(
        is_allowed("get configmaps -n default").await?,
        "the operator should be allowed to read ConfigMaps"
    );
    for denied in [
        "get secrets -n default",
        "delete pods -n default",
        "create pods -n default",
        "update secrets/other -n sidecar-system",
        "patch validatingadmissionpolicies",
        "patch mutatingwebhookconfigurations/other",
    ] {
        ensure!(!is_allowed(denied).await?, "the operator should not be allowed to {denied}");
    }
    Ok(())
}

async fn check_upgrade_preserves_ca_bundle(cluster: &Cluster) -> Result<()> {
    let written = write_ca_bundle(cluster).await?;
    helm(cluster, "upgrade", &["--set", "webhook.timeoutSeconds=6"]).await?.require_success()?;
    ensure!(ca_bundle(cluster).await? == written, "helm upgrade changed the caBundle");
    ensure!(
        webhook_field(cluster, "timeoutSeconds").await? == "6",
        "helm upgrade did not apply the new value"
    );
    Ok(())
}

async fn check_uninstall_cleanup(cluster: &Cluster) -> Result<()> {
    let policy = json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "kept"}, "spec": {}});
    kubectl(cluster, &["create", "-n", "default", "-f", "-"], &policy.to_string()).await?;
    let webhooks = Api::<MutatingWebhookConfiguration>::all(cluster.client.clone());
    let deployments = Api::<Deployment>::namespaced(cluster.client.clone(), NAMESPACE);
    let since = (current_resource_version(&webhooks).await?, current_resource_version(&deployments).await?);
    uninstall(cluster, NAME, NAMESPACE).await?.require_success()?;
    let webhook = deletion_revision(&webhooks, &since.0).await?;
    let deployment = deletion_revision(&deployments, &since.1).await?;
    ensure!(webhook < deployment, "the operator was deleted before the webhook configuration that calls it");
    let admission =
        "validatingadmissionpolicies,validatingadmissionpolicybindings,mutatingwebhookconfigurations";
    let leftovers = kubectl(cluster, &["get", admission, "-o", "name"], "").await?;
    ensure!(leftovers.is_empty(), "uninstall left admission objects behind: {leftovers}");
    let list_rbac_args =
        ["get", "clusterroles,clusterrolebindings,flowschemas", CHART_SELECTOR, "-o", "name"];
    let leftovers = kubectl(cluster, &list_rbac_args, "").await?;
    ensure!(leftovers.is_empty(), "uninstall left RBAC objects or FlowSchemas behind: {leftovers}");
    ensure_policy_exists(cluster).await
}

async fn uninstall(cluster: &Cluster, release: &str, namespace: &str) -> Result<CommandOutput> {
    cluster.helm(&["uninstall", release, "--namespace", namespace]).await
}

async fn ensure_policy_exists(cluster: &Cluster) -> Result<()> {
    kubectl(cluster, &["get", "sidecarpolicy", "kept", "-n", "default"], "").await.map(drop)
}

/// Returns the current resource version, from which [`deletion_revision`] starts watching.
async fn current_resource_version<K: Resource + Clone + DeserializeOwned + std::fmt::Debug>(
    objects: &Api<K>,
) -> Result<String> {
    objects
        .list(&ListParams::default())
        .await?
        .metadata
        .resource_version
        .context("the list has no resource version")
}

/// Returns the resource version at which the chart's object was deleted. Versions increase with every write,
/// so they order deletions.
async fn deletion_revision<K>(objects: &Api<K>, since: &str) -> Result<u64>
where
    K: Resource + Clone + DeserializeOwned + std::fmt::Debug,
{
    let watch_params = WatchParams::default().fields(&format!("metadata.name={NAME}")).timeout(10);
    let mut events = Box::pin(objects.watch(&watch_params, since).await?);
    while let Some(event) = events.try_next().await? {
        if let WatchEvent::Deleted(object) = event {
            return Ok(object.meta().resource_version.as_deref().context("no version")?.parse()?);
        }
    }
    anyhow::bail!("the object was not deleted")
}

async fn check_reinstall(cluster: &Cluster) -> Result<()> {
    helm(cluster, "install", &[])
        .await?
        .require_success()
        .context("the retained CRDs blocked reinstalling the same release")?;
    uninstall(cluster, NAME, NAMESPACE).await?;
    kubectl(cluster, &["create", "namespace", "platform"], "").await?;
    let other = ["install", "other", CHART, "--namespace", "platform"];
    cluster
        .helm(&other)
        .await?
        .require_failure()
        .context("another release adopted the CRDs without --take-ownership")?;
    uninstall(cluster, "other", "platform").await?;
    cluster.helm(&[&other[..], &["--take-ownership"]].concat()).await?.require_success()?;
    ensure_policy_exists(cluster).await
}
