//! Looks up the Services whose traffic policies redirect to the sidecar. Searches the manifests, and the
//! cluster if one is reachable.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use crds::{
    names::labels::POD_SECURITY,
    policy::{CapturedName, SidecarPolicy},
};
use k8s_openapi::api::{
    core::v1::{Namespace, Service},
    discovery::v1::EndpointSlice,
};
use kube::{Api, Client, ResourceExt, api::ListParams};
use operator_injection::{
    index::{HEADLESS_LABEL, Index, NamespaceInfo, ObjectKey, ServiceInfo, SlicePorts},
    inject::{captured::allows_net_admin, services::ServiceInfoSource},
};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    finding::Finding,
    manifests::documents::{Document, all_objects},
};

const PLACEHOLDER_CLUSTER_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// Gives a manifest's Service a cluster IP if the API server will.
pub(crate) fn with_cluster_ip(mut service: ServiceInfo) -> ServiceInfo {
    if service.cluster_ips.is_empty() && !service.headless && service.external_name.is_none() {
        service.cluster_ips.push(PLACEHOLDER_CLUSTER_IP.into());
    }
    service
}

/// Finds Services in the manifests first, then in the cluster. A Service in the manifests is assumed to be
/// usable from every namespace.
#[derive(Default)]
pub(crate) struct ServiceLookup {
    manifests: BTreeMap<ObjectKey, Arc<ServiceInfo>>,
    cluster: Option<ClusterServices>,
    /// Whether every namespace is assumed to forbid `NET_ADMIN`.
    forbids_net_admin: bool,
    /// Whether the manifests' namespaces that set a Pod Security level allow it.
    allows_net_admin: BTreeMap<String, bool>,
}

/// The Services that the user can read in the cluster.
#[derive(Default)]
struct ClusterServices {
    index: Index,
    /// Namespaces whose Services or export annotation could not be read.
    unreadable_namespaces: BTreeSet<String>,
}

impl ServiceLookup {
    /// Creates a lookup without a cluster, where the labels of namespaces are unknown.
    pub(crate) fn offline(forbids_net_admin: bool) -> Self {
        Self { forbids_net_admin, ..Self::default() }
    }

    /// Adds the Services and Pod Security levels in `documents`. `namespace` is the default for documents without one.
    pub(crate) fn add_from_manifests(&mut self, documents: &[Document], namespace: &str) {
        let service = |object: &Value| {
            let name = object["metadata"]["name"].as_str().filter(|_| object["kind"] == "Service")?;
            let parsed = serde_json::from_value(object.clone()).ok()?;
            let namespace = object["metadata"]["namespace"].as_str().unwrap_or(namespace);
            Some((ObjectKey::new(namespace, name), Arc::new(ServiceInfo::parse(parsed)?)))
        };
        self.manifests.extend(all_objects(documents).filter_map(service));
        let namespaces = all_objects(documents).filter_map(|object| Namespace::deserialize(object).ok());
        for namespace in namespaces.filter(|namespace| namespace.labels().contains_key(POD_SECURITY)) {
            self.allows_net_admin.insert(namespace.name_any(), allows_net_admin(namespace.labels()));
        }
    }

    /// Gives the manifests' Services a cluster IP, as the API server will. `capture: Redirect` needs one.
    pub(crate) fn assume_applied(&mut self) {
        for service in self.manifests.values_mut() {
            *service = Arc::new(with_cluster_ip(ServiceInfo::clone(service)));
        }
    }

    /// Loads the Services whose traffic `policies` may redirect to the sidecars of pods in `namespaces`.
    /// Returns a finding for each failed request.
    pub(crate) async fn load_services_from_cluster<'a>(
        &mut self,
        client: &Client,
        namespaces: &[&str],
        policies: impl Iterator<Item = &'a SidecarPolicy>,
    ) -> Vec<Finding> {
        let cluster = self.cluster.insert(ClusterServices::default());
        let mut findings = Vec::new();
        let policies: Vec<&SidecarPolicy> = policies.collect();
        let meshes = policies.iter().filter_map(|policy| policy.spec.mesh.as_ref());
        let mut captures = meshes.clone().next().is_some();
        let mut cross_namespace_refs = BTreeSet::new();
        for listener in policies.iter().flat_map(|policy| policy.spec.capturing_listeners()) {
            captures = true;
            if let CapturedName::Service(service) = listener.name
                && let Some(owner) = service.namespace.as_deref()
                && !namespaces.contains(&owner)
            {
                cross_namespace_refs.insert((owner, service.name.as_str()));
            }
        }
        if !captures {
            return findings;
        }
        let mut owners: BTreeSet<&str> = namespaces.iter().copied().collect();
        owners.extend(meshes.flat_map(|mesh| &mesh.namespaces).map(String::as_str));
        for namespace in &owners {
            let api = Api::<Service>::namespaced(client.clone(), namespace);
            let listed = api.list(&ListParams::default()).await;
            findings.extend(cluster.store_services(namespace, listed.map(|listed| listed.items)));
        }
        for (owner, name) in cross_namespace_refs {
            owners.insert(owner);
            let fetched = Api::<Service>::namespaced(client.clone(), owner).get_opt(name).await;
            findings
                .extend(cluster.store_services(owner, fetched.map(|fetched| fetched.into_iter().collect())));
        }
        for owner in owners {
            findings.extend(cluster.load_endpoint_slices(client, owner).await);
            let key = ObjectKey::new("", owner);
            match Api::<Namespace>::all(client.clone()).get_metadata_opt(owner).await {
                Ok(found) => _ = cluster.index.namespaces.set(key, found.and_then(NamespaceInfo::parse)),
                // Pods can always use the Services in their own namespace.
                Err(_) if namespaces == [owner] => {}
                Err(error) => findings.extend(cluster.mark_unreadable(owner, &error)),
            }
        }
        findings
    }
}

