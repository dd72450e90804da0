//! The actions that build, break and repair the shop.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use crds::diagnosis::Outcome;
use e2e::{Namespace, Operator, mesh::url_host, pod_ip};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::Value;
use testkit::manifests::BACKEND_PORT;

use super::{
    client::read_calls,
    shop::{CLIENT, with_own_account},
    waiting::poll_until,
};

const SERVED_TIMEOUT: Duration = Duration::from_secs(60);
/// The client is served once this many calls in a row have succeeded.
const SERVED_CALLS: usize = 6;

pub(super) enum Step {
    /// Applies an object without waiting. `{namespace}` in it stands for the shop's namespace.
    Apply(Value),
    /// Applies a policy, and waits until it is Ready.
    ApplyPolicy(Value),
    /// Applies Deployments with an account each, and waits for their rollouts.
    Deploy(Vec<Value>),
    /// Replaces a Deployment's pods with a rolling update.
    Restart(&'static str),
    LabelNamespace(&'static str),
    /// Runs a shell command in a container of a Deployment's last pod.
    Exec {
        deployment: &'static str,
        container: &'static str,
        command: String,
    },
    /// Makes the client call the IP of a Deployment's pod.
    CallPod(&'static str),
    /// Drops all packets between the client's first and last pod.
    Partition,
    Heal,
    /// Changes the whole cluster, so a row with this step runs alone.
    InstallNodeAgent,
    WaitUntilServed,
}

impl Step {
    pub(super) fn exec(deployment: &'static str, command: &str) -> Self {
        Self::Exec { deployment, container: "app", command: command.to_owned() }
    }

    /// Replaces the script of a Deployment's last pod.
    pub(super) fn script(deployment: &'static str, script: &str) -> Self {
        Self::exec(deployment, &replace_script_command(script))
    }

    async fn run(&self, ns: &Namespace) -> Result<()> {
        match self {
            Self::Apply(object) => {
                let object = serde_json::from_str(&object.to_string().replace("{namespace}", &ns.name))?;
                ns.apply(&[object]).await.map(drop)
            }
            Self::ApplyPolicy(policy) => ns.apply_policy(policy).await.map(drop),
            Self::Deploy(deployments) => deploy(ns, deployments).await,
            Self::Restart(name) => {
                kubectl(ns, &["rollout", "restart", "deployment", name]).await?;
                ns.wait_for_rollout(name).await.map(drop)
            }
            Self::LabelNamespace(label) => kubectl(ns, &["label", "namespace", &ns.name, label]).await,
            Self::Exec { deployment, container, command } => exec(ns, deployment, container, command).await,
            Self::CallPod(name) => {
                let host = url_host(pod_ip(&last_pod(ns, name).await?)?);
                let script = format!("call -g http://{host}:{BACKEND_PORT}/cgi-bin/items");
                exec(ns, CLIENT, "app", &replace_script_command(&script)).await
            }
            Self::Partition => {
                let first = pod_ip(current_pods(ns, CLIENT).await?.first().context("no client runs")?)?;
                let last = pod_ip(&last_pod(ns, CLIENT).await?)?;
                ns.cluster
                    .run_cluster_script(&["part", &last.to_string(), &first.to_string()])
                    .await
                    .map(drop)
            }
            Self::Heal => {
                let last = pod_ip(&last_pod(ns, CLIENT).await?)?;
                ns.cluster.run_cluster_script(&["heal", &last.to_string()]).await.map(drop)
            }
            Self::InstallNodeAgent => Operator::new(&ns.cluster).install(&["nodeAgent.enabled=true"]).await,
            Self::WaitUntilServed => wait_until_served(ns).await,
        }
    }
}

pub(super) async fn run_steps(ns: &Namespace, phase: &str, steps: &[Step]) -> Result<()> {
    for (index, step) in steps.iter().enumerate() {
        step.run(ns).await.with_context(|| format!("step {} of the {phase} failed", index + 1))?;
    }
    Ok(())
}

/// Returns a Deployment's pods that are not terminating, sorted by name.
pub(super) async fn current_pods(ns: &Namespace, deployment: &str) -> Result<Vec<Pod>> {
    let mut pods = ns.pods(&format!("app={deployment}")).await?;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
    pods.sort_by_key(|pod| pod.name_any());
    Ok(pods)
}

pub(super) async fn last_pod(ns: &Namespace, deployment: &str) -> Result<Pod> {
    current_pods(ns, deployment).await?.pop().with_context(|| format!("{deployment} has no pod"))
}

async fn deploy(ns: &Namespace, deployments: &[Value]) -> Result<()> {
    ns.apply(&deployments.iter().flat_map(with_own_account).collect::<Vec<_>>()).await?;
    for deployment in deployments {
        ns.wait_for_rollout(deployment["metadata"]["name"].as_str().context("the name is missing")?).await?;
    }
    Ok(())
}

async fn exec(ns: &Namespace, deployment: &str, container: &str, command: &str) -> Result<()> {
    let pod = last_pod(ns, deployment).await?.name_any();
    kubectl(ns, &["exec", &pod, "-c", container, "--", "sh", "-ec", command]).await
}

async fn kubectl(ns: &Namespace, arguments: &[&str]) -> Result<()> {
    ns.kubectl(arguments, "").await?.require_success().map(drop)
}

fn replace_script_command(script: &str) -> String {
    format!("cat >/tmp/script.new <<'END'\n{script}\nEND\nmv /tmp/script.new /tmp/script")
}

async fn wait_until_served(ns: &Namespace) -> Result<()> {
    let since = SystemTime::now();
    poll_until(since + SERVED_TIMEOUT, "the client's calls succeed", async || {
        let mut calls = read_calls(ns).await?;
        calls.retain(|call| call.ended_at >= since);
        let latest: Vec<_> = calls.iter().rev().take(SERVED_CALLS).map(|call| call.outcome).collect();
        ensure!(latest == [Outcome::Success; SERVED_CALLS], "the latest calls ended as {latest:?}");
        Ok(())
    })
    .await
}
