//! The objects that a suggestion depends on, from manifests or from the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use crds::{names::annotations::EXPORT_TO, policy::SidecarPolicy};
use k8s_openapi::api::core::v1::{Namespace, Pod, Service};
use kube::{Api, ResourceExt, api::ListParams};
use operator_diagnosis::{
    listing::visit_all,
    policy_source::{KubePolicySource, PolicySource},
};
use operator_injection::{
    index::NamespaceInfo,
    inject::{
        captured::allows_net_admin,
        services::{ServiceInfo, ServiceInfoSource},
    },
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::workload::Workload;
use crate::{
    addresses::{
        Addresses,
        environment::{ConfigMaps, Environment, fetch_config_maps, find_config_maps},
    },
    cluster::{connection::Connection, error::ClusterError, node_agent},
    manifests::values::{string_map, text},
};

/// Stands for the cluster IP that a Service gets when its manifest is applied.
const UNASSIGNED_CLUSTER_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

#[derive(Default)]
pub(super) struct Objects {
    /// Where the objects are, such as "in these files".
    pub(super) location: &'static str,
    pub(super) config_maps: ConfigMaps,
    pub(super) policies: Vec<SidecarPolicy>,
    pub(super) has_node_agent: bool,
    services: BTreeMap<(String, String), Arc<ServiceInfo>>,
    namespaces: BTreeMap<String, NamespaceInfo>,
    /// The pods and templates that the Services may select.
    pub(super) servers: Vec<Workload>,
}

impl Objects {
    pub(super) fn from_manifests(
        manifests: &[&Value],
        policies: &[SidecarPolicy],
        default_namespace: Option<&str>,
    ) -> Self {
        let mut objects = Self { location: "in these files", policies: policies.to_vec(), ..Self::default() };
        objects.config_maps =
            find_config_maps(manifests.iter().copied(), default_namespace.unwrap_or("default"));
        for &object in manifests {
            objects.servers.extend(Workload::find_all(object, default_namespace));
            let metadata = &object["metadata"];
            let namespace = metadata["namespace"].as_str().or(default_namespace).unwrap_or("default");
            let name = text(&metadata["name"]).to_owned();
            match text(&object["kind"]) {
                "Service" if object["apiVersion"] == "v1" => {
                    objects.add_services(namespace, Service::deserialize(object));
                }
                "Namespace" => {
                    let mut info =
                        NamespaceInfo::from_export_annotation(text(&metadata["annotations"][EXPORT_TO]));
                    info.labels = string_map(&metadata["labels"]);
                    objects.namespaces.insert(name, info);
                }
                _ => {}
            }
        }
        objects
    }

    /// Reads the namespace's Services, and the other objects that `workloads` refer to. Any of the latter that
    /// the user cannot read counts as missing, which the suggestion then says.
    pub(super) async fn from_cluster(
        Connection { client, namespace }: &Connection,
        workloads: &[Workload],
    ) -> Result<Self, ClusterError> {
        let mut objects = Self { location: "that you can read in the cluster", ..Self::default() };
        let services =
            Api::<Service>::namespaced(client.clone(), namespace).list(&ListParams::default()).await;
        let list_error =
            |error| ClusterError::api(format!("list the Services of namespace {namespace}"), error);
        objects.add_services(namespace, services.map_err(list_error)?);
        let pods = Api::<Pod>::namespaced(client.clone(), namespace);
        // Without the pods, a port's probe is only no evidence.
        _ = visit_all(&pods, ListParams::default(), |pod| {
            objects.servers.extend(Workload::find_all(&json!(pod), None))
        })
        .await;
        let mut foreign_services = BTreeSet::new();
        for workload in workloads {
            fetch_config_maps(client, &workload.pod, namespace, &mut objects.config_maps).await;
            let addresses =
                Addresses::find(&Environment::new(&workload.pod, namespace, &objects.config_maps)).remote;
            let named = addresses.iter().filter_map(|address| address.service_name(namespace));
            foreign_services.extend(named.filter(|(owner, _)| owner != namespace));
        }
        let mut owners = BTreeSet::from([namespace]);
        for (owner, name) in &foreign_services {
            if let Ok(service) = Api::<Service>::namespaced(client.clone(), owner).get(name).await {
                objects.add_services(owner, [service]);
                owners.insert(owner);
            }
        }
        for owner in owners {
            let metadata = Api::<Namespace>::all(client.clone()).get_metadata(owner).await;
            objects
                .namespaces
                .extend(metadata.ok().and_then(NamespaceInfo::parse).map(|info| (owner.clone(), info)));
        }
        let source = KubePolicySource { client: client.clone(), index: Arc::default() };
        if let Ok(policies) = source.fetch_policies(namespace).await {
            objects.policies = policies.iter().map(|policy| SidecarPolicy::clone(policy)).collect();
        }
        objects.has_node_agent = node_agent::is_installed(client).await;
        Ok(objects)
    }

    fn add_services(&mut self, namespace: &str, services: impl IntoIterator<Item = Service>) {
        for service in services {
            let key = (namespace.to_owned(), service.name_any());
            let Some(mut info) = ServiceInfo::parse(service) else { continue };
            if info.cluster_ips.is_empty() && !info.headless {
                info.cluster_ips.push(UNASSIGNED_CLUSTER_IP.into());
            }
            self.services.insert(key, Arc::new(info));
        }
    }
}

impl ServiceInfoSource for Objects {
    /// Also finds a Service that is not exported, so that the suggestion can say how to export it.
    fn find(&self, _: &str, namespace: &str, name: &str) -> Option<Arc<ServiceInfo>> {
        self.services.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    fn may_use(&self, client: &str, owner: &str) -> bool {
        client == owner || self.namespaces.get(owner).is_some_and(|namespace| namespace.exports_to(client))
    }

    fn list_in_namespace(&self, namespace: &str) -> Vec<(String, Arc<ServiceInfo>)> {
        let services = self.services.iter().filter(|((owner, _), _)| owner == namespace);
        services.map(|((_, name), service)| (name.clone(), Arc::clone(service))).collect()
    }

    fn allows_net_admin(&self, namespace: &str) -> bool {
        self.namespaces.get(namespace).is_none_or(|namespace| allows_net_admin(&namespace.labels))
    }
}
