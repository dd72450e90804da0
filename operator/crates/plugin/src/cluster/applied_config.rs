//! Reads the configuration that the operator has written for a policy.

use crds::{
    config::SidecarConfig,
    names,
    policy::{ClusterSidecarPolicy, SidecarPolicy},
    settings::MeshAccess,
};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client, Result, core::DeserializeGuard};
use operator_injection::{
    index::{parse_config, stored_config},
    sidecar_report::DesiredConfig,
};

use super::listeners::ListenerSummary;

/// The reason to report when [`fetch_applied_config`] finds no configuration.
pub(crate) const POLICY_DELETED: &str = "the policy was deleted";

/// The configuration that a policy's sidecars should be running.
pub(crate) struct AppliedConfig {
    pub(crate) desired: DesiredConfig,
    /// The policy's latest generation if the operator has not applied it yet, otherwise `None`.
    pub(crate) unapplied_generation: Option<i64>,
    /// Policies that were merged into this sidecar's configuration and have since been deleted.
    pub(crate) deleted_policies: Vec<String>,
    /// Names of the listeners that forward to backends. `None` if this release cannot parse the configuration.
    pub(crate) forwarding_listeners: Option<Vec<String>>,
    /// The mode and rules of the mesh, if the configuration has one.
    pub(crate) mesh: Option<MeshAccess>,
    /// The HTTP, TCP and UDP listeners, and the key-value store.
    pub(crate) listeners: Vec<ListenerSummary>,
}

/// Reads a policy's applied configuration. Returns `None` if the policy or its ConfigMap does not exist.
pub(crate) async fn fetch_applied_config(
    client: &Client,
    namespace: &str,
    policy: &str,
) -> Result<Option<AppliedConfig>> {
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), namespace);
    let generation = fetch_policy_generation(client, namespace, names::first_policy_name(policy)).await?;
    let config_map = config_maps.get_opt(&names::policy_object_name(policy)).await?;
    let (Some(generation), Some(config_map)) = (generation, config_map) else { return Ok(None) };
    let text = stored_config(&config_map);
    let config = text.and_then(parse_config);
    let forwarding_listeners = config.as_ref().map(forwarding_listener_names);
    let mesh = config.as_ref().and_then(|config| Some(config.mesh.as_ref()?.access.clone()));
    let listeners = config.as_ref().map(ListenerSummary::list).unwrap_or_default();
    let applied_generation = config.and_then(|config| config.policy).map(|policy| policy.generation);
    let mut deleted_policies = Vec::new();
    for addition in names::policy_names_after_first(policy) {
        if fetch_policy_generation(client, namespace, addition).await?.is_none() {
            deleted_policies.push(addition.to_owned());
        }
    }
    Ok(Some(AppliedConfig {
        desired: DesiredConfig::new(generation, text.unwrap_or_default()),
        unapplied_generation: applied_generation
            .is_some_and(|applied_generation| applied_generation != generation)
            .then_some(generation),
        deleted_policies,
        forwarding_listeners,
        mesh,
        listeners,
    }))
}

fn forwarding_listener_names(config: &SidecarConfig) -> Vec<String> {
    let forwarding =
        config.listeners().filter(|listener| listener.backends.iter().any(|set| !set.is_empty()));
    forwarding.map(|listener| listener.name.to_owned()).collect()
}

/// Returns a policy's generation, or `None` if it does not exist.
async fn fetch_policy_generation(client: &Client, namespace: &str, policy: &str) -> Result<Option<i64>> {
    Ok(match names::strip_cluster_prefix(policy) {
        Some(name) => {
            let policies = Api::<DeserializeGuard<ClusterSidecarPolicy>>::all(client.clone());
            policies.get_metadata_opt(name).await?.and_then(|policy| policy.metadata.generation)
        }
        None => {
            let policies = Api::<DeserializeGuard<SidecarPolicy>>::namespaced(client.clone(), namespace);
            policies.get_metadata_opt(policy).await?.and_then(|policy| policy.metadata.generation)
        }
    })
}
