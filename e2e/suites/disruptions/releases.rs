//! Releases of a policy together with its Deployment, under load.

use std::{env, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::{names::annotations, policy::SidecarPolicy};
use e2e::{
    LoadGenerator, Namespace, container_status, has_condition,
    releases::{APPLICATION, Releases, Tool},
    with_exclusive_cluster,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::{
    eventually, injected_sidecar,
    manifests::{self, LOAD_REPORT_PORT},
};

const TIMEOUT: Duration = Duration::from_secs(180);
const POD_SELECTOR: &str = "app=web";
const STORE: &str = "http://127.0.0.1:7070";

/// Replaces every pod about two dozen times. Set RELEASE_COUNT to shorten it.
mod long {
    use super::*;

    #[tokio::test]
    async fn helm_and_kustomize_lose_no_call_and_no_key() -> Result<()> {
        let count = env::var("RELEASE_COUNT").map_or(Ok(20), |count| count.parse())?;
        ensure!(count >= 2, "RELEASE_COUNT must be at least 2");
        with_exclusive_cluster("releases", async |helm| {
            helm.with_extra_namespace(&[], async |kustomize| {
                let with_helm = Box::pin(run_releases(helm, Tool::Helm, count));
                let with_kustomize = Box::pin(run_releases(kustomize, Tool::Kustomize, count));
                let with_helm = async { with_helm.await.context("with Helm") };
                let with_kustomize = async { with_kustomize.await.context("with Kustomize") };
                tokio::try_join!(with_helm, with_kustomize).map(drop)
            })
            .await
        })
        .await
    }
}

/// Makes `count` good releases with a bad one halfway, then rolls the last one back, and undoes that.
async fn run_releases(ns: &Namespace, tool: Tool, count: u32) -> Result<()> {
    let mut releases = Releases::prepare(ns, tool).await?;
    ns.wait_for_rollout("backend").await?;
    let mut application = Application { ns, keys: Vec::new() };
    let mut policy = releases.release(spec_for_release(&releases, 1)?).await?;
    application.verify(&policy, 1).await.context("after the installation")?;
    let load = start_load(ns).await?;
    for number in 2..=count {
        if number == count / 2 + 1 {
            let bad = releases.release(bad_spec(&releases)?).await?;
            check_stopped_rollout(ns, &load, &policy, &bad).await.context("during the bad release")?;
            ensure!(releases.roll_back().await? == policy, "the rollback pins another policy");
            application.verify(&policy, number - 1).await.context("after the bad release")?;
        }
        policy = releases.release(spec_for_release(&releases, number)?).await?;
        application.verify(&policy, number).await.with_context(|| format!("after release {number}"))?;
        let report = load.report().await?;
        ensure!(report.failed == 0, "calls failed up to release {number}: {report:?}");
    }
    let previous = releases.roll_back().await?;
    application.verify(&previous, count - 1).await.context("after the rollback")?;
    ns.kubectl(&["rollout", "undo", "deployment", APPLICATION], "").await?.require_success()?;
    application.verify(&policy, count).await.context("after `rollout undo`")?;
    load.ensure_no_failures().await.map(drop)
}

/// Changes what only a new pod can get, so that a pod with another version's sidecar is recognizable.
fn spec_for_release(releases: &Releases<'_>, number: u32) -> Result<Value> {
    let mut spec = releases.example_spec()?;
    spec["injection"] = json!({"resources": {"requests": {"cpu": cpu_request(number)}}});
    Ok(spec)
}

fn cpu_request(release: u32) -> String {
    format!("{}m", 10 + release)
}

/// Gives each listener a first route, after which all other paths get a 404.
fn bad_spec(releases: &Releases<'_>) -> Result<Value> {
    let mut spec = spec_for_release(releases, 0)?;
    for listener in spec["http"].as_array_mut().context("the example has no listeners")? {
        listener["routes"] = json!([{"name": "reports", "matches": [{"path": {"value": "/reports"}}]}]);
    }
    Ok(spec)
}

/// Starts a client without a sidecar, whose calls pass through the inbound listeners of the application's pods.
async fn start_load(ns: &Namespace) -> Result<LoadGenerator<'_>> {
    // The Service gets its endpoints shortly after the pods are ready.
    let call = ["exec", "deploy/backend", "--", "/bin/workload", "get", "http://web/"];
    eventually(TIMEOUT, "the Service answers", async || {
        Ok(Some(ns.kubectl(&call, "").await?.require_success()?))
    })
    .await?;
    let report_port = LOAD_REPORT_PORT.to_string();
    ns.apply(&[manifests::pod("client", &LoadGenerator::container_args("http://web/", &report_port))])
        .await?;
    LoadGenerator::attach(ns, "client").await
}

/// Checks that the bad policy reaches one pod, which stays unready, and that an old pod can still be replaced.
async fn check_stopped_rollout(
    ns: &Namespace,
    load: &LoadGenerator<'_>,
    good: &str,
    bad: &str,
) -> Result<()> {
    eventually(TIMEOUT, "the application runs in a pod with the bad policy", async || {
        let is_running = |pod: &Pod| {
            container_status(pod, "app")
                .is_some_and(|app| app.state.as_ref().is_some_and(|now| now.running.is_some()))
        };
        Ok(pods_with_policy(ns, bad).await?.iter().any(is_running).then_some(()))
    })
    .await?;
    let old = pods_with_policy(ns, good).await?.pop().context("no pod has the previous policy")?;
    ns.kubectl(&["delete", "pod", &old.name_any(), "--wait=false"], "").await?.require_success()?;
    eventually(TIMEOUT, "the old pod is replaced by one with the previous policy", async || {
        let pods = pods_with_policy(ns, good).await?;
        Ok((pods.len() == 2 && pods.iter().all(|pod| has_condition(pod, "Ready"))).then_some(()))
    })
    .await?;
    load.ensure_no_failures().await?;
    let readiness: Vec<bool> =
        pods_with_policy(ns, bad).await?.iter().map(|pod| has_condition(pod, "Ready")).collect();
    ensure!(readiness == [false], "one unready pod should have the bad policy: {readiness:?}");
    Ok(())
}

/// Returns the pods that got `policy` and are not terminating.
async fn pods_with_policy(ns: &Namespace, policy: &str) -> Result<Vec<Pod>> {
    let mut pods = ns.pods(POD_SELECTOR).await?;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none() && has_policy(pod, policy));
    Ok(pods)
}

