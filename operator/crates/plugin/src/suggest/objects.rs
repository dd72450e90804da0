//! The objects that a suggestion depends on, from manifests or from the cluster.

use std::collections::BTreeSet;

use crds::{names::annotations::EXPORT_TO, policy::SidecarPolicy};
use k8s_openapi::api::core::v1::{Namespace, Pod, Service};
use kube::{Api, ResourceExt, api::ListParams};
use operator_diagnosis::{listing::visit_all, policy_source::fetch_policies};
use operator_injection::index::{Index, NamespaceInfo, ObjectKey, ServiceInfo};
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
    prediction::services::with_cluster_ip,
};

#[derive(Default)]
pub(super) struct Objects {
    /// Where the objects are, such as "in these files".
    pub(super) location: &'static str,
    pub(super) config_maps: ConfigMaps,
    pub(super) policies: Vec<SidecarPolicy>,
    pub(super) has_node_agent: bool,
    /// The Services and namespaces.
    pub(super) index: Index,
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
                    objects.index.namespaces.set(ObjectKey::new("", name), Some(info));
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
                .index
                .namespaces
                .set(ObjectKey::new("", owner), metadata.ok().and_then(NamespaceInfo::parse));
        }
        if let Ok(policies) = fetch_policies(client, namespace).await {
            objects.policies = policies.iter().map(|policy| SidecarPolicy::clone(policy)).collect();
        }
        objects.has_node_agent = node_agent::is_installed(client).await;
        Ok(objects)
    }

    /// Assumes that a namespace whose labels are unknown allows `NET_ADMIN`.
    pub(super) fn assume_namespace(&self, name: &str) {
        let key = ObjectKey::new("", name);
        if self.index.namespaces.get(&key).is_none() {
            self.index.namespaces.set(key, Some(NamespaceInfo::default()));
        }
    }

    fn add_services(&self, namespace: &str, services: impl IntoIterator<Item = Service>) {
        for service in services {
            let key = ObjectKey::new(namespace, service.name_any());
            self.index.services.set(key, ServiceInfo::parse(service).map(with_cluster_ip));
        }
    }
}
