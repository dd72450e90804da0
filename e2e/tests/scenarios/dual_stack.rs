//! Clusters with IPv4 and IPv6: captured names, backends and peers by IPv6, and pods that a Service lists once for each family.

use anyhow::{Context, Result, ensure};
use crds::names::{self, ADMIN_PORT, annotations, labels};
use e2e::{
    Load, Namespace,
    manifests::{REPORT_PORT, annotated, backends, opted_in, pod},
    with_namespace,
};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::{
    key_value::{group, is_whole, store},
    names::{capturing, redirecting},
};

const BOTH: &[&str] = &["IPv4", "IPv6"];
const NEEDS_BOTH: &str =
    "this scenario needs IPv4 and IPv6, which the cluster from source has on machines that have both";

/// In Python, which looks a name up for the family of the socket.
const CONNECT_BY_IPV6: &str =
    "import socket; s = socket.socket(socket.AF_INET6); s.connect(('web', 80)); print(s.getpeername()[0])";

/// Three pods that listen on both families, and a Service that has these.
async fn apply_web(ns: &Namespace, port: u16, families: &[&str]) -> Result<Service> {
    let mut web = backends("web", 3, &["--address", "::"]);
    let spec = &mut web[1]["spec"];
    spec["ipFamilyPolicy"] = json!(if families == BOTH { "RequireDualStack" } else { "SingleStack" });
    spec["ipFamilies"] = json!(families);
    spec["ports"][0]["port"] = json!(port);
    ns.apply(&web).await.context(NEEDS_BOTH)?;
    ns.rolled_out("web").await?;
    Ok(ns.api::<Service>().get("web").await?)
}

fn ipv6_of(service: &Service) -> Result<&str> {
    let addresses = service.spec.as_ref().and_then(|spec| spec.cluster_ips.as_deref()).unwrap_or_default();
    let found = addresses.iter().find(|address| address.contains(':'));
    found.map(String::as_str).context("the Service has no IPv6 address")
}

fn client(url: &str) -> Value {
    opted_in(pod("client", &Load::arguments(url, &REPORT_PORT.to_string())))
}

/// Runs a program of this machine in the pod `client`.
async fn run(ns: &Namespace, command: &[&str]) -> Result<String> {
    let pod = ns.ready("client").await?;
    let address = pod.status.and_then(|status| status.pod_ip).context("a ready pod has an address")?;
    ns.cluster.control(&[&["inside", &address], command].concat()).await
}

/// The address that curl reaches by a URL.
async fn reached(ns: &Namespace, arguments: &[&str]) -> Result<String> {
    run(ns, &[&["curl", "-sSfo", "/dev/null", "-w", "%{remote_ip}"], arguments].concat()).await
}

/// Sums up a metric of a pod's sidecar.
async fn metric(ns: &Namespace, pod: &str, series: &str) -> Result<f64> {
    let (_, page) = ns.http_get(pod, ADMIN_PORT, "/metrics").await?;
    Ok(e2e::metric_sum(&page, series))
}

/// All of three backends respond to about a third of the requests, and none counts twice.
async fn is_balanced(ns: &Namespace, load: &Load<'_>) -> Result<()> {
    let shares = load.more(600).await?;
    let all: u64 = shares.values().sum();
    let is_even = shares.values().all(|share| (all / 4..=all * 5 / 12).contains(share));
    ensure!(shares.len() == 3 && is_even, "three backends have about a third each: {shares:?}");
    let weight = metric(ns, "client", "sidecar_http_backend_weight{listener=\"web\"").await?;
    ensure!(weight == 3.0, "three backends have the weight {weight}");
    load.unharmed().await.map(drop)
}

#[tokio::test]
async fn a_name_with_both_families_is_balanced_and_clients_with_only_ipv6_reach_the_service() -> Result<()> {
    with_namespace("both", async |ns| {
        let web = apply_web(ns, 80, BOTH).await?;
        ns.apply_policy(&capturing("web")).await?;
        let warnings = ns.apply(&[client("http://web/")]).await?;
        ensure!(
            warnings.contains("web has IPv6 too: clients that only ask for that call it directly"),
            "{warnings}"
        );
        let load = Load::of(ns, "client").await?;
        is_balanced(ns, &load).await?;
        let found = run(ns, &["python3", "-c", CONNECT_BY_IPV6]).await?;
        ensure!(found == ipv6_of(&web)?, "with only IPv6, {found} is reached");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn backends_that_only_have_ipv6_are_balanced() -> Result<()> {
    with_namespace("six", async |ns| {
        apply_web(ns, 80, &["IPv6"]).await?;
        ns.apply_policy(&capturing("web")).await?;
        ns.apply(&[client("http://web/")]).await?;
        is_balanced(ns, &Load::of(ns, "client").await?).await
    })
    .await
}

#[tokio::test]
async fn connections_of_both_families_are_redirected_to_the_sidecar() -> Result<()> {
    with_namespace("both-redirected", async |ns| {
        let web = apply_web(ns, REPORT_PORT, BOTH).await?;
        ns.apply_policy(&redirecting()).await?;
        ns.apply(&[opted_in(pod("client", &["sleep"]))]).await?;
        let url = format!("http://web:{REPORT_PORT}/");
        for (family, served) in [("-4", 1.0), ("-6", 2.0)] {
            let found = reached(ns, &[family, &url]).await?;
            ensure!((found == ipv6_of(&web)?) == (family == "-6"), "curl {family} reaches {found}");
            let requests = metric(ns, "client", "sidecar_http_requests_total{listener=\"web\"").await?;
            ensure!(requests == served, "the sidecar has served {requests} requests after curl {family}");
        }
        Ok(())
    })
    .await
}

/// The Service by which the stores of a policy find each other, as the operator makes it in a cluster where Services have these families.
fn peers(ns: &Namespace, policy: &str, families: &[&str]) -> Value {
    let owned = json!({
        labels::MANAGED_BY: labels::MANAGER, labels::POLICY: policy, labels::POLICY_NAMESPACE: ns.name,
    });
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": names::kv_service(policy), "labels": owned},
        "spec": {
            "clusterIP": "None", "ipFamilies": families, "ports": [{"name": "kv", "port": names::KV_PEERS_PORT}],
            "ipFamilyPolicy": if families == BOTH { "RequireDualStack" } else { "SingleStack" },
        },
    })
}

#[tokio::test]
async fn stores_find_each_other_once_whatever_families_their_service_has() -> Result<()> {
    with_namespace("both-stores", async |ns| {
        for (name, families) in [("both", BOTH), ("six", &["IPv6"])] {
            ns.apply(&[peers(ns, name, families)]).await.context(NEEDS_BOTH)?;
            ns.apply_policy(&store(name)).await?;
            ns.apply(&[annotated(group(name, 3), annotations::POLICY, name)]).await?;
            let pods = ns.rolled_out(name).await?;
            is_whole(ns, &pods).await?;
            for pod in &pods {
                let known = metric(ns, &pod.name_any(), "sidecar_kv_peers").await?;
                ensure!(known == 2.0, "{} of {name} has {known} peers", pod.name_any());
            }
        }
        Ok(())
    })
    .await
}
