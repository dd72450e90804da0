//! The faults and their schedule. The cluster recovers from each fault before the next one starts.

use std::{fmt, iter, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::{
    names::{SIDECAR_CONTAINER, annotations},
    policy::{SidecarPolicy, conditions},
};
use e2e::{Namespace, Operator};
use fastrand::Rng;
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, Patch, PatchParams},
};
use serde_json::json;
use testkit::{eventually, sidecar_restarts};

use crate::{
    all_parts::S3_CURL,
    deployment::{MAX_ORIGIN_REQUESTS, NODES, POLICY_NAME, pinned_policy, policy},
    nodes::{CONVERGENCE_TIMEOUT, wait_for_node, while_disconnected},
};

const API_SERVER_OUTAGE: Duration = Duration::from_secs(30);
/// Valkey restarts after 3 s. Every call must succeed again after this time.
const DATABASE_RECOVERY_TIME: Duration = Duration::from_secs(10);
const THROTTLING_BURSTS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum FaultKind {
    RollServer,
    KillServer,
    KillApplication,
    KillDatabase,
    KillSidecar,
    KillOperator,
    EditPolicy,
    ReleasePolicy,
    ThrottleOrigin,
    StopApiServer,
    DisconnectNode,
}

impl FaultKind {
    pub(crate) const ALL: [Self; 11] = [
        Self::RollServer,
        Self::KillServer,
        Self::KillApplication,
        Self::KillDatabase,
        Self::KillSidecar,
        Self::KillOperator,
        Self::EditPolicy,
        Self::ReleasePolicy,
        Self::ThrottleOrigin,
        Self::StopApiServer,
        Self::DisconnectNode,
    ];

    fn possible_nodes(self) -> &'static [&'static str] {
        match self {
            Self::RollServer | Self::KillServer => &NODES,
            // The cluster's scripts can kill containers only on node1, and cannot disconnect it.
            Self::KillApplication | Self::KillSidecar => &NODES[..1],
            Self::DisconnectNode => &NODES[1..],
            // One server keeps the policy that is edited in place.
            Self::ReleasePolicy => &NODES[..2],
            Self::KillDatabase
            | Self::KillOperator
            | Self::EditPolicy
            | Self::ThrottleOrigin
            | Self::StopApiServer => &[],
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) node: Option<&'static str>,
}

impl Fault {
    /// Returns endless rounds, each of which has every kind once, in random order.
    pub(crate) fn schedule(seed: u64) -> impl Iterator<Item = Self> {
        let mut rng = Rng::with_seed(seed);
        iter::repeat_with(move || {
            let mut kinds = FaultKind::ALL;
            rng.shuffle(&mut kinds);
            kinds.map(|kind| Self { kind, node: rng.choice(kind.possible_nodes()).copied() })
        })
        .flatten()
    }

    /// Injects the fault, and waits until the cluster has recovered.
    pub(crate) async fn inject(self, ns: &Namespace) -> Result<()> {
        let node = self.node.unwrap_or_default();
        let server = format!("web-{node}");
        let operator = Operator::new(&ns.cluster);
        let no_grace_period = DeleteParams::default().grace_period(0);
        match self.kind {
            FaultKind::RollServer => {
                ns.api::<Deployment>().restart(&server).await?;
            }
            FaultKind::KillServer => {
                ns.api::<Pod>().delete(&server_pod(ns, &server).await?.name_any(), &no_grace_period).await?;
            }
            FaultKind::KillApplication => kill_container(ns, &server, "app").await?,
            FaultKind::KillDatabase => {
                ns.exec("db", &["killall", "-KILL", "valkey-server"]).await?;
                tokio::time::sleep(DATABASE_RECOVERY_TIME).await;
            }
            FaultKind::KillSidecar => kill_container(ns, &server, SIDECAR_CONTAINER).await?,
            FaultKind::KillOperator => {
                let pods = Api::<Pod>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
                for pod in operator.pods().await? {
                    pods.delete(&pod.name_any(), &no_grace_period).await?;
                }
                operator.wait_for_recovery().await?;
            }
            FaultKind::EditPolicy => edit_policy(ns).await?,
            FaultKind::ReleasePolicy => release_policy(ns, &server).await?,
            FaultKind::ThrottleOrigin => throttle_origin(ns).await?,
            FaultKind::StopApiServer => {
                ns.cluster.run_cluster_script(&["stop-apiserver"]).await?;
                tokio::time::sleep(API_SERVER_OUTAGE).await;
                ns.cluster.run_cluster_script(&["start-apiserver"]).await?;
                operator.wait_for_recovery().await?;
            }
            FaultKind::DisconnectNode => {
                while_disconnected(ns, node, async || wait_for_node(ns, node, false).await).await?;
            }
        }
        for node in NODES {
            let pod = server_pod(ns, &format!("web-{node}")).await?;
            let may_restart = FaultKind::KillSidecar.possible_nodes().contains(&node);
            ensure!(may_restart || sidecar_restarts(&pod) == 0, "the sidecar of {} crashed", pod.name_any());
        }
        Ok(())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.kind)?;
        self.node.map_or(Ok(()), |node| write!(formatter, "({node})"))
    }
}