fn has_policy(pod: &Pod, policy: &str) -> bool {
    pod.annotations().get(annotations::INJECTED_POLICY).is_some_and(|name| name == policy)
}

/// The example's Deployment, and the keys that were written to its store.
struct Application<'a> {
    ns: &'a Namespace,
    keys: Vec<String>,
}

impl Application<'_> {
    /// Waits for the rollout, and checks that each pod has the release's sidecar, reaches the backend and has all
    /// keys. Then writes another key.
    async fn verify(&mut self, policy: &str, release: u32) -> Result<()> {
        let ns = self.ns;
        let pods = ns.wait_for_rollout(APPLICATION).await?;
        let calls =
            format!("/bin/workload get http://backend/ && /bin/workload get '{STORE}/keys?prefix=key-'");
        for pod in &pods {
            let name = pod.name_any();
            ensure!(has_policy(pod, policy), "{name} lacks policy {policy}: {:?}", pod.annotations());
            let cpu = &json!(injected_sidecar(pod)?.resources)["requests"]["cpu"];
            ensure!(*cpu == cpu_request(release), "{name} has the sidecar of another release: {cpu}");
            let responses = ns.exec(&name, &["/bin/sh", "-c", &calls]).await?;
            let lost: Vec<_> =
                self.keys.iter().filter(|key| !responses.contains(&format!("\"{key}\""))).collect();
            ensure!(lost.is_empty(), "{name} lacks the keys {lost:?}: {responses}");
        }
        let key = format!("key-{}", self.keys.len());
        let put = format!(
            "/bin/workload load --url '{STORE}/map?k={key}' --method PUT --body value --requests 1 --concurrency 1"
        );
        ns.exec(&pods.first().context("there are no pods")?.name_any(), &["/bin/sh", "-c", &put]).await?;
        self.keys.push(key);
        eventually(TIMEOUT, &format!("policy {policy} counts its pods, and none as outdated"), async || {
            let counts = ns.api::<SidecarPolicy>().get(policy).await?.status.unwrap_or_default().pods;
            ensure!(counts.matched >= 2 && counts.outdated == 0 && counts.missed == 0, "{counts:?}");
            Ok(Some(()))
        })
        .await
    }
}
