//! Starts the controller replicas under test, and provides helpers that create and wait for objects.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use anyhow::Context;
use crds::policy::SidecarPolicy;
use k8s_openapi::{NamespaceResourceScope, api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Condition};
use kube::{
    Api, Client, Resource,
    api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams},
    discovery,
};
use operator::{
    controller::{self, OperatorInstallation, PlanContext, Reconciler, lease::LeaderElector},
    identity,
    watches::index_watches,
};
use operator_injection::{
    index::{Index, ObjectKey},
    inject::InjectSettings,
};
use serde::de::DeserializeOwned;
use testkit::{apiserver::ApiServer, eventually};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) const NAMESPACE: &str = "sidecar-system";
pub(crate) const OPERATOR_SERVICE_ACCOUNT: &str = "system:serviceaccount:sidecar-system:sidecar-operator";

/// Long enough for a busy machine. Tests assert specific timing guarantees separately.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The release manifest that users apply. The tests take the operator's RBAC rules from it.
pub(crate) const RELEASE_MANIFEST: &str = include_str!("../../../deploy/sidecar-operator.yaml");

pub(crate) fn injection_settings() -> InjectSettings {
    InjectSettings::new("sidecar:test", NAMESPACE)
}

/// Returns the shared API server, with two controller replicas running, and an admin client.
pub(crate) async fn cluster_with_controller() -> anyhow::Result<(&'static ApiServer, Client)> {
    static STARTED: OnceLock<Result<(), String>> = OnceLock::new();
    let server = ApiServer::shared().await;
    let started = tokio::task::spawn_blocking(move || {
        STARTED.get_or_init(|| start_replicas(server).map_err(|error| format!("{error:#}")))
    });
    started.await?.clone().map_err(anyhow::Error::msg)?;
    Ok((server, server.client().await?))
}

/// Starts the replicas on a dedicated runtime, because a test's runtime is dropped when the test ends.
fn start_replicas(server: &'static ApiServer) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let rbac_kinds = ["ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"];
        install_from_release(&server.client().await?, &rbac_kinds).await?;
        grant_evictions(&server.client().await?).await?;
        install_gateway_api(server)?;
        let client = server.client_as(Some(OPERATOR_SERVICE_ACCOUNT)).await?;
        for name in ["one", "two"] {
            start_replica(client.clone(), name);
        }
        anyhow::Ok(())
    })?;
    thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(())
}

fn start_replica(client: Client, name: &str) {
    let index = Arc::new(Index::default());
    for watch in index_watches(&client, &index) {
        tokio::spawn(watch);
    }
    let (leader_tx, leader_rx) = watch::channel(false);
    let candidate = LeaderElector {
        namespace: NAMESPACE.to_owned(),
        lease_name: "sidecar-operator".to_owned(),
        identity: name.to_owned(),
        owner: None,
    };
    let shutdown = CancellationToken::new();
    tokio::spawn(candidate.run(client.clone(), leader_tx, shutdown.clone()));
    let identity = identity::IdentitySettings::new(NAMESPACE, "sidecar-operator-identity", "cluster.local");
    let name = "sidecar-operator";
    let evicts = Some(OperatorInstallation {
        deployment: ObjectKey::new(NAMESPACE, name),
        webhook_configuration_name: name.to_owned(),
    });
    let context = PlanContext {
        settings: injection_settings(),
        has_endpoint_slices: true,
        identity,
        operator_install: evicts,
    };
    let reconciler = Arc::new(Reconciler::new(client, index, context, name.to_owned()));
    tokio::spawn(controller::run(reconciler, leader_rx, shutdown));
}

/// Installs the Gateway API CRDs. Call this before the replicas start, because they only check for them once
/// a minute.
fn install_gateway_api(server: &ApiServer) -> anyhow::Result<()> {
    let crds = testkit::tool_path_from_script("e2e/suites/conformance/crds", &[])?;
    let applied = server.kubectl().args(["apply", "--server-side", "-k"]).arg(crds).output()?;
    anyhow::ensure!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));
    // The API server takes a moment to serve a new kind.
    let established = ["wait", "--for=condition=Established", "--timeout=60s", "crd", "--all"];
    let waited = server.kubectl().args(established).output()?;
    anyhow::ensure!(waited.status.success(), "{}", String::from_utf8_lossy(&waited.stderr));
    Ok(())
}

