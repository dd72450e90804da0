//! Services for the names that policies capture: those of manifests, and those of a cluster where one responds.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crds::policy::{CapturedName, SidecarPolicy};
use k8s_openapi::api::{
    core::v1::{Namespace, Service},
    discovery::v1::EndpointSlice,
};
use kube::{Api, Client, ResourceExt, api::ListParams};
use serde_json::Value;

use super::{
    documents::{Document, all_objects},
    finding::Finding,
};
use crate::{
    index::{HEADLESS_LABEL, Index, Key, NamespaceFact, ServiceFact, SlicePorts},
    inject::{captured::allows_net_admin, services::Services},
};

/// Those of manifests, each of which is exported to all, and then those of a cluster.
#[derive(Default)]
pub(super) struct ServiceLookup {
    manifests: BTreeMap<Key, Arc<ServiceFact>>,
    cluster: Option<ClusterServices>,
}

/// What its user may see of a cluster.
#[derive(Default)]
struct ClusterServices {
    index: Index,
    /// Namespaces that have refused to show their Services, or whom they export them to.
    hidden: BTreeSet<String>,
}

impl ServiceLookup {
    /// Adds those of manifests. `namespace` is that of documents that name none.
    pub(super) fn add(&mut self, documents: &[Document], namespace: &str) {
        let service = |object: &Value| {
            let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str);
            let (kind, name) = (text("/kind")?, text("/metadata/name")?);
            let fact = (kind == "Service").then(|| serde_json::from_value(object.clone()).ok())??;
            let namespace = text("/metadata/namespace").unwrap_or(namespace);
            Some((Key::new(namespace, name), Arc::new(ServiceFact::parse(fact)?)))
        };
        self.manifests.extend(all_objects(documents).filter_map(service));
    }

    pub(super) fn has_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// Adds what the policies may capture for pods of these namespaces. Returns what the cluster does not show.
    pub(super) async fn add_cluster<'a>(
        &mut self,
        client: &Client,
        namespaces: &[&str],
        policies: impl Iterator<Item = &'a SidecarPolicy>,
    ) -> Vec<Finding> {
        let (cluster, mut findings) = (self.cluster.insert(ClusterServices::default()), Vec::new());
        let (mut captures, mut others) = (false, BTreeSet::new());
        for listener in policies.flat_map(|policy| policy.spec.capturing()) {
            captures = true;
            if let CapturedName::Service(service) = listener.name
                && let Some(owner) = service.namespace.as_deref()
                && !namespaces.contains(&owner)
            {
                others.insert((owner, service.name.as_str()));
            }
        }
        if !captures {
            return findings;
        }
        let mut owners: BTreeSet<&str> = namespaces.iter().copied().collect();
        for namespace in namespaces {
            let api = Api::<Service>::namespaced(client.clone(), namespace);
            let all = api.list(&ListParams::default()).await;
            findings.extend(cluster.take(namespace, all.map(|all| all.items)));
        }
        for (owner, name) in others {
            owners.insert(owner);
            let one = Api::<Service>::namespaced(client.clone(), owner).get_opt(name).await;
            findings.extend(cluster.take(owner, one.map(|one| one.into_iter().collect())));
        }
        for owner in owners {
            findings.extend(cluster.add_slices(client, owner).await);
            match Api::<Namespace>::all(client.clone()).get_metadata_opt(owner).await {
                Ok(found) => {
                    cluster.index.namespaces.set(Key::new("", owner), found.and_then(NamespaceFact::parse));
                }
                // Pods need no consent for Services of their own namespace.
                Err(_) if namespaces == [owner] => {}
                Err(error) => findings.extend(cluster.hide(owner, &error)),
            }
        }
        findings
    }
}

impl ClusterServices {
    fn take(&mut self, namespace: &str, found: Result<Vec<Service>, kube::Error>) -> Option<Finding> {
        match found {
            Ok(services) => {
                for service in services {
                    let key = Key::new(namespace, service.name_any());
                    self.index.services.set(key, ServiceFact::parse(service));
                }
                None
            }
            Err(error) => self.hide(namespace, &error),
        }
    }

    /// Reads the EndpointSlices of a namespace, if one of its Services needs them.
    async fn add_slices(&self, client: &Client, namespace: &str) -> Option<Finding> {
        if !self.index.services.in_namespace(namespace).iter().any(|service| service.needs_endpoint_ports()) {
            return None;
        }
        let api = Api::<EndpointSlice>::namespaced(client.clone(), namespace);
        match api.list(&ListParams::default().labels(HEADLESS_LABEL)).await {
            Ok(slices) => {
                for slice in slices {
                    self.index.slices.set(Key::of(&slice), SlicePorts::parse(slice));
                }
                None
            }
            Err(error) => Some(Finding::unknown(&format!("EndpointSlices of namespace {namespace}"), &error)),
        }
    }

    /// A finding for the first refusal of a namespace.
    fn hide(&mut self, namespace: &str, error: &kube::Error) -> Option<Finding> {
        let is_new = self.hidden.insert(namespace.to_owned());
        is_new.then(|| Finding::unknown(&format!("Services of namespace {namespace}"), error))
    }
}

impl Services for ServiceLookup {
    fn find(&self, user: &str, owner: &str, name: &str) -> Option<Arc<ServiceFact>> {
        let own = self.manifests.get(&Key::new(owner, name)).cloned();
        own.or_else(|| self.cluster.as_ref()?.index.find(user, owner, name))
    }

    fn why_unknown(&self, owner: &str) -> Option<&'static str> {
        match &self.cluster {
            None => Some("is not in these files"),
            Some(cluster) => cluster.hidden.contains(owner).then_some("is not shown to you"),
        }
    }

    fn endpoint_ports(&self, owner: &str, name: &str) -> Vec<(String, u16)> {
        self.cluster.as_ref().map(|cluster| cluster.index.endpoint_ports(owner, name)).unwrap_or_default()
    }

    fn of_namespace(&self, namespace: &str) -> Vec<(String, Arc<ServiceFact>)> {
        let of_cluster = self.cluster.iter().flat_map(|cluster| cluster.index.of_namespace(namespace));
        let mut all: BTreeMap<String, Arc<ServiceFact>> = of_cluster.collect();
        let own = self.manifests.iter().filter(|(key, _)| key.namespace == namespace);
        all.extend(own.map(|(key, service)| (key.name.clone(), Arc::clone(service))));
        all.into_iter().collect()
    }

    /// Where the labels of the namespace are not known, nothing is said to keep it from that.
    fn allow_net_admin(&self, namespace: &str) -> bool {
        let namespaces = self.cluster.as_ref().map(|cluster| &cluster.index.namespaces);
        let found = namespaces.and_then(|namespaces| namespaces.get(&Key::new("", namespace)));
        found.is_none_or(|namespace| allows_net_admin(&namespace.labels))
    }
}
