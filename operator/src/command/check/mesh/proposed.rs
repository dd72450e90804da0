//! `kubectl sidecar check -f`: predicts the calls that would fail if a policy's mesh were changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use crds::{
    mesh::{Direction, EdgeTransport, MeshCapture, MeshReport},
    names::{self, annotations::EXPORT_TO},
    policy::{MeshSpec, SidecarPolicy},
    settings::{MeshAccess, MeshMode},
};
use futures::{StreamExt, stream};
use k8s_openapi::api::{core::v1::Namespace, networking::v1::NetworkPolicy};
use kube::{Api, Client, ResourceExt};
use tokio::time::sleep;

use super::{
    accounts::check_proposed_accounts,
    blocking,
    pods::{CheckedPod, Manifests, list_pods, name_pods},
    suggestion::fetch_policies,
};
use crate::{
    command::{
        check::references::find_exports,
        cluster::pod_proxy::{MAX_CONCURRENT_QUERIES, PodProxy},
        finding::{Finding, Severity},
        manifests::documents::Document,
        prediction::services::ServiceLookup,
    },
    inject::{
        mesh::{merge_meshes, select_services},
        select::{is_cluster_scoped, selector_matches},
        services::ServiceInfoSource,
    },
    sidecars::{MeshSummary, sanitize},
};

/// Maximum time spent querying sidecars for their traffic.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

type Problem = (Severity, String);

/// Checks the mesh of a proposed policy in `namespace`, or its removal. Without a cluster, only the manifests
/// are used.
pub(in crate::command) async fn check_proposed_policy(
    policy: &SidecarPolicy,
    namespace: &str,
    documents: &[Document],
    default_namespace: &str,
    client: Option<&Client>,
) -> Vec<Problem> {
    let manifests = Manifests { documents, default_namespace };
    let scope = (!is_cluster_scoped(policy)).then_some(namespace);
    let listed = match client {
        Some(client) => list_pods(client, scope, |_| true).await,
        None => Ok(Vec::new()),
    };
    let Some(mesh) = &policy.spec.mesh else {
        let pods = listed.unwrap_or_default();
        let was_meshed = |pod: &&CheckedPod| uses_policy(pod, policy) && pod.mesh.capture.is_some();
        let meshed: Vec<&CheckedPod> = pods.iter().filter(was_meshed).collect();
        return match client {
            Some(client) => check_removal(&find_pods_losing_mesh(client, policy, &meshed).await),
            None => Vec::new(),
        };
    };
    let mut problems = Vec::new();
    let pods = listed.unwrap_or_else(|error| {
        problems.push(unknown("pods", &error));
        Vec::new()
    });
    if let Some(client) = client {
        let findings = check_proposed_accounts(policy, &mesh.access, namespace, manifests, client).await;
        problems.extend(findings.into_iter().map(|finding| (finding.severity, finding.text)));
    }
    let used_namespaces =
        pods.iter().filter(|pod| uses_policy(pod, policy)).map(|pod| pod.namespace.as_str());
    let namespaces: BTreeSet<&str> = used_namespaces.chain(scope).collect();
    for namespace in namespaces {
        let mut services = ServiceLookup::default();
        services.add_from_manifests(documents, default_namespace);
        if let Some(client) = client {
            let findings =
                services.load_services_from_cluster(client, &[namespace], [policy].into_iter()).await;
            problems.extend(findings.into_iter().map(|finding| (finding.severity, finding.text)));
        }
        let check = NamespaceCheck { policy, mesh, namespace, manifests, client, services };
        let found = check.run(pods.iter().filter(|pod| pod.namespace == namespace).collect()).await;
        let prefix = if scope.is_some() { String::new() } else { format!("in namespace {namespace}, ") };
        problems.extend(found.into_iter().map(|(severity, text)| (severity, format!("{prefix}{text}"))));
    }
    problems
}

fn uses_policy(pod: &CheckedPod, policy: &SidecarPolicy) -> bool {
    let name = policy.name_any();
    pod.policy.as_deref().is_some_and(|used| used == name || names::is_part_of_combined_policy(&name, used))
}

fn unknown(subject: &str, error: &kube::Error) -> Problem {
    let Finding { severity, text } = Finding::unknown(subject, error);
    (severity, text)
}

/// Returns the pods whose only mesh is in the cluster's version of `policy`, or may be.
async fn find_pods_losing_mesh<'a>(
    client: &Client,
    policy: &SidecarPolicy,
    meshed: &[&'a CheckedPod],
) -> Vec<&'a CheckedPod> {
    let mut losing = Vec::new();
    for pods in meshed.chunk_by(|a, b| a.namespace == b.namespace) {
        let Ok(stored) = fetch_policies(client, &pods[0].namespace).await else {
            losing.extend_from_slice(pods);
            continue;
        };
        if stored
            .iter()
            .any(|stored| stored.metadata.name == policy.metadata.name && stored.spec.mesh.is_some())
        {
            losing.extend(pods.iter().copied().filter(|pod| other_meshes(pod, policy, &stored).is_empty()));
        }
    }
    losing
}

