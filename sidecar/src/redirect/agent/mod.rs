//! The node agent, which installs the rules of pods that may not have `NET_ADMIN`.
//!
//! The agent finds init containers that run `sidecar redirect --wait` among the node's processes. It therefore
//! needs no socket and no watch, and serves a recreated sandbox like a new one. A process only tells the agent
//! which pod to fetch: its cgroup must prove that it belongs to that pod, and the rules come from the pod's
//! spec, which cannot change.

mod process;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    fs::File,
    io,
    os::fd::AsFd,
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use crds::{format_error_chain, names::REDIRECT_CONTAINER};
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use sidecar_core::kubernetes::{Cluster, ClusterError};
use tokio::{task, time};

use self::process::{NamespaceId, WaitingProcess};
use super::{RedirectArgs, RedirectError};

const SCAN_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum delay between two looks at one process. The delay grows with the process's age, which keeps scans
/// cheap and limits the API requests that a process can cause.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(10);
const API_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_PODS: usize = 16;
/// Any pod can declare rules, so their number must not be able to exhaust the agent's memory.
const MAX_ARGUMENTS: usize = 4096;
/// A pod's status can lag behind its process, so failures are logged as warnings only after this time.
const WARNING_DELAY: Duration = Duration::from_secs(5);

/// An error starting the agent or serving one pod.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AgentError {
    #[error("failed to inspect the node's processes ({0}): run the agent privileged and with hostPID")]
    Processes(io::Error),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("failed to get the pod: {0}")]
    Api(String),
    #[error("the pod runs on another node")]
    OtherNode,
    #[error("the process is not in a container of the pod that it names")]
    ForeignProcess,
    #[error("the pod uses the node's network, which the agent never changes")]
    HostNetwork,
    #[error("the pod has no init container {REDIRECT_CONTAINER} with valid arguments for the agent")]
    NoRules,
    #[error("failed to enter the pod's network namespace ({0}): run the agent privileged")]
    EnterNamespace(io::Error),
    #[error(transparent)]
    Redirect(#[from] RedirectError),
}

/// When a process was first seen, and when to look at it again.
struct CheckSchedule {
    first_seen: Instant,
    next_check: Instant,
}

struct NodeAgent {
    node: String,
    client: kube::Client,
    /// The network namespaces of the agent, which uses the node's, and of the node's first process.
    host_namespaces: Vec<NamespaceId>,
}

/// Serves the pods of `node`. Returns only if the agent cannot work at all.
pub(crate) async fn serve(node: String) -> Result<(), AgentError> {
    let host_namespaces = process::host_namespaces().map_err(AgentError::Processes)?;
    let agent = NodeAgent { node, client: Cluster::default().client().await?, host_namespaces };
    tracing::info!(node = agent.node, "node agent started");
    let mut schedules = HashMap::new();
    loop {
        let pids = process::list_pids().map_err(AgentError::Processes)?;
        let due = select_due(&mut schedules, &pids, Instant::now());
        let waiting = due.into_iter().filter_map(|(pid, age)| Some((WaitingProcess::inspect(pid)?, age)));
        // A container gets one attempt per scan, however many processes it starts.
        let mut containers = HashSet::new();
        stream::iter(waiting.filter(|(process, _)| containers.insert(process.cgroups.clone())))
            .for_each_concurrent(MAX_CONCURRENT_PODS, |(process, age)| agent.serve_process(process, age))
            .await;
        time::sleep(SCAN_INTERVAL).await;
    }
}

/// Returns the processes to look at now, each with its age, and forgets those that have exited.
fn select_due(
    schedules: &mut HashMap<u32, CheckSchedule>,
    pids: &[u32],
    now: Instant,
) -> Vec<(u32, Duration)> {
    let mut previous = std::mem::take(schedules);
    let mut due = Vec::new();
    for &pid in pids {
        let mut schedule =
            previous.remove(&pid).unwrap_or(CheckSchedule { first_seen: now, next_check: now });
        if schedule.next_check <= now {
            let age = now - schedule.first_seen;
            schedule.next_check = now + (age / 4).min(MAX_RECHECK_DELAY);
            due.push((pid, age));
        }
        schedules.insert(pid, schedule);
    }
    due
}