impl ClusterServices {
    fn store_services(&mut self, namespace: &str, response: kube::Result<Vec<Service>>) -> Option<Finding> {
        for service in response.as_ref().into_iter().flatten() {
            let key = ObjectKey::new(namespace, service.name_any());
            self.index.services.set(key, ServiceInfo::parse(service.clone()));
        }
        self.mark_unreadable(namespace, &response.err()?)
    }

    /// Loads the EndpointSlices of a namespace if they are needed to resolve the target ports of one of its
    /// Services.
    async fn load_endpoint_slices(&self, client: &Client, namespace: &str) -> Option<Finding> {
        if !self.index.services.values_in(namespace).iter().any(|service| service.needs_endpoint_ports()) {
            return None;
        }
        let api = Api::<EndpointSlice>::namespaced(client.clone(), namespace);
        match api.list(&ListParams::default().labels(HEADLESS_LABEL)).await {
            Ok(slices) => {
                for slice in slices {
                    self.index.endpoint_slices.set(ObjectKey::from_object(&slice), SlicePorts::parse(slice));
                }
                None
            }
            Err(error) => Some(Finding::unknown(&format!("EndpointSlices of namespace {namespace}"), &error)),
        }
    }

    /// Marks a namespace as unreadable. Returns a finding the first time only.
    fn mark_unreadable(&mut self, namespace: &str, error: &kube::Error) -> Option<Finding> {
        let is_new = self.unreadable_namespaces.insert(namespace.to_owned());
        is_new.then(|| Finding::unknown(&format!("Services of namespace {namespace}"), error))
    }
}

impl ServiceInfoSource for ServiceLookup {
    fn find(&self, user: &str, owner: &str, name: &str) -> Option<Arc<ServiceInfo>> {
        let from_manifests = self.manifests.get(&ObjectKey::new(owner, name)).cloned();
        from_manifests.or_else(|| self.cluster.as_ref()?.index.find(user, owner, name))
    }

    fn inconclusive_lookup_reason(&self, owner: &str) -> Option<&'static str> {
        match &self.cluster {
            None => Some("is not in these files"),
            Some(cluster) => cluster.unreadable_namespaces.contains(owner).then_some("is not visible to you"),
        }
    }

    fn may_use(&self, user: &str, owner: &str) -> bool {
        user == owner
            || self.manifests.keys().any(|key| key.namespace == owner)
            || self.cluster.as_ref().is_some_and(|cluster| cluster.index.may_use(user, owner))
    }

    fn endpoint_ports(&self, owner: &str, name: &str) -> Vec<(String, u16)> {
        self.cluster.as_ref().map(|cluster| cluster.index.endpoint_ports(owner, name)).unwrap_or_default()
    }

    fn list_in_namespace(&self, namespace: &str) -> Vec<(String, Arc<ServiceInfo>)> {
        let from_cluster = self.cluster.iter().flat_map(|cluster| cluster.index.list_in_namespace(namespace));
        let mut all: BTreeMap<String, Arc<ServiceInfo>> = from_cluster.collect();
        let from_manifests = self.manifests.iter().filter(|(key, _)| key.namespace == namespace);
        all.extend(from_manifests.map(|(key, service)| (key.name.clone(), Arc::clone(service))));
        all.into_iter().collect()
    }

    /// Assumes that `NET_ADMIN` is allowed if the namespace's labels are unknown.
    fn allows_net_admin(&self, namespace: &str) -> bool {
        let namespaces = self.cluster.as_ref().map(|cluster| &cluster.index.namespaces);
        let info = namespaces.and_then(|namespaces| namespaces.get(&ObjectKey::new("", namespace)));
        let in_cluster = info.is_none_or(|namespace| allows_net_admin(&namespace.labels));
        !self.forbids_net_admin && self.allows_net_admin.get(namespace).copied().unwrap_or(in_cluster)
    }
}
