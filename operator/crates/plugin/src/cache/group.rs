//! Finds the members of a cache group, including those that are down and may still have data on a volume.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use crds::{
    config::{BackendSource, HttpListener},
    names::{self, annotations::INJECTED_POLICY, labels::MAIN_POLICY_NAME},
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Pod},
};
use kube::{Api, ResourceExt, api::ListParams};
use operator_diagnosis::{listing::list_all, sidecars::PodState};
use operator_injection::{
    index::UNFINISHED_PODS_SELECTOR,
    index::{parse_config, stored_config},
    inject::kv_group::cache_service_name,
};

use crate::cluster::connection::Connection;

pub(super) struct Group {
    name: String,
    pub(super) listener: String,
    pub(super) members: Vec<Member>,
}

pub(super) struct Member {
    pub(super) pod: String,
    pub(super) capacity_bytes: u64,
    /// The reason why the member's sidecar is not running.
    pub(super) down_reason: Option<String>,
}

impl Group {
    pub(super) async fn find(connection: &Connection, name: &str, listener: Option<&str>) -> Result<Self> {
        let Connection { client, namespace } = connection;
        let is_valid = names::is_valid_object_name(names::strip_cluster_prefix(name).unwrap_or(name));
        ensure!(
            is_valid,
            "{name:?} is not a group's name: use the members' Helm release, cache.name or policy"
        );
        let selector = format!("{MAIN_POLICY_NAME}={}", names::policy_label(name));
        let params = ListParams::default().labels(&selector).fields(UNFINISHED_PODS_SELECTOR);
        let pods = list_all(&Api::<Pod>::namespaced(client.clone(), namespace), &params).await;
        let pods = pods.context("failed to list the members")?;

        let mut listeners = BTreeSet::new();
        let mut capacities = BTreeMap::new();
        for policy in pods.iter().filter_map(policy_of).collect::<BTreeSet<_>>() {
            for http in fetch_listeners(connection, policy).await? {
                if http.cache_group().is_some()
                    && listener.is_none_or(|name| name == http.name)
                    && let Some(disk) = http.cache.and_then(|cache| cache.settings.disk_tier())
                {
                    capacities.insert(policy, disk.capacity.bytes());
                    listeners.insert(http.name);
                }
            }
        }
        ensure!(listeners.len() <= 1, "the listeners {listeners:?} have a group; choose one with --listener");
        let listener = listeners.pop_first().with_context(|| {
            let listener = listener.map(|name| format!(" with listener {name}")).unwrap_or_default();
            format!(
                "no pod in namespace {namespace} is a member of cache group {name}{listener}; name the members' \
                 Helm release, cache.name or policy"
            )
        })?;

        let mut members = BTreeMap::new();
        let mut stateful_sets = BTreeSet::new();
        for pod in &pods {
            let Some(&capacity_bytes) = policy_of(pod).and_then(|policy| capacities.get(policy)) else {
                continue;
            };
            let state = PodState::new(pod);
            let down_reason =
                state.is_sidecar_waiting.then(|| format!("its sidecar is not running ({})", state.status));
            members.insert(pod.name_any(), Member { pod: pod.name_any(), capacity_bytes, down_reason });
            let owners = pod.owner_references().iter().filter(|owner| owner.api_version == "apps/v1");
            stateful_sets.extend(owners.filter(|owner| owner.kind == "StatefulSet").map(|owner| &owner.name));
        }
        for set in stateful_sets {
            for pod in fetch_replica_names(connection, set).await? {
                let down_reason = Some(format!("StatefulSet {set} lacks this member"));
                members.entry(pod.clone()).or_insert(Member { pod, capacity_bytes: 0, down_reason });
            }
        }
        Ok(Self { name: name.to_owned(), listener, members: members.into_values().collect() })
    }

    /// Fails unless `pod` is a member or a reader.
    pub(super) async fn ensure_used_by(&self, connection: &Connection, pod: &Pod) -> Result<()> {
        let name = pod.name_any();
        let listeners = fetch_listeners(connection, policy_of(pod).unwrap_or_default()).await?;
        let group =
            listeners.iter().find(|http| http.name == self.listener).and_then(HttpListener::cache_group);
        let expected = cache_service_name(&self.name);
        let is_reader = group.iter().flat_map(|group| &group.members).any(
            |members| matches!(&members.source, BackendSource::Service(service) if service.name == expected),
        );
        ensure!(
            is_reader || self.members.iter().any(|member| member.pod == name),
            "pod {name} does not read from cache group {}; choose a pod whose policy names these members",
            self.name
        );
        Ok(())
    }
}

fn policy_of(pod: &Pod) -> Option<&str> {
    pod.annotations().get(INJECTED_POLICY).map(String::as_str)
}

/// Reads the ConfigMap instead of the policy, because it outlives a deleted policy and includes combined ones.
async fn fetch_listeners(connection: &Connection, policy: &str) -> Result<Vec<HttpListener>> {
    let name = names::policy_object_name(policy);
    let config_maps = Api::<ConfigMap>::namespaced(connection.client.clone(), &connection.namespace);
    let config_map =
        config_maps.get(&name).await.with_context(|| format!("failed to get ConfigMap {name}"))?;
    let config = stored_config(&config_map).and_then(parse_config);
    Ok(config.with_context(|| format!("cannot parse ConfigMap {name}; upgrade this plugin"))?.http)
}

async fn fetch_replica_names(connection: &Connection, set: &str) -> Result<Vec<String>> {
    let sets = Api::<StatefulSet>::namespaced(connection.client.clone(), &connection.namespace);
    let found = sets.get_opt(set).await.with_context(|| format!("failed to get StatefulSet {set}"))?;
    let spec = found.and_then(|set| set.spec).unwrap_or_default();
    let first = spec.ordinals.and_then(|ordinals| ordinals.start).unwrap_or(0);
    Ok((first..first.saturating_add(spec.replicas.unwrap_or(0)))
        .map(|number| format!("{set}-{number}"))
        .collect())
}
