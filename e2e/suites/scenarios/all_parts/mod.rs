//! The HTTP balancer, the S3 cache, the TCP proxy and the key-value store in the same pods, with MinIO and
//! Valkey. Every report must match what the clients saw.

mod manifests;
mod reports;
mod s3_shorthand;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use crds::{names::ADMIN_PORT, settings::MeshMode};
use e2e::{Namespace, with_namespace};
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::{eventually, metric_values};
use tokio::sync::OnceCell;

use self::manifests::{Layout, OBJECT_LINES, S3_CURL};

/// The number of calls that a client makes to each Service.
const CALLS: usize = 6;
/// Longer than the interval at which the operator polls a mesh.
const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test]
async fn one_policy_without_mesh() -> Result<()> {
    run(Layout::OnePolicy, None).await
}

#[tokio::test]
async fn one_policy_permissive() -> Result<()> {
    run(Layout::OnePolicy, Some(MeshMode::Permissive)).await
}

#[tokio::test]
async fn one_policy_strict() -> Result<()> {
    run(Layout::OnePolicy, Some(MeshMode::Strict)).await
}

#[tokio::test]
async fn several_policies_without_mesh() -> Result<()> {
    run(Layout::PolicyPerPart, None).await
}

#[tokio::test]
async fn several_policies_permissive() -> Result<()> {
    run(Layout::PolicyPerPart, Some(MeshMode::Permissive)).await
}

#[tokio::test]
async fn several_policies_strict() -> Result<()> {
    run(Layout::PolicyPerPart, Some(MeshMode::Strict)).await
}

async fn run(layout: Layout, mode: Option<MeshMode>) -> Result<()> {
    with_namespace("all-parts", async |ns| {
        load_image(ns).await?;
        apply_without_warnings(ns, &manifests::services()).await?;
        apply_without_warnings(ns, &layout.policies(mode.map(|mode| json!({"mode": mode})))).await?;
        apply_without_warnings(ns, &manifests::pods()).await?;
        for pod in ns.pods("").await? {
            ns.wait_for_pod_ready(&pod.name_any()).await?;
        }
        wait_for_healthy_backends(ns, "client", manifests::BACKEND_COUNT).await?;
        wait_for_healthy_backends(ns, "other", manifests::BACKEND_COUNT).await?;
        share_key(ns).await?;
        let Some(mode) = mode else {
            ensure_served(ns, "client").await?;
            return reports::ensure_no_warnings(ns, None).await;
        };

        open_idle_connection(ns).await?;
        ensure_served(ns, "client").await?;
        reports::ensure_only_client_is_counted(ns).await?;

        // All pods keep checking the backends, which must not raise any alarm.
        let allow = json!([{"to": ["server"], "from": [format!("{}/client", ns.name)]}]);
        let warnings = apply(ns, &layout.policies(Some(json!({"mode": mode, "allow": allow})))).await?;
        // Only a Strict mesh enforces the rule, which shuts out the pod `other`.
        let is_revocation = |line: &String| line.contains("would deny calls that it now admits");
        let count = usize::from(mode == MeshMode::Strict);
        ensure!(warnings.len() == count && warnings.iter().all(is_revocation), "{warnings:?}");
        if mode == MeshMode::Strict {
            wait_for_healthy_backends(ns, "other", 0).await?;
        }
        reports::ensure_no_warnings(ns, Some(mode)).await?;

        match mode {
            MeshMode::Permissive => ensure_served(ns, "other").await?,
            MeshMode::Strict => ensure_rejected(ns, "other").await?,
        }
        reports::ensure_denials_are_counted(ns, mode).await?;
        reports::ensure_check_finds(ns, Some("CallsDenied"), mode == MeshMode::Permissive).await
    })
    .await
}

async fn load_image(ns: &Namespace) -> Result<()> {
    static LOADED: OnceCell<()> = OnceCell::const_new();
    let script = "e2e/cluster/control load-images \"$(e2e/demo-image/build)\"";
    let load = || async { ns.cluster.shell(script).await?.require_success().map(drop) };
    LOADED.get_or_try_init(load).await.copied()
}

