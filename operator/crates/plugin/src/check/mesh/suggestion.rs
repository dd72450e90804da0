//! `kubectl sidecar check --network-policy`: suggests NetworkPolicies that close a mesh's plaintext ports.
//!
//! The operator does not apply them. NetworkPolicies are additive, so these could open pods that others isolate.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use crds::{
    names::{self, ADMIN_PORT, KV_PEERS_PORT, MESH_TUNNEL_PORT, labels},
    policy::{MeshSpec, SidecarPolicy},
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use kube::{Client, ResourceExt};
use operator_diagnosis::{policy_source::fetch_policies, traffic::SurveyedPod};
use operator_injection::inject::select::selector_matches;
use serde::Serialize;
use serde_json::{Value, json};

use super::pods::{Labels, Manifests, describe_bypasses, list_pods};
use crate::{
    cluster::error::ClusterError,
    manifests::policies::LoadedPolicyFiles,
    output::{Printable, to_yaml},
};

/// Labels that differ between the pods or revisions of one workload.
const UNSTABLE_LABELS: [&str; 10] = [
    "pod-template-hash",
    "pod-template-generation",
    "controller-revision-hash",
    "statefulset.kubernetes.io/pod-name",
    "apps.kubernetes.io/pod-index",
    "controller-uid",
    "job-name",
    "batch.kubernetes.io/controller-uid",
    "batch.kubernetes.io/job-name",
    labels::MAIN_POLICY_NAME,
];

const INTRODUCTION: [&str; 3] = [
    "Review these before applying them. They admit only the mesh's tunnel, the sidecar's own ports, mesh.open and UDP.",
    "NetworkPolicies add up: these cannot close a port that another one opens, and the tunnel leads to every port,",
    "even in pods that another one isolates. Use mode Strict with mesh.allow to restrict its callers.",
];

/// The suggested NetworkPolicies, as a Kubernetes list.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NetworkPolicySuggestion {
    api_version: &'static str,
    kind: &'static str,
    pub(super) items: Vec<Value>,
    /// Calls that the NetworkPolicies would cut off. The text output has them as comments.
    #[serde(skip)]
    pub(super) warnings: Vec<String>,
}

impl Printable for NetworkPolicySuggestion {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        for warning in &self.warnings {
            writeln!(out, "# Cut off: {}", warning.replace(char::is_control, " "))?;
        }
        INTRODUCTION.iter().try_for_each(|line| writeln!(out, "# {line}"))?;
        for item in &self.items {
            write!(out, "---\n{}", to_yaml(item)?)?;
        }
        Ok(())
    }
}

/// Suggests NetworkPolicies for the policies in `files` or, if there are none, for those in the cluster.
/// Returns `None` if no policy for `namespace` has a mesh.
pub(crate) async fn suggest_network_policies(
    client: Option<&Client>,
    namespace: &str,
    files: &LoadedPolicyFiles,
) -> Result<Option<NetworkPolicySuggestion>, ClusterError> {
    let mut policies = files.policies.clone();
    let manifests = Manifests { documents: &files.documents, default_namespace: namespace };
    let mut pods: Vec<_> = manifests.surveyed_pods(namespace).map(|(pod, _)| pod).collect();
    if let Some(client) = client {
        let failed =
            |kind: &str, error| ClusterError::api(format!("list {kind} in namespace {namespace}"), error);
        if policies.is_empty() && files.errors.is_empty() {
            let stored =
                fetch_policies(client, namespace).await.map_err(|error| failed("policies", error))?;
            policies.extend(stored.iter().map(|policy| SidecarPolicy::clone(policy)));
        }
        let running = list_pods(client, Some(namespace)).await.map_err(|error| failed("pods", error))?;
        pods.extend(running.into_iter().filter(|pod| pod.policy_name.is_some()));
    }
    policies.retain(|policy| policy.namespace().is_none_or(|owner| owner == namespace));
    let suggestion = NetworkPolicySuggestion::new(namespace, &policies, &pods);
    Ok(Some(suggestion).filter(|suggestion| !suggestion.items.is_empty()))
}

impl NetworkPolicySuggestion {
    pub(super) fn new(namespace: &str, policies: &[SidecarPolicy], pods: &[SurveyedPod]) -> Self {
        let meshed = pods.iter().filter(|pod| pod.mesh.capture.is_some());
        let mut warnings = describe_bypasses(meshed.clone());
        let fallbacks: BTreeSet<_> = meshed.filter_map(|pod| pod.mesh.why.as_ref()).collect();
        warnings
            .extend(fallbacks.iter().map(|why| format!("the hosts file replaces capture: Redirect: {why}")));
        let mut suggestion = Self { api_version: "v1", kind: "List", items: Vec::new(), warnings };
        for policy in policies {
            if let Some(mesh) = &policy.spec.mesh {
                suggestion.add(namespace, policy, mesh, policies, pods);
            }
        }
        suggestion
    }