/// Returns the meshes that a pod gets from its policies other than `policy`.
fn other_meshes<'a>(
    pod: &CheckedPod,
    policy: &SidecarPolicy,
    stored: &'a [Arc<SidecarPolicy>],
) -> Vec<&'a MeshSpec> {
    let others =
        stored.iter().filter(|other| other.metadata.name != policy.metadata.name && uses_policy(pod, other));
    others.filter_map(|other| other.spec.mesh.as_ref()).collect()
}

fn check_removal(meshed: &[&CheckedPod]) -> Vec<Problem> {
    if meshed.is_empty() {
        return Vec::new();
    }
    let has_filter = |pod: &&CheckedPod| pod.mesh.capture == Some(MeshCapture::Filtered);
    let filtered: Vec<&CheckedPod> = meshed.iter().copied().filter(has_filter).collect();
    vec![if filtered.is_empty() {
        let text = format!(
            "mesh is removed: pod {} will use it in Permissive mode, without rules, until restarted",
            name_pods(meshed)
        );
        (Severity::Note, text)
    } else {
        let text = format!(
            "mesh is removed, but pod {} will keep its filter and reset the calls of new pods: set mesh.mode to \
             Permissive and restart the pods first",
            name_pods(&filtered)
        );
        (Severity::Error, text)
    }]
}

/// Checks a proposed mesh in one namespace.
struct NamespaceCheck<'a> {
    policy: &'a SidecarPolicy,
    mesh: &'a MeshSpec,
    namespace: &'a str,
    manifests: Manifests<'a>,
    client: Option<&'a Client>,
    services: ServiceLookup,
}

