//! Applications that keep their URLs: the names of a Service lead to the sidecar, or its addresses do.

use anyhow::{Context, Result, ensure};
use crds::{names::annotations, policy::conditions};
use e2e::{
    Load, Namespace,
    manifests::{BACKEND_PORT, REPORT_PORT, backends, opted_in, pod, policy},
    with_namespace,
};
use kube::ResourceExt;
use serde_json::{Value, json};

/// Backends that are in the middle of some request at any time, and end like a killed process.
const CRASHING: &[&str] = &["--delay", "20ms", "--drain", "0s"];

/// Without backends: traffic goes to the Service whose names it has.
pub(super) fn capturing(service: &str) -> Value {
    listening(&[json!({"name": service, "service": {"name": service, "port": 80}})])
}

/// A policy that gives open connections time when a listener takes the place of another one.
fn listening(listeners: &[Value]) -> Value {
    let mut policy = policy("names", listeners);
    policy["spec"]["injection"]["drainTimeout"] = json!("2m");
    policy
}

/// A pod that asks this URL all the time.
fn client(name: &str, url: &str) -> Value {
    let report_port = REPORT_PORT.to_string();
    opted_in(pod(name, &Load::arguments(url, &report_port)))
}

async fn crash(ns: &Namespace, backend: &str) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}/pods/{backend}:{BACKEND_PORT}/proxy/crash", ns.name);
    ns.kubectl(&["create", "--raw", &path, "-f", "/dev/null"], "").await?.refused().map(drop)
}

#[tokio::test]
async fn an_annotation_is_all_that_changes_in_an_application_and_a_backend_killed_fails_no_get() -> Result<()>
{
    with_namespace("names", async |ns| {
        ns.apply(&backends("web", 3, CRASHING)).await?;
        ns.apply_policy(&capturing("web")).await?;
        let web = ns.rolled_out("web").await?;
        let full = format!("http://web.{}.svc.cluster.local/", ns.name);
        ns.apply(&[client("short", "http://web/"), client("full", &full)]).await?;
        let (short, full) = (Load::of(ns, "short").await?, Load::of(ns, "full").await?);
        for load in [&short, &full] {
            let shares = load.more(300).await?;
            ensure!(shares.len() == 3, "three backends respond {}: {shares:?}", load.pod);
        }
        crash(ns, &web[0].name_any()).await?;
        short.more(200).await?;
        full.more(200).await?;

        // Running pods keep the name, and their sidecars pass it on.
        ns.apply_policy(&listening(&[])).await?;
        short.more(200).await?;
        ns.rolled_out("web").await?;
        ns.apply_policy(&capturing("web")).await?;
        short.more(200).await?;
        full.unharmed().await?;
        short.unharmed().await.map(drop)
    })
    .await
}

/// Connects by all aliases of a Service, each time with another resolver: glibc's from C and Python, and Go's.
fn connect_by(aliases: &str, pod: &str) -> String {
    format!(
        r#"aliases=({aliases})
list=$(IFS=,; echo "${{aliases[*]}}")
e2e/cluster/control inside {pod} curl -sSfo /dev/null -w '%{{remote_ip}}:%{{remote_port}}\n' "http://{{$list}}/"
e2e/cluster/control inside {pod} python3 -c '
import socket, sys
for name in sys.argv[1:]:
    print(*socket.create_connection((name, 80)).getpeername(), sep=":")' "${{aliases[@]}}"
e2e/cluster/tools/build run -exec '../control inside {pod}' ./dial "${{aliases[@]/%/:80}}""#
    )
}