async fn server_pod(ns: &Namespace, deployment: &str) -> Result<Pod> {
    ns.wait_for_rollout(deployment).await?.pop().with_context(|| format!("{deployment} has no pod"))
}

async fn kill_container(ns: &Namespace, deployment: &str, container: &str) -> Result<()> {
    ns.kill_container(&server_pod(ns, deployment).await?.name_any(), container).await
}

async fn edit_policy(ns: &Namespace) -> Result<()> {
    // Generations start at 1 and revisions at 0, so this is the next revision.
    let generation = ns.api::<SidecarPolicy>().get(POLICY_NAME).await?.metadata.generation;
    ns.apply(&[policy(ns, generation.context("the policy has no generation")?)]).await?;
    eventually(CONVERGENCE_TIMEOUT, "every sidecar runs the edited policy", async || {
        ns.wait_for_condition(POLICY_NAME, conditions::PROGRAMMED, "True").await.map(|_| Some(()))
    })
    .await
}

/// Pins a new version of the policy in a server. As in a Helm upgrade, the Deployment changes first, and the
/// previous version is deleted while its pod still runs.
async fn release_policy(ns: &Namespace, server: &str) -> Result<()> {
    let deployments = ns.api::<Deployment>();
    let deployment = deployments.get(server).await?;
    let revision = deployment.metadata.generation.context("the Deployment has no generation")?;
    let previous =
        deployment.spec.and_then(|spec| spec.template.metadata?.annotations?.remove(annotations::POLICY));
    let name = format!("{server}-v{revision}");
    let pin = json!({"spec": {"template": {"metadata": {"annotations": {annotations::POLICY: name}}}}});
    deployments.patch(server, &PatchParams::default(), &Patch::Merge(pin)).await?;
    ns.apply(&[pinned_policy(ns, &name, revision)]).await?;
    if let Some(previous) = previous {
        ns.api::<SidecarPolicy>().delete(&previous, &DeleteParams::default()).await?;
    }
    let pod = server_pod(ns, server).await?;
    let applied = pod.annotations().get(annotations::INJECTED_POLICY);
    // The pod stays in the mesh that selects it.
    let expected = format!("{name}+{POLICY_NAME}");
    ensure!(
        applied == Some(&expected),
        "{} has the policy {applied:?} instead of {expected}",
        pod.name_any()
    );
    Ok(())
}

/// Takes all of MinIO's request slots with slow uploads. Reads that start between two bursts are throttled halfway.
async fn throttle_origin(ns: &Namespace) -> Result<()> {
    let burst = format!(
        "{S3_CURL} --parallel --parallel-immediate --parallel-max {MAX_ORIGIN_REQUESTS} --max-time 4 \
         --limit-rate 1k --upload-file /tmp/numbers 'http://127.0.0.1:9000/data/slot-[1-{MAX_ORIGIN_REQUESTS}]'
         sleep 2"
    );
    for _ in 0..THROTTLING_BURSTS {
        ns.exec("minio", &["sh", "-c", &burst]).await?;
    }
    Ok(())
}