    fn add(
        &mut self,
        namespace: &str,
        policy: &SidecarPolicy,
        mesh: &MeshSpec,
        policies: &[SidecarPolicy],
        pods: &[SurveyedPod],
    ) {
        let own_name = policy.name_any();
        let combinations = pods.iter().filter_map(|pod| pod.policy_name.as_deref());
        let combinations = combinations.filter(|name| names::is_part_of_combined_policy(&own_name, name));
        let partners: BTreeSet<&str> = combinations.flat_map(names::split_combined_policy_name).collect();
        let others = policies.iter().filter(|other| partners.contains(other.name_any().as_str()));
        let has_store = others.clone().chain([policy]).any(|policy| policy.spec.kv.is_some());
        let name = format!("{}-mesh", names::policy_object_name(&policy.name_any()));
        let selector = injected_pod_selector(policy, &partners);
        let listeners = policy.spec.listeners().filter(|listener| {
            !listener.is_captured
                && !listener.is_udp()
                && listener.address.ip().is_some_and(|ip| !ip.is_loopback())
        });
        let mut ports = BTreeSet::from([ADMIN_PORT, MESH_TUNNEL_PORT]);
        ports.extend(listeners.map(|listener| listener.port).chain(has_store.then_some(KV_PEERS_PORT)));
        ports.extend(
            others.chain([policy]).flat_map(|policy| policy.spec.cache_group_ports()).map(|(_, port)| port),
        );
        // No account has an empty name, so these are the ports that all accounts open.
        ports.extend(mesh.access.open_ports(namespace, ""));
        ports.extend(&mesh.skip_ports);
        let rules = tcp_ports(ports.iter().copied()).chain([json!({"protocol": "UDP"})]);
        self.items.push(network_policy(namespace, &name, &selector, rules));

        let selected = pods.iter().filter(|pod| selector_matches(&policy.spec.pod_selector, &pod.labels));
        let access = mesh.access.for_namespace(namespace);
        let accounts: BTreeSet<&String> = access.open.iter().flat_map(|rule| &rule.to).collect();
        for account in accounts {
            let mut extra = mesh.access.open_ports(namespace, account);
            extra.retain(|port| !ports.contains(port));
            if extra.is_empty() {
                continue;
            }
            let (own, others): (Vec<_>, Vec<_>) =
                selected.clone().partition(|pod| pod.account_name() == account);
            let Some(labels) = distinguishing_labels(&own, &others) else {
                self.warnings.push(format!(
                    "open ports {extra:?} of ServiceAccount {account}, because no labels identify its pods: add a rule"
                ));
                continue;
            };
            let mut selector = selector.clone();
            selector.match_labels.get_or_insert_default().extend(labels);
            self.items.push(network_policy(
                namespace,
                &format!("{name}-{account}"),
                &selector,
                tcp_ports(extra),
            ));
        }
        let excluded = mesh.exclude.iter().map(|service| {
            format!("Service {service}, if its pods have a sidecar and its ports are not open")
        });
        self.warnings.extend(excluded);
        let networks = access.allow.iter().flat_map(|rule| &rule.networks);
        self.warnings.extend(
            networks.map(|network| format!("plaintext from {network}, which mesh.allow admits: add a rule")),
        );
        if policy.spec.redirects() {
            self.warnings.push(
                "tunnels to the application's ports. With capture: Redirect, Strict mode needs none of these"
                    .to_owned(),
            );
        }
        self.warnings.push(
            "calls from pods that are not meshed and, with HostsFile, to headless Services and pod IPs"
                .to_owned(),
        );
    }
}

/// Selects the pods that have the policy's sidecar. Pods without one cannot use the tunnel. `partners` are the
/// policies of the combinations that include it.
fn injected_pod_selector(policy: &SidecarPolicy, partners: &BTreeSet<&str>) -> LabelSelector {
    let mut selector = policy.spec.pod_selector.clone();
    let key = labels::MAIN_POLICY_NAME.to_owned();
    if policy.spec.combine {
        let exists = LabelSelectorRequirement { key, operator: "Exists".to_owned(), values: None };
        selector.match_expressions.get_or_insert_default().push(exists);
        return selector;
    }
    if !partners.is_empty() {
        let values = Some(partners.iter().map(|name| names::policy_label(name)).collect());
        let any_of = LabelSelectorRequirement { key, operator: "In".to_owned(), values };
        selector.match_expressions.get_or_insert_default().push(any_of);
        return selector;
    }
    let label = Labels::from([(key, names::policy_label(&policy.name_any()))]);
    LabelSelector { match_labels: Some(label), match_expressions: None }
}

/// Returns the stable labels that all of `own` share, unless there are none or they also select one of `others`.
fn distinguishing_labels(own: &[&SurveyedPod], others: &[&SurveyedPod]) -> Option<Labels> {
    let mut common = own.first()?.labels.clone();
    common.retain(|key, value| {
        !UNSTABLE_LABELS.contains(&key.as_str()) && own.iter().all(|pod| pod.labels.get(key) == Some(value))
    });
    let is_selected =
        |pod: &&SurveyedPod| common.iter().all(|(key, value)| pod.labels.get(key) == Some(value));
    (!common.is_empty() && !others.iter().any(is_selected)).then_some(common)
}

fn tcp_ports(ports: impl IntoIterator<Item = u16>) -> impl Iterator<Item = Value> {
    ports.into_iter().map(|port| json!({"protocol": "TCP", "port": port}))
}

fn network_policy(
    namespace: &str,
    name: &str,
    selector: &LabelSelector,
    ports: impl Iterator<Item = Value>,
) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {"podSelector": selector, "policyTypes": ["Ingress"], "ingress": [{"ports": ports.collect::<Vec<_>>()}]},
    })
}
