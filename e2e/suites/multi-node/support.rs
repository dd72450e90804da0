//! Places pods on nodes, and disrupts nodes.

use std::time::Duration;

use anyhow::Result;
use e2e::{LoadGenerator, Namespace, Operator, with_operator_values};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, backends, pod, service, with_injection_enabled},
};

/// Time allowed for Kubernetes to notice a change of a node, and for traffic to follow.
pub(crate) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);

/// Chart values that keep the operator on the nodes that the scenarios disrupt.
const OPERATOR_VALUES: &[&str] = &[
    "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchFields[0].key=metadata.name",
    "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchFields[0].operator=NotIn",
    "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchFields[0].values[0]=node1",
];

/// Arguments for backends that always have requests in flight and shut down gracefully.
pub(crate) const BACKEND_ARGS: &[&str] = &["--delay", "20ms", "--drain", "5s"];

/// Runs a scenario with exclusive use of the cluster.
pub(crate) async fn with_nodes(
    test: &str,
    scenario: impl AsyncFnOnce(&Namespace) -> Result<()>,
) -> Result<()> {
    with_operator_values(OPERATOR_VALUES, test, scenario).await
}

/// Deploys the Service `web` with extra `spec` fields, and a Deployment `web-NODE` on each of the given nodes.
pub(crate) async fn deploy_web(ns: &Namespace, mut spec: Value, replicas: &[(&str, u32)]) -> Result<()> {
    let mut web = service("web");
    spec["ports"] = web["spec"]["ports"].take();
    spec["selector"] = json!({"service": "web"});
    web["spec"] = spec;
    let mut objects = vec![web];
    for (node, replicas) in replicas {
        let mut deployment = backends(&format!("web-{node}"), *replicas, BACKEND_ARGS).swap_remove(0);
        let template = &mut deployment["spec"]["template"];
        template["metadata"]["labels"]["service"] = json!("web");
        template["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
        objects.push(deployment);
    }
    ns.apply(&objects).await?;
    for (node, _) in replicas {
        ns.wait_for_rollout(&format!("web-{node}")).await?;
    }
    Ok(())
}

/// Makes a Deployment spread its pods evenly over the nodes that accept pods.
pub(crate) fn spread_over_nodes(deployment: &mut Value) {
    deployment["spec"]["template"]["spec"]["topologySpreadConstraints"] = json!([{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "nodeTaintsPolicy": "Honor", "labelSelector": deployment["spec"]["selector"],
    }]);
}

/// Starts a load generator on `node` that calls the listener on `port`.
///
/// Its timeout allows for several attempts, but is shorter than the 50 s that Kubernetes takes to notice a lost
/// node. Requests therefore only succeed if the sidecar notices it first.
pub(crate) async fn start_client<'a>(
    ns: &'a Namespace,
    name: &str,
    node: &str,
    port: u16,
    extra_args: &[&str],
) -> Result<LoadGenerator<'a>> {
    let url = format!("http://127.0.0.1:{port}/");
    let report_port = LOAD_REPORT_PORT.to_string();
    let arguments =
        [&LoadGenerator::container_args(&url, &report_port)[..], &["--timeout", "30s"], extra_args].concat();
    let mut client = with_injection_enabled(pod(name, &arguments));
    client["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    ns.apply(&[client]).await?;
    LoadGenerator::attach(ns, name).await
}

pub(crate) fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

/// Runs `body` while all packets to and from `node` are dropped, then waits for the cluster to recover.
pub(crate) async fn while_disconnected(
    ns: &Namespace,
    node: &str,
    body: impl AsyncFnOnce() -> Result<()>,
) -> Result<()> {
    ns.cluster.run_cluster_script(&["disconnect", node]).await?;
    let result = body().await;
    ns.cluster.run_cluster_script(&["reconnect", node]).await?;
    wait_for_node(ns, node, true).await?;
    Operator::new(&ns.cluster).wait_for_rollout().await?;
    result
}

/// Waits until Kubernetes has removed the taints of an unreachable node, or has added them.
pub(crate) async fn wait_for_node(ns: &Namespace, node: &str, reachable: bool) -> Result<()> {
    let nodes = Api::<Node>::all(ns.cluster.client.clone());
    let state = if reachable { "reachable" } else { "unreachable" };
    eventually(CONVERGENCE_TIMEOUT, &format!("{node} is {state}"), async || {
        let taints = nodes.get(node).await?.spec.and_then(|spec| spec.taints).unwrap_or_default();
        Ok((taints.is_empty() == reachable).then_some(()))
    })
    .await
}
