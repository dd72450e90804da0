//! Two operator versions running side by side, as in a stalled rollout. Both serve, and they take turns as
//! the leader.

#[allow(dead_code, reason = "the upgrade needs only MinIO and its clients")]
#[path = "../scenarios/all_parts/manifests.rs"]
mod all_parts;
mod storage;
mod upgrade;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use crds::policy::conditions;
use e2e::{Namespace, Operator, stream, with_exclusive_cluster};
use k8s_openapi::api::{apps::v1::Deployment, coordination::v1::Lease};
use kube::{
    Api, Client,
    api::{DeleteParams, Patch, PatchParams, PostParams},
};
use serde_json::json;
use testkit::{eventually, tool_path_from_script};

const PREVIOUS_VERSION: &str = "988ba528";
const PREVIOUS_DEPLOYMENT: &str = "sidecar-operator-previous";
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(120);

/// The operator's Deployments and its Lease.
struct OperatorReplicas {
    deployments: Api<Deployment>,
    leases: Api<Lease>,
}

impl OperatorReplicas {
    fn new(client: &Client) -> Self {
        Self {
            deployments: Api::namespaced(client.clone(), Operator::NAMESPACE),
            leases: Api::namespaced(client.clone(), Operator::NAMESPACE),
        }
    }

    /// Adds a copy of the operator's Deployment that runs the previous image behind the same Service.
    async fn add_previous(&self) -> Result<()> {
        let mut deployment = self.deployments.get(Operator::NAME).await?;
        let spec = deployment.spec.as_mut().context("the Deployment has no spec")?;
        let version = ("version".to_owned(), "previous".to_owned());
        let template = spec.template.metadata.get_or_insert_default();
        template.labels.get_or_insert_default().extend([version.clone()]);
        spec.selector.match_labels.get_or_insert_default().extend([version]);
        let pod = spec.template.spec.as_mut().context("the Deployment has no pod spec")?;
        pod.containers[0].image = Some(format!("localhost/sidecar-operator:{PREVIOUS_VERSION}"));
        deployment.metadata = serde_json::from_value(json!({"name": PREVIOUS_DEPLOYMENT}))?;
        self.deployments.create(&PostParams::default(), &deployment).await?;
        self.scale_and_wait(PREVIOUS_DEPLOYMENT, 2).await
    }

    async fn scale_and_wait(&self, name: &str, replicas: i32) -> Result<()> {
        let patch = Patch::Merge(json!({"spec": {"replicas": replicas}}));
        self.deployments.patch_scale(name, &PatchParams::default(), &patch).await?;
        eventually(ROLLOUT_TIMEOUT, &format!("{name} has {replicas} replicas"), async || {
            let status = self.deployments.get(name).await?.status.unwrap_or_default();
            let counts = [status.replicas, status.available_replicas].map(Option::unwrap_or_default);
            Ok((counts == [replicas; 2]).then_some(()))
        })
        .await
    }

    async fn wait_for_leader(&self, name: &str) -> Result<()> {
        eventually(ROLLOUT_TIMEOUT, &format!("{name} is the leader"), async || {
            let holder = self.leases.get(Operator::NAME).await?.spec.and_then(|spec| spec.holder_identity);
            let is_previous = holder.context("the lease has no holder")?.starts_with(PREVIOUS_DEPLOYMENT);
            Ok((is_previous == (name == PREVIOUS_DEPLOYMENT)).then_some(()))
        })
        .await
    }
}

/// Loads the images of the previous release, and returns the directory of their files.
async fn load_previous_versions(ns: &Namespace) -> Result<PathBuf> {
    let directory =
        tokio::task::spawn_blocking(|| tool_path_from_script("e2e/suites/versions/build", &[])).await??;
    ns.cluster.run_cluster_script(&["load-images"]).await?;
    Ok(directory)
}

#[tokio::test]
async fn either_operator_version_can_lead() -> Result<()> {
    with_exclusive_cluster("versions", async |ns| {
        load_previous_versions(ns).await?;
        let replicas = OperatorReplicas::new(&ns.cluster.client);
        replicas.add_previous().await?;
        let result = async {
            ns.apply_policy(&stream::policy_for_pending_pods()).await?;
            let change = async {
                for (stopped, leader) in
                    [(Operator::NAME, PREVIOUS_DEPLOYMENT), (PREVIOUS_DEPLOYMENT, Operator::NAME)]
                {
                    replicas.scale_and_wait(stopped, 0).await?;
                    replicas.wait_for_leader(leader).await?;
                    replicas.scale_and_wait(stopped, 2).await?;
                }
                Ok(())
            };
            stream::ensure_pods_injected_during(ns, 100, change).await?;
            ns.wait_for_condition("stream", conditions::READY, "True").await.map(drop)
        };
        let result = result.await;
        replicas.deployments.delete(PREVIOUS_DEPLOYMENT, &DeleteParams::default()).await?;
        Operator::new(&ns.cluster).install(&[]).await?;
        result
    })
    .await
}