/// Grants eviction permissions as the chart does with `eviction.enabled`, and creates an empty webhook
/// configuration.
async fn grant_evictions(client: &Client) -> anyhow::Result<()> {
    let group = "rbac.authorization.k8s.io";
    let name = "evictions";
    let metadata = serde_json::json!({"name": name});
    let rule = serde_json::json!({"apiGroups": [""], "resources": ["pods/eviction"], "verbs": ["create"]});
    let role = serde_json::json!({
        "apiVersion": format!("{group}/v1"), "kind": "ClusterRole", "metadata": metadata, "rules": [rule],
    });
    let binding = serde_json::json!({
        "apiVersion": format!("{group}/v1"), "kind": "ClusterRoleBinding", "metadata": metadata,
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": name},
        "subjects": [{"apiGroup": group, "kind": "User", "name": OPERATOR_SERVICE_ACCOUNT}],
    });
    let configuration = serde_json::json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration", "metadata": {"name": "sidecar-operator"},
    });
    apply(client, serde_json::from_value(configuration)?).await?;
    apply(client, serde_json::from_value(role)?).await?;
    apply(client, serde_json::from_value(binding)?).await
}

/// Applies the operator's namespace and the objects of the given kinds from the release manifest.
pub(crate) async fn install_from_release(client: &Client, kinds: &[&str]) -> anyhow::Result<()> {
    let namespace =
        serde_json::json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    apply(client, serde_json::from_value(namespace)?).await?;
    for document in serde_yaml::Deserializer::from_str(RELEASE_MANIFEST) {
        let Ok(object) = <DynamicObject as serde::Deserialize>::deserialize(document) else { continue };
        if object.types.as_ref().is_some_and(|types| kinds.contains(&types.kind.as_str())) {
            apply(client, object).await?;
        }
    }
    Ok(())
}

pub(crate) async fn apply(client: &Client, object: DynamicObject) -> anyhow::Result<()> {
    let types = object.types.clone().context("the object has no kind")?;
    let kind = kube::core::GroupVersionKind::try_from(&types)?;
    let (resource, capabilities) = discovery::pinned_kind(client, &kind).await?;
    let api: Api<DynamicObject> = match (&object.metadata.namespace, capabilities.scope) {
        (namespace, discovery::Scope::Namespaced) => {
            Api::namespaced_with(client.clone(), namespace.as_deref().unwrap_or(NAMESPACE), &resource)
        }
        _ => Api::all_with(client.clone(), &resource),
    };
    let name = object.metadata.name.clone().context("the object has no name")?;
    api.patch(&name, &PatchParams::apply("helm").force(), &Patch::Apply(&object)).await?;
    Ok(())
}

/// Returns a policy with one listener. `backends` is a YAML list.
pub(crate) fn policy(name: &str, backends: &str) -> anyhow::Result<SidecarPolicy> {
    let text = format!(
        "{{apiVersion: sidecar.io/v1alpha1, kind: SidecarPolicy, metadata: {{name: {name}}}, \
         spec: {{podSelector: {{matchLabels: {{policy: {name}}}}}, \
         http: [{{name: web, port: 8000, sites: [{{name: main, backends: {backends}}}]}}]}}}}"
    );
    Ok(serde_yaml::from_str(&text)?)
}

/// Creates an opted-in pod that `policy` selects, with additional annotations.
pub(crate) async fn create_pod(
    client: &Client,
    namespace: &str,
    name: &str,
    policy: &str,
    annotations: &[(&str, &str)],
) -> anyhow::Result<()> {
    let mut all_annotations: BTreeMap<&str, &str> = annotations.iter().copied().collect();
    all_annotations.insert("sidecar.io/inject", "true");
    let pod: Pod = serde_json::from_value(serde_json::json!({
        "metadata": {"name": name, "labels": {"policy": policy}, "annotations": all_annotations},
        "spec": {"containers": [{"name": "app", "image": "app"}]},
    }))?;
    create(client, namespace, &pod).await
}

