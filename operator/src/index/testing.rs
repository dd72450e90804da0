//! Indexes for the tables of the pure parts.

use std::sync::Arc;

use crds::{
    config::Transport,
    names::IDENTITY_BUNDLE,
    policy::{ClusterSidecarPolicy, SidecarPolicy},
};
use k8s_openapi::api::{
    core::v1::{ConfigMap, Namespace, Node, Pod, Service},
    discovery::v1::EndpointSlice,
    rbac::v1::{Role, RoleBinding},
};
use kube::{
    core::{DeserializeGuard, PartialObjectMeta},
    runtime::watcher::Event,
};
use serde_json::{Value, json};

use super::{
    cache::{Change, Key},
    facts::{NamespaceFact, NodeFact, OwnedFact, PodFact, PortFact, ServiceFact},
    guarded::Guarded,
    owned::Kind,
    policy_facts::{ClusterPolicyFact, PolicyFact},
    routes::{GrantFact, GrantObject, RouteFact, RouteKind, RouteObject},
    slices::SlicePorts,
    watched::Index,
};

/// Adds a policy of generation 1 with one listener of one site; `backends` is the line of YAML that gives its backends.
pub(crate) fn policy(index: &Index, namespace: &str, name: &str, backends: &str) -> Arc<PolicyFact> {
    let text = format!(
        "
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {{name: {name}, namespace: {namespace}, generation: 1, uid: u-{name}}}
spec:
  http:
  - name: web
    port: 8000
    sites: [{{name: main, {backends}}}]
"
    );
    let policy: SidecarPolicy = serde_yaml::from_str(&text).unwrap();
    let key = Key::new(namespace, name);
    index.policies.set(key.clone(), PolicyFact::parse(Guarded(Ok(policy))));
    index.policies.get(&key).unwrap()
}

pub(crate) fn service(index: &Index, namespace: &str, name: &str, ports: &[(&str, u16)]) {
    let ports = ports
        .iter()
        .map(|(name, number)| PortFact {
            number: *number,
            name: (*name).to_owned(),
            transport: Some(Transport::Tcp),
            ..PortFact::default()
        })
        .collect();
    let fact = ServiceFact { ports, ..ServiceFact::default() };
    index.services.set(Key::new(namespace, name), Some(fact));
}

/// Adds a Service with this spec.
pub(crate) fn service_with_spec(index: &Index, namespace: &str, name: &str, spec: &Value) {
    let service = serde_json::from_value(json!({"spec": spec})).unwrap();
    index.services.set(Key::new(namespace, name), ServiceFact::parse(service));
}

/// Adds the EndpointSlice `name` of a Service, with these ports.
pub(crate) fn slice(index: &Index, service: &Key, name: &str, ports: &Value) {
    let labels = json!({"kubernetes.io/service-name": service.name});
    let metadata = json!({"namespace": service.namespace, "name": name, "labels": labels});
    let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": [], "ports": ports});
    let event = Event::Apply(serde_json::from_value(slice).unwrap());
    index.slices_changed(&index.slices.take(event, SlicePorts::parse));
}

/// Adds an HTTPRoute with this specification.
pub(crate) fn route(index: &Index, namespace: &str, name: &str, spec: &str) {
    route_object::<false>(index, namespace, name, spec);
}

/// The same for a GRPCRoute, where `GRPC` is true.
pub(crate) fn route_object<const GRPC: bool>(index: &Index, namespace: &str, name: &str, spec: &str) {
    route_value::<GRPC>(index, namespace, name, &serde_yaml::from_str(spec).unwrap());
}

/// The same with a specification that YAML may not be able to say.
pub(crate) fn route_value<const GRPC: bool>(index: &Index, namespace: &str, name: &str, spec: &Value) {
    let object = json!({"metadata": {"namespace": namespace, "name": name, "generation": 1}, "spec": spec});
    let object: RouteObject<GRPC> = serde_json::from_value(object).unwrap();
    let kind = if GRPC { RouteKind::Grpc } else { RouteKind::Http };
    let changes = index.routes(kind).take(Event::Apply(DeserializeGuard(Ok(object))), RouteFact::parse);
    index.routes_changed(&changes);
}