/// Returns the warnings about `objects`. On a busy machine, the webhook may also say that it ran out of time.
async fn apply(ns: &Namespace, objects: &[Value]) -> Result<Vec<String>> {
    let warnings = ns.apply(objects).await?;
    Ok(warnings.lines().filter(|line| !line.contains("could not predict")).map(str::to_owned).collect())
}

async fn apply_without_warnings(ns: &Namespace, objects: &[Value]) -> Result<()> {
    let warnings = apply(ns, objects).await?;
    ensure!(warnings.is_empty(), "{warnings:?}");
    Ok(())
}

/// Waits until exactly `count` backends have a known health, and all of them are up.
async fn wait_for_healthy_backends(ns: &Namespace, pod: &str, count: usize) -> Result<()> {
    eventually(TIMEOUT, &format!("{count} backends pass the checks of pod {pod}"), async || {
        let (_, page) = ns.http_get(pod, ADMIN_PORT, "/metrics").await?;
        let health =
            ["http", "tcp", "udp"].map(|kind| metric_values(&page, &format!("sidecar_{kind}_backend_up")));
        ensure!(health.concat() == vec![1.0; count], "HTTP, TCP and UDP: {health:?}");
        Ok(Some(()))
    })
    .await
}

async fn share_key(ns: &Namespace) -> Result<()> {
    ns.exec("client", &["curl", "-fsS", "-XPUT", "-dhello", "http://127.0.0.1:7070/map?k=greeting"]).await?;
    let value =
        ns.exec("other", &["curl", "-fsS", "http://127.0.0.1:7070/value?k=greeting&timeout=50s"]).await?;
    ensure!(value == "hello", "{value}");
    Ok(())
}

/// Opens a connection that carries no request, which must not count as a call.
async fn open_idle_connection(ns: &Namespace) -> Result<()> {
    ns.exec("client", &["sh", "-ec", "sleep 1 | nc web 80"]).await.map(drop)
}

/// Calls the web server, MinIO and Valkey, and returns one line for each call.
async fn call_services(ns: &Namespace, pod: &str) -> Result<[Vec<String>; 3]> {
    let script = format!(
        r#"for call in $(seq {CALLS}); do
  echo web $(curl -s -o /tmp/body -w '%{{http_code}}' http://web/) $(cat /tmp/body)
  echo s3 $({S3_CURL} -o /tmp/body -w '%{{http_code}} %header{{cache-status}}' http://minio:9000/data/numbers) \
    $(seq {OBJECT_LINES} | cmp -s - /tmp/body && echo intact)
  echo db $(valkey-cli -h db incr {pod} 2>/dev/null || echo failed)
  # The cache stores a response in the background.
  sleep 0.5
done"#
    );
    let output = ns.exec(pod, &["sh", "-c", &script]).await?;
    let lines =
        |prefix| output.lines().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned).collect();
    let results: [Vec<String>; 3] = ["web ", "s3 ", "db "].map(lines);
    ensure!(results.iter().all(|calls| calls.len() == CALLS), "{output}");
    Ok(results)
}

async fn ensure_served(ns: &Namespace, pod: &str) -> Result<()> {
    let [web, s3, db] = call_services(ns, pod).await?;
    let responses: BTreeSet<&str> = web.iter().map(String::as_str).collect();
    ensure!(responses == ["200 web-0", "200 web-1"].into(), "{web:?}");
    ensure!(s3.iter().all(|read| read.starts_with("200 ") && read.ends_with(" intact")), "{s3:?}");
    let is_cached = |read: &String| read.contains("fwd-status=304");
    ensure!(!is_cached(&s3[0]) && s3.iter().any(is_cached), "{s3:?}");
    ensure!(db.iter().cloned().eq((1..=CALLS).map(|count| count.to_string())), "{db:?}");
    Ok(())
}

async fn ensure_rejected(ns: &Namespace, pod: &str) -> Result<()> {
    let [web, s3, db] = call_services(ns, pod).await?;
    ensure!(web.iter().chain(&s3).all(|response| response.starts_with("403")), "{web:?} {s3:?}");
    ensure!(db.iter().all(|response| response == "failed"), "{db:?}");
    Ok(())
}