impl NodeAgent {
    async fn serve_process(&self, process: WaitingProcess, age: Duration) {
        let pod = format!("{}/{}", process.pod_namespace, process.pod_name);
        match self.install_rules(process).await {
            Ok(()) => tracing::info!(pod, "installed redirect rules"),
            Err(error) if age < WARNING_DELAY => {
                tracing::debug!(pod, %error, "cannot install redirect rules yet")
            }
            Err(error) => tracing::warn!(pod, %error, "failed to install redirect rules"),
        }
    }

    async fn install_rules(&self, process: WaitingProcess) -> Result<(), AgentError> {
        (!self.host_namespaces.contains(&process.network_id)).ok_or(AgentError::HostNetwork)?;
        let api = Api::<Pod>::namespaced(self.client.clone(), &process.pod_namespace);
        let pod = time::timeout(API_TIMEOUT, api.get(&process.pod_name))
            .await
            .map_err(|_| AgentError::Api("the API server did not respond in time".to_owned()))?
            .map_err(|error| AgentError::Api(format_error_chain(&error)))?;
        let rules = rules_for_process(&pod, &self.node, &process.cgroups)?;
        let name = format!("{}/{}", process.pod_namespace, process.pod_name);
        task::spawn_blocking(move || install_in_namespace(&name, &process.network, &rules))
            .await
            .map_err(|error| AgentError::EnterNamespace(error.into()))?
    }
}

/// Returns the rules in the pod's spec, if a process with these `cgroups` belongs to the pod.
fn rules_for_process(pod: &Pod, node: &str, cgroups: &str) -> Result<RedirectArgs, AgentError> {
    let spec = pod.spec.as_ref().filter(|spec| spec.node_name.as_deref() == Some(node));
    let spec = spec.ok_or(AgentError::OtherNode)?;
    (spec.host_network != Some(true)).ok_or(AgentError::HostNetwork)?;
    cgroup_markers(pod).any(|marker| cgroups.contains(&marker)).ok_or(AgentError::ForeignProcess)?;
    let container =
        spec.init_containers.iter().flatten().find(|container| container.name == REDIRECT_CONTAINER);
    let args =
        container.and_then(|container| container.args.as_ref()).filter(|args| args.len() <= MAX_ARGUMENTS);
    let rules = args.and_then(|args| RedirectArgs::try_parse_from(args).ok());
    rules.filter(|rules| rules.wait).ok_or(AgentError::NoRules)
}

/// Returns the strings that identify the pod in a cgroup path: its UID as the cgroupfs and systemd drivers write
/// it, and the init container's ID, for kubelets that create no cgroup per pod.
fn cgroup_markers(pod: &Pod) -> impl Iterator<Item = String> {
    let uids = pod.metadata.uid.iter().flat_map(|uid| [uid.clone(), uid.replace('-', "_")]);
    let statuses = pod.status.iter().flat_map(|status| status.init_container_statuses.iter().flatten());
    let ids = statuses
        .filter(|status| status.name == REDIRECT_CONTAINER)
        .filter_map(|status| Some(status.container_id.as_ref()?.split_once("://")?.1.to_owned()));
    uids.chain(ids).filter(|marker| !marker.is_empty())
}

/// Installs the rules from a thread that ends afterwards, so that no other work runs in the pod's namespace.
fn install_in_namespace(pod: &str, network: &File, rules: &RedirectArgs) -> Result<(), AgentError> {
    let install = || {
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|errno| AgentError::EnterNamespace(errno.into()))?;
        for feature in rules.install()? {
            tracing::warn!(pod, "{}", feature.problem());
        }
        Ok(())
    };
    thread::scope(|scope| scope.spawn(install).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