/// Returns a meshed pod with the label `app=NAME`, as `policy` would have injected it.
pub(crate) fn transparent_pod(name: &str, policy: &str) -> serde_json::Value {
    let annotations = serde_json::json!({
        "sidecar.io/inject": "true", "sidecar.io/injected-policy": policy, "sidecar.io/mesh": r#"{"capture":"Transparent"}"#,
    });
    let sidecar = serde_json::json!({"name": "sidecar", "image": "sidecar", "env": [{"name": "SIDECAR_MESH", "value": "Transparent"}]});
    serde_json::json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name, "sidecar.io/kv-group": policy}, "annotations": annotations},
        "spec": {"initContainers": [sidecar], "containers": [{"name": "app", "image": "app"}]},
    })
}

pub(crate) async fn create<K>(client: &Client, namespace: &str, object: &K) -> anyhow::Result<()>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    K: Clone + Debug + DeserializeOwned + serde::Serialize,
{
    Api::<K>::namespaced(client.clone(), namespace).create(&PostParams::default(), object).await?;
    Ok(())
}

pub(crate) async fn delete<K>(client: &Client, namespace: &str, name: &str) -> anyhow::Result<()>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    Api::<K>::namespaced(client.clone(), namespace)
        .delete(name, &DeleteParams::default().grace_period(0))
        .await?;
    Ok(())
}

/// Creates a Service with a single port, given as name and number.
pub(crate) async fn create_service(
    client: &Client,
    namespace: &str,
    name: &str,
    port: (&str, u16),
) -> anyhow::Result<()> {
    let service = serde_json::from_value(serde_json::json!({
        "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"name": port.0, "port": port.1, "targetPort": 8080}]},
    }))?;
    create::<k8s_openapi::api::core::v1::Service>(client, namespace, &service).await
}

/// Waits until the object exists and satisfies `condition`, then returns it.
pub(crate) async fn wait_for_object<K>(
    client: &Client,
    namespace: &str,
    name: &str,
    description: &str,
    condition: impl Fn(&K) -> bool,
) -> anyhow::Result<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    let api = Api::<K>::namespaced(client.clone(), namespace);
    let mut last = None;
    let result = eventually(WAIT_TIMEOUT, description, async || {
        last = api.get_opt(name).await?;
        Ok(last.clone().filter(|object| condition(object)))
    })
    .await;
    result.with_context(|| format!("last seen: {last:?}"))
}

/// Waits until the object has been deleted.
pub(crate) async fn wait_for_deletion<K>(client: &Client, namespace: &str, name: &str) -> anyhow::Result<()>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    let api = Api::<K>::namespaced(client.clone(), namespace);
    let description = format!("{namespace}/{name} is deleted");
    eventually(WAIT_TIMEOUT, &description, async || Ok(api.get_opt(name).await?.is_none().then_some(())))
        .await
}

/// Waits until a policy condition has the expected status and reason for the current generation.
pub(crate) async fn wait_for_condition(
    client: &Client,
    namespace: &str,
    name: &str,
    type_: &str,
    expected: (&str, &str),
) -> anyhow::Result<Condition> {
    let description = format!("{type_} of {namespace}/{name} is {expected:?}");
    let policy = wait_for_object::<SidecarPolicy>(client, namespace, name, &description, |policy| {
        find_condition(policy, type_).is_some_and(|condition| {
            condition.observed_generation == policy.metadata.generation
                && (condition.status.as_str(), condition.reason.as_str()) == expected
        })
    })
    .await?;
    find_condition(&policy, type_).cloned().context("the condition disappeared")
}

pub(crate) fn find_condition<'a>(policy: &'a SidecarPolicy, type_: &str) -> Option<&'a Condition> {
    policy.status.as_ref()?.conditions.iter().find(|condition| condition.type_ == type_)
}