impl NamespaceCheck<'_> {
    /// Runs all checks. `pods` are all running pods of the namespace.
    async fn run(&self, pods: Vec<&CheckedPod>) -> Vec<Problem> {
        let mut problems = self.check_namespaces().await;
        problems.extend(self.check_excluded_services());
        let own: Vec<&CheckedPod> =
            pods.iter().copied().filter(|pod| uses_policy(pod, self.policy)).collect();
        if self.mesh.access.mode == MeshMode::Strict {
            problems.extend(self.check_unmeshed_pods(&pods));
        }
        problems.extend(self.check_traffic(&own).await);
        let templates = self.manifests.pods(self.namespace);
        let is_selected = |pod: &&CheckedPod| selector_matches(&self.policy.spec.pod_selector, &pod.labels);
        let affected: Vec<&CheckedPod> = pods.into_iter().chain(&templates).filter(is_selected).collect();
        problems.extend(self.check_network_policies(&affected).await);
        problems
    }

    async fn check_namespaces(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let namespace = self.namespace;
        for other in self.mesh.namespaces.iter().filter(|other| *other != namespace) {
            match find_exports(other, self.manifests.documents, self.client).await {
                Some(info) if info.exports_to(namespace) => {}
                Some(_) => problems.push((
                    Severity::Note,
                    format!(
                        "mesh.namespaces: namespace {other} does not export its Services to {namespace}: annotate it \
                         with {EXPORT_TO}={namespace}, unless a ReferenceGrant allows access"
                    ),
                )),
                None => {
                    let Some(client) = self.client else { continue };
                    if let Ok(None) = Api::<Namespace>::all(client.clone()).get_metadata_opt(other).await {
                        let text = format!("mesh.namespaces: namespace {other} does not exist: correct its name");
                        problems.push((Severity::Error, text));
                    }
                }
            }
        }
        problems
    }

    fn check_excluded_services(&self) -> Vec<Problem> {
        let check = |entry: &String| {
            let (owner, name) = entry.split_once('/').unwrap_or((self.namespace, entry));
            let is_in_mesh =
                owner == self.namespace || self.mesh.namespaces.iter().any(|other| other == owner);
            let (severity, cause) = match self.services.inconclusive_lookup_reason(owner) {
                _ if !is_in_mesh => (Severity::Error, "is not in a namespace of the mesh"),
                _ if !self.services.may_use(self.namespace, owner) => return None,
                _ if self.services.find(self.namespace, owner, name).is_some() => return None,
                Some(reason) => (Severity::Note, reason),
                None => (Severity::Error, "does not exist: correct or remove the entry"),
            };
            Some((severity, format!("mesh.exclude: Service {owner}/{name} {cause}")))
        };
        self.mesh.exclude.iter().filter(|_| !is_cluster_scoped(self.policy)).filter_map(check).collect()
    }

    /// Reports the running pods that Strict mode would cut off, because they are not meshed.
    fn check_unmeshed_pods(&self, pods: &[&CheckedPod]) -> Vec<Problem> {
        let unmeshed = || pods.iter().copied().filter(|pod| pod.mesh.capture.is_none());
        let own: Vec<&CheckedPod> = unmeshed().filter(|pod| uses_policy(pod, self.policy)).collect();
        let mut problems = Vec::new();
        if !own.is_empty() {
            let text = format!(
                "Strict mode would break the calls of pod {}, which is not meshed: apply the mesh in Permissive mode \
                 and restart the pods first",
                name_pods(&own)
            );
            problems.push((Severity::Error, text));
        }
        let members = select_services(self.mesh, self.namespace, &self.services);
        for member in members.iter().filter(|member| member.namespace == self.namespace) {
            let servers: Vec<&CheckedPod> =
                unmeshed().filter(|pod| member.service.selects(&pod.labels)).collect();
            if !servers.is_empty() {
                let text = format!(
                    "Strict mode would not call pod {} of Service {}, which is not meshed: mesh it in Permissive mode \
                     first, or add the Service to mesh.exclude",
                    name_pods(&servers),
                    member.name
                );
                problems.push((Severity::Error, text));
            }
        }
        problems
    }

    /// Compares the recent traffic of the policy's sidecars with the rules that they would enforce.
    async fn check_traffic(&self, pods: &[&CheckedPod]) -> Vec<Problem> {
        let Some(client) = self.client else { return Vec::new() };
        let stored = fetch_policies(client, self.namespace).await.unwrap_or_default();
        let merged = |pod: &CheckedPod| {
            merge_meshes(other_meshes(pod, self.policy, &stored).into_iter().chain([self.mesh]))
        };
        let is_strict =
            |pod: &&CheckedPod| pod.mesh.capture.is_some() && merged(pod).access.mode == MeshMode::Strict;
        let meshed: Vec<&CheckedPod> = pods.iter().copied().filter(is_strict).collect();
        let mut reports: Vec<(&CheckedPod, Option<MeshReport>)> = stream::iter(meshed.iter().copied())
            .map(|pod| async move {
                (pod, PodProxy::new(client, &pod.namespace, &pod.name).query_mesh().await.ok().flatten())
            })
            .buffer_unordered(MAX_CONCURRENT_QUERIES)
            .take_until(sleep(QUERY_TIMEOUT))
            .collect()
            .await;
        reports.sort_by_key(|(pod, _)| &pod.name);
        let mut pods_by_call: BTreeMap<String, Vec<&CheckedPod>> = BTreeMap::new();
        let mut missing = meshed.len();
        for (pod, report) in reports {
            let Some(report) = report else { continue };
            missing -= 1;
            for call in unready_calls(report, &merged(pod), self.namespace) {
                pods_by_call.entry(call).or_default().push(pod);
            }
        }
        let describe = |(call, pods): (&String, &Vec<&CheckedPod>)| {
            (Severity::Note, format!("not ready for Strict mode: in pod {}, {call}", name_pods(pods)))
        };
        let mut problems: Vec<Problem> = pods_by_call.iter().map(describe).collect();
        if missing > 0 {
            let text = format!(
                "the traffic of {missing} of {} meshed pods is unknown: see `kubectl sidecar status`",
                meshed.len()
            );
            problems.push((Severity::Note, text));
        }
        problems
    }

    /// Reports the NetworkPolicies that block the tunnel. Those in the manifests replace the cluster's.
    async fn check_network_policies(&self, pods: &[&CheckedPod]) -> Vec<Problem> {
        let mut policies: Vec<NetworkPolicy> = self.manifests.parse(self.namespace);
        if let Some(client) = self.client {
            let mut stored = match blocking::list_network_policies(client, self.namespace).await {
                Ok(stored) => stored,
                Err(error) => return vec![unknown("NetworkPolicies", &error)],
            };
            stored
                .retain(|stored| policies.iter().all(|policy| policy.metadata.name != stored.metadata.name));
            policies.extend(stored);
        }
        blocking::describe_blocking(&policies, pods).into_iter().map(|text| (Severity::Note, text)).collect()
    }
}

/// Describes the traffic in `report` that is plaintext, or that the proposed `mesh` would deny.
pub(super) fn unready_calls(mut report: MeshReport, mesh: &MeshSpec, namespace: &str) -> BTreeSet<String> {
    let is_excluded = |service: &str| {
        let local_name = service.strip_prefix(namespace).and_then(|rest| rest.strip_prefix('/'));
        mesh.exclude.iter().any(|entry| entry == service || Some(entry.as_str()) == local_name)
    };
    report.edges.retain(|edge| edge.key.direction == Direction::Inbound || !is_excluded(&edge.key.service));
    let plaintext = MeshSummary::new(&report, &mesh.access).plaintext.into_iter();
    plaintext.map(|call| format!("plaintext {call}")).chain(denied_calls(&report, &mesh.access)).collect()
}

fn denied_calls<'a>(report: &'a MeshReport, access: &'a MeshAccess) -> impl Iterator<Item = String> {
    let edges = report.edges.iter().map(|edge| &edge.key);
    let inbound =
        edges.filter(|edge| edge.direction == Direction::Inbound && edge.transport == EdgeTransport::Tls);
    inbound.filter_map(|edge| {
        let (_, account) = report.account.as_deref()?.split_once('/')?;
        let (namespace, name) = edge.peer.split_once('/')?;
        let is_denied = !access.allows(namespace, name, account, edge.port);
        is_denied.then(|| {
            sanitize(&format!("mesh.allow denies the calls from {} to port {}", edge.peer, edge.port))
        })
    })
}