#[tokio::test]
async fn clients_of_every_resolver_find_the_sidecar_by_each_alias_in_a_restricted_namespace() -> Result<()> {
    with_namespace("aliases", async |ns| {
        let enforced = [("pod-security.kubernetes.io/enforce", "restricted")];
        ns.with_another(&enforced, async |restricted| {
            restricted.apply(&backends("web", 1, &[])).await?;
            restricted.apply_policy(&capturing("web")).await?;
            restricted.rolled_out("web").await?;
            restricted.apply(&[opted_in(pod("client", &["sleep"]))]).await?;
            let client = restricted.ready("client").await?;
            let address = client.status.and_then(|status| status.pod_ip).context("the pod has no address")?;
            let name = &restricted.name;
            let aliases = format!("web web.{name} web.{name}.svc web.{name}.svc.cluster.local");
            let reached = restricted.cluster.shell(&connect_by(&aliases, &address)).await?.accepted()?.stdout;
            ensure!(reached == "127.80.0.1:80\n".repeat(12), "{reached}");
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test]
async fn an_application_on_the_port_of_a_name_starts_and_calls_it_directly() -> Result<()> {
    with_namespace("same-port", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&capturing("web")).await?;
        ns.rolled_out("web").await?;
        let mut client = client("client", "http://web/");
        client["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80}]);
        ns.apply(&[client]).await?;
        let load = Load::of(ns, "client").await?;
        load.more(50).await?;
        let noted = ns.ready("client").await?.annotations().get(annotations::NOT_CAPTURED).cloned();
        let noted = noted.context("the pod does not say what it calls directly")?;
        ensure!(noted.contains("uses port 80 too"), "{noted}");
        let (_, message) = ns.condition("names", conditions::CONFLICTED, "True").await?;
        ensure!(message.contains("In pod client, web:80 is called directly"), "{message}");
        load.unharmed().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn headless_service_serves_named_target_port() -> Result<()> {
    with_namespace("headless", async |ns| {
        let mut manifests = backends("web", 2, &[]);
        manifests[1]["spec"]["clusterIP"] = json!("None");
        ns.apply(&manifests).await?;
        ns.apply_policy(&capturing("web")).await?;
        ns.rolled_out("web").await?;
        ns.apply(&[client("client", &format!("http://web:{BACKEND_PORT}/"))]).await?;
        let captured = ns.ready("client").await?.annotations().get(annotations::CAPTURED).cloned();
        let captured = captured.context("the pod captures no name")?;
        ensure!(captured.starts_with(&format!("127.80.0.1:{BACKEND_PORT}=")), "{captured}");
        let load = Load::of(ns, "client").await?;
        let shares = load.more(100).await?;
        ensure!(shares.len() == 2, "two backends respond: {shares:?}");
        load.unharmed().await.map(drop)
    })
    .await
}

/// A Service at the port that its clients listen on themselves.
fn on_port_of_clients() -> Vec<Value> {
    let mut web = backends("web", 3, CRASHING);
    web[1]["spec"]["ports"][0]["port"] = json!(REPORT_PORT);
    web
}

pub(super) fn redirecting() -> Value {
    let mut policy = listening(&[json!({"name": "web", "service": {"name": "web", "port": REPORT_PORT}})]);
    policy["spec"]["capture"] = json!("Redirect");
    policy
}

/// It listens on all addresses at the port that it calls.
fn listening_client() -> Value {
    let mut client = client("client", &format!("http://web:{REPORT_PORT}/"));
    client["spec"]["containers"][0]["ports"] = json!([{"containerPort": REPORT_PORT}]);
    client
}

#[tokio::test]
async fn an_application_on_the_port_of_a_service_is_balanced_where_connections_are_redirected() -> Result<()>
{
    with_namespace("redirected", async |ns| {
        ns.apply(&on_port_of_clients()).await?;
        ns.apply_policy(&redirecting()).await?;
        let web = ns.rolled_out("web").await?;
        ns.apply(&[listening_client()]).await?;
        let load = Load::of(ns, "client").await?;
        let shares = load.more(300).await?;
        ensure!(shares.len() == 3, "three backends respond: {shares:?}");
        let pod = ns.ready("client").await?;
        let noted =
            pod.annotations().get(annotations::REDIRECTED).context("the pod has no redirected Service")?;
        ensure!(noted.contains(&format!("{}/web", ns.name)), "{noted}");
        crash(ns, &web[0].name_any()).await?;
        load.more(200).await?;

        // Running pods have their rules for as long as they live, and their sidecars pass on what they lead there.
        ns.apply_policy(&listening(&[])).await?;
        load.more(200).await?;
        load.unharmed().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn a_namespace_that_refuses_to_redirect_has_pods_that_start_and_call_directly() -> Result<()> {
    with_namespace("unredirected", async |ns| {
        let enforced = [("pod-security.kubernetes.io/enforce", "baseline")];
        ns.with_another(&enforced, async |baseline| {
            baseline.apply(&on_port_of_clients()).await?;
            baseline.apply_policy(&redirecting()).await?;
            baseline.rolled_out("web").await?;
            let warnings = baseline.apply(&[listening_client()]).await?;
            ensure!(warnings.contains("capture: Redirect has no effect"), "{warnings}");
            let load = Load::of(baseline, "client").await?;
            load.more(50).await?;
            load.unharmed().await.map(drop)
        })
        .await
    })
    .await
}