/// Adds a pod that opted in, with further annotations. Its uid is its name.
pub(crate) fn pod(index: &Index, namespace: &str, name: &str, annotations: &[(&str, &str)]) {
    index.recount(&pod_changes(index, namespace, name, annotations));
}

/// The same as its watch has it, before the index is notified.
pub(crate) fn pod_changes(
    index: &Index,
    namespace: &str,
    name: &str,
    annotations: &[(&str, &str)],
) -> Vec<Change<PodFact>> {
    Vec::from_iter(index.pods.set(Key::new(namespace, name), Some(pod_fact(name, annotations))))
}

/// A pod that opted in.
pub(crate) fn pod_fact(name: &str, annotations: &[(&str, &str)]) -> PodFact {
    PodFact {
        name: name.to_owned(),
        uid: name.to_owned(),
        opted_in: true,
        annotations: annotations
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
        ..PodFact::default()
    }
}

pub(crate) fn pod_gone(index: &Index, namespace: &str, name: &str) {
    index.recount(&Vec::from_iter(index.pods.set(Key::new(namespace, name), None)));
}

/// An index whose watches have shown that there is nothing.
pub(crate) fn empty() -> Index {
    let index = Index::default();
    index.policies.take::<Guarded<SidecarPolicy>>(Event::InitDone, PolicyFact::parse);
    index.cluster_policies.take::<Guarded<ClusterSidecarPolicy>>(Event::InitDone, ClusterPolicyFact::parse);
    index.services.take::<Service>(Event::InitDone, ServiceFact::parse);
    index.slices.take::<EndpointSlice>(Event::InitDone, SlicePorts::parse);
    index.namespaces.take::<PartialObjectMeta<Namespace>>(Event::InitDone, NamespaceFact::parse);
    index.pods.take::<PartialObjectMeta<Pod>>(Event::InitDone, |pod| PodFact::parse(pod, false));
    index.nodes.take::<Node>(Event::InitDone, NodeFact::parse);
    index.http_routes.take::<DeserializeGuard<RouteObject<false>>>(Event::InitDone, RouteFact::parse);
    index.grpc_routes.take::<DeserializeGuard<RouteObject<true>>>(Event::InitDone, RouteFact::parse);
    index.grants.take::<DeserializeGuard<GrantObject>>(Event::InitDone, GrantFact::parse);
    index.owned(Kind::ConfigMap).take::<ConfigMap>(Event::InitDone, OwnedFact::config_map);
    index.owned(Kind::Service).take::<Service>(Event::InitDone, OwnedFact::service);
    index.owned(Kind::Role).take::<Role>(Event::InitDone, OwnedFact::role);
    index.owned(Kind::RoleBinding).take::<RoleBinding>(Event::InitDone, OwnedFact::role_binding);
    index
}

/// Shows the ConfigMap of a policy that is not there, with these CAs of the identity.
pub(crate) fn config_map(index: &Index, name: &str, bundle: Option<&str>) {
    let labels = json!({
        "app.kubernetes.io/managed-by": "sidecar-operator",
        "sidecar.io/policy": name,
        "sidecar.io/policy-namespace": "a",
    });
    let metadata = json!({"namespace": "a", "name": name, "uid": format!("u-{name}"), "labels": labels});
    let data = bundle.map(|bundle| json!({IDENTITY_BUNDLE: bundle}));
    let object = serde_json::from_value(json!({"metadata": metadata, "data": data})).unwrap();
    index.owned(Kind::ConfigMap).take::<ConfigMap>(Event::Apply(object), OwnedFact::config_map);
}
