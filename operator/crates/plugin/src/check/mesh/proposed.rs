//! `kubectl sidecar check -f`: predicts the calls that would fail if a policy's mesh were changed.
//! The policies are those of the prediction, but these checks also need live traffic and more kinds of object.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crds::{
    mesh::MeshCapture,
    names::{self, annotations::EXPORT_TO, labels},
    policy::{MeshSpec, SidecarPolicy},
    settings::MeshMode,
};
use k8s_openapi::api::{
    core::v1::{Namespace, Service},
    networking::v1::Ingress,
};
use kube::{Api, Client, ResourceExt, api::ListParams};
use operator_diagnosis::traffic::{MeshSurvey, SurveyedPod};
use operator_injection::inject::{
    kv_group::main_group,
    mesh::{PodMesh, desired_capture, select_services},
    mesh_warnings::{MeshNamespace, MeshWorkload, mesh_warnings},
    select::{choose_policy, is_cluster_scoped},
    services::ServiceInfoSource,
};

use super::{
    accounts::check_proposed_accounts,
    api_server::ApiServerCalls,
    calls,
    coverage::check_coverage,
    exposure::check_exposed_ports,
    network_policy::check_network_policies,
    pods::{Labels, Manifests, list_pods, name_pods},
};
use crate::{
    check::references::find_exports,
    finding::{Finding, Severity},
    prediction::{inputs::PredictionInputs, services::ServiceLookup},
};

/// Checks the mesh of a proposed policy in `namespace`, or its removal. `listings` keeps the pods of each scope for the
/// next policy.
pub(crate) async fn check_proposed_policy(
    policy: &SidecarPolicy,
    inputs: &PredictionInputs,
    namespace: &str,
    manifests: Manifests<'_>,
    client: Option<&Client>,
    listings: &mut BTreeMap<Option<String>, kube::Result<Vec<SurveyedPod>>>,
) -> Vec<Finding> {
    let Manifests { documents, default_namespace } = manifests;
    let scope = (!is_cluster_scoped(policy)).then_some(namespace);
    let key = scope.map(str::to_owned);
    if let Some(client) = client.filter(|_| !listings.contains_key(&key)) {
        listings.insert(key.clone(), list_pods(client, scope).await);
    }
    let listed = listings.entry(key).or_insert(Ok(Vec::new()));
    let pods = listed.as_deref().unwrap_or_default();
    let Some(mesh) = &policy.spec.mesh else { return Vec::from_iter(check_removal(policy, inputs, pods)) };
    let mut problems = Vec::from_iter(listed.as_ref().err().map(|error| Finding::unknown("pods", error)));
    if let Some(client) = client {
        problems.extend(check_proposed_accounts(policy, &mesh.access, namespace, manifests, client).await);
    }
    let used_namespaces = pods.iter().filter(|pod| uses_policy(pod, policy)).map(SurveyedPod::namespace);
    let namespaces: BTreeSet<&str> = used_namespaces.chain(scope).collect();
    let api_server = &ApiServerCalls::new(client, documents);
    let mut described = Vec::new();
    for namespace in namespaces {
        let mut services = ServiceLookup::default();
        services.add_from_manifests(documents, default_namespace);
        if let Some(client) = client {
            let findings =
                services.load_services_from_cluster(client, &[namespace], [policy].into_iter()).await;
            problems.extend(findings);
        }
        let check =
            NamespaceCheck { policy, inputs, mesh, namespace, manifests, client, services, api_server };
        let (found, description) =
            check.run(pods.iter().filter(|pod| pod.namespace() == namespace).collect()).await;
        described.push(description);
        let prefix = if scope.is_some() { String::new() } else { format!("in namespace {namespace}, ") };
        problems.extend(found.into_iter().map(|finding| finding.prefixed(&prefix)));
    }
    problems
        .extend(mesh_warnings(policy, &described).iter().map(|warning| Finding::note(warning.to_string())));
    problems
}

/// Checks the webhooks and API services in the manifests against the cluster's meshes. The pods of `proposed`
/// policies are left to [`check_proposed_policy`].
pub(crate) async fn check_proposed_webhooks(
    proposed: &[SidecarPolicy],
    manifests: Manifests<'_>,
    client: &Client,
) -> Vec<Finding> {
    let api_server = ApiServerCalls::new(None, manifests.documents);
    let mut findings = Vec::new();
    for namespace in api_server.proposed_namespaces() {
        let (mut survey, mut found) = calls::survey_namespace(client, namespace).await;
        let policies = survey.policies.remove(namespace).unwrap_or_default();
        assume_applied(&mut survey, manifests, namespace, &policies);
        let is_proposed = |pod: &SurveyedPod| {
            proposed.iter().any(|policy| {
                let owner = policy.metadata.namespace.as_deref().unwrap_or(manifests.default_namespace);
                (owner == namespace || is_cluster_scoped(policy)) && uses_policy(pod, policy)
            })
        };
        let pods: Vec<_> =
            survey.pods.iter().filter(|pod| pod.mesh.capture.is_some() && !is_proposed(pod)).collect();
        found.extend(api_server.check(&survey, &pods).await);
        findings
            .extend(found.iter().map(|found| found.prefixed(&format!("mesh in namespace {namespace}: "))));
    }
    findings
}

/// Returns the pods and Services that a namespace would have once the manifests are applied.
pub(crate) async fn survey_proposed(
    inputs: &PredictionInputs,
    namespace: &str,
    manifests: Manifests<'_>,
    client: Option<&Client>,
) -> MeshSurvey {
    let mut survey = match client {
        Some(client) => calls::survey_namespace(client, namespace).await.0,
        None => MeshSurvey::default(),
    };
    let policies = inputs.change.after.effective(namespace, inputs.namespaces.get(namespace));
    // The prediction has no policies for a namespace that is only called.
    if policies.iter().any(|policy| policy.spec.mesh.is_some()) {
        survey.set_policies(namespace, &policies);
    }
    assume_applied(&mut survey, manifests, namespace, &policies);
    survey
}

/// Returns `true` if the pod has `policy`, or a combination that includes it.
fn uses_policy(pod: &SurveyedPod, policy: &SidecarPolicy) -> bool {
    let both = policy.metadata.name.as_ref().zip(pod.policy_name.as_ref());
    both.is_some_and(|(name, used)| names::is_part_of_combined_policy(name, used))
}

/// Reports the pods whose only mesh is in the cluster's version of `policy`, or may be.
fn check_removal(policy: &SidecarPolicy, inputs: &PredictionInputs, pods: &[SurveyedPod]) -> Option<Finding> {
    let meshed = &mut Vec::new();
    let mut was_strict = false;
    for pod in pods.iter().filter(|pod| uses_policy(pod, policy) && pod.mesh.capture.is_some()) {
        let stored = inputs.change.before.effective(pod.namespace(), inputs.namespaces.get(pod.namespace()));
        let used = stored.iter().filter(|stored| uses_policy(pod, stored));
        let meshes: Vec<_> = used.filter_map(|used| Some((used, used.spec.mesh.as_ref()?))).collect();
        match meshes[..] {
            [(only, mesh)] if only.metadata.name == policy.metadata.name => {
                was_strict |= mesh.access.mode() == MeshMode::Strict;
            }
            [] if !inputs.has_all_policies => {}
            _ => continue,
        }
        meshed.push(pod);
    }
    if meshed.is_empty() {
        return None;
    }
    let stays_strict =
        was_strict && meshed.iter().any(|pod| pod.mesh.capture == Some(MeshCapture::Transparent));
    Some(if stays_strict {
        let text = format!(
            "mesh is removed, but pod {} will stay in Strict mode and reject the calls of new pods: set mesh.mode \
             to Permissive first",
            name_pods(meshed)
        );
        Finding::error(text)
    } else {
        let text = format!(
            "mesh is removed: pod {} will use it in Permissive mode, without rules, until restarted",
            name_pods(meshed)
        );
        Finding::note(text)
    })
}

/// Checks a proposed mesh in one namespace.
struct NamespaceCheck<'a> {
    policy: &'a SidecarPolicy,
    inputs: &'a PredictionInputs,
    mesh: &'a MeshSpec,
    namespace: &'a str,
    manifests: Manifests<'a>,
    client: Option<&'a Client>,
    services: ServiceLookup,
    api_server: &'a ApiServerCalls<'a>,
}

impl NamespaceCheck<'_> {
    /// Runs all checks, and describes the namespace for the checks that span several. `pods` are all of its
    /// running pods.
    async fn run(&self, pods: Vec<&SurveyedPod>) -> (Vec<Finding>, MeshNamespace) {
        let mut problems = self.check_namespaces().await;
        problems.extend(self.check_excluded_services());
        if self.mesh.access.mode() == MeshMode::Strict {
            problems.extend(self.check_unmeshed_pods(&pods));
        }
        let (findings, survey) = self.check_meshed_pods().await;
        problems.extend(findings);
        (problems, self.describe(&survey))
    }

    async fn check_namespaces(&self) -> Vec<Finding> {
        let mut problems = Vec::new();
        let namespace = self.namespace;
        for other in self.mesh.namespaces.iter().filter(|other| *other != namespace) {
            match find_exports(other, self.manifests.documents, self.client).await {
                Some(info) if info.exports_to(namespace) => {}
                Some(_) => problems.push(Finding::note(format!(
                        "mesh.namespaces: namespace {other} does not export its Services to {namespace}: annotate it \
                         with {EXPORT_TO}={namespace}, unless a ReferenceGrant allows access"
                    ),
                )),
                None => {
                    let Some(client) = self.client else { continue };
                    if let Ok(None) = Api::<Namespace>::all(client.clone()).get_metadata_opt(other).await {
                        let text = format!("mesh.namespaces: namespace {other} does not exist: correct its name");
                        problems.push(Finding::error(text));
                    }
                }
            }
        }
        problems
    }

    fn check_excluded_services(&self) -> Vec<Finding> {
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
            Some(Finding::new(severity, format!("mesh.exclude: Service {owner}/{name} {cause}")))
        };
        self.mesh.exclude.iter().filter(|_| !is_cluster_scoped(self.policy)).filter_map(check).collect()
    }

    /// Reports the running pods that Strict mode would cut off, because they are not meshed.
    fn check_unmeshed_pods(&self, pods: &[&SurveyedPod]) -> Vec<Finding> {
        let unmeshed = || pods.iter().copied().filter(|pod| pod.mesh.capture.is_none());
        let own: Vec<&SurveyedPod> = unmeshed().filter(|pod| uses_policy(pod, self.policy)).collect();
        let mut problems = Vec::new();
        if !own.is_empty() {
            let text = format!(
                "Strict mode would break the calls of pod {}, which is not meshed: apply the mesh with mode: Permissive \
                 and restart the pods first",
                name_pods(&own)
            );
            problems.push(Finding::error(text));
        }
        let members = select_services(self.mesh, self.namespace, &self.services);
        for member in members.iter().filter(|member| member.namespace == self.namespace) {
            let servers: Vec<&SurveyedPod> =
                unmeshed().filter(|pod| member.service.selects(&pod.labels)).collect();
            if !servers.is_empty() {
                let text = format!(
                    "Strict mode would not call pod {} of Service {}, which is not meshed: mesh it in Permissive mode \
                     first, or add the Service to mesh.exclude",
                    name_pods(&servers),
                    member.name
                );
                problems.push(Finding::error(text));
            }
        }
        problems
    }

    /// Checks the pods that have the mesh or would get it, as if the manifests had been applied.
    async fn check_meshed_pods(&self) -> (Vec<Finding>, MeshSurvey) {
        let Self { namespace, manifests, client, .. } = *self;
        let (mut survey, mut findings) = match client {
            Some(client) => calls::survey_namespace(client, namespace).await,
            None => Default::default(),
        };
        let policies = self.inputs.change.after.effective(namespace, self.inputs.namespaces.get(namespace));
        survey.set_policies(namespace, &policies);
        let mut ingresses: Vec<Ingress> = manifests.parse(namespace);
        if let Some(client) = client {
            calls::query_strict_pods(&mut survey, client, calls::TIME_LIMIT).await;
            let running = self.own_pods(&survey);
            findings.extend(calls::check_proposed_calls(&survey, namespace, &running));
            let stored =
                Api::<Ingress>::namespaced(client.clone(), namespace).list(&ListParams::default()).await;
            ingresses.extend(stored.into_iter().flatten());
        }
        assume_applied(&mut survey, manifests, namespace, &policies);
        let pods = self.own_pods(&survey);
        findings.extend(check_exposed_ports(&survey, &pods, &ingresses));
        findings.extend(self.api_server.check(&survey, &pods).await);
        findings.extend(check_coverage(&survey, namespace, &pods));
        findings.extend(check_network_policies(client, namespace, manifests.parse(namespace), &pods).await);
        (findings, survey)
    }

    fn describe(&self, survey: &MeshSurvey) -> MeshNamespace {
        let namespace = self.namespace;
        let services = survey.services_in(namespace).map(|(name, info)| {
            (name.rsplit('/').next().unwrap_or_default().to_owned(), Arc::new(info.clone()))
        });
        let workloads = self.own_pods(survey).into_iter().map(|pod| MeshWorkload {
            account: pod.account_name().to_owned(),
            labels: pod.labels.clone(),
            ports: pod.port_names.clone(),
            ips: pod.ips.clone(),
        });
        MeshNamespace {
            name: namespace.to_owned(),
            policies: survey.policies.get(namespace).cloned().unwrap_or_default(),
            services: services.collect(),
            workloads: workloads.collect(),
        }
    }

    fn own_pods<'s>(&self, survey: &'s MeshSurvey) -> Vec<&'s SurveyedPod> {
        let meshed = survey.pods.iter().filter(|pod| pod.mesh.capture.is_some());
        meshed.filter(|pod| uses_policy(pod, self.policy)).collect()
    }
}

/// Adds the manifests' Services and pods to a namespace's survey, and meshes the pods that `policies` select.
fn assume_applied(
    survey: &mut MeshSurvey,
    manifests: Manifests<'_>,
    namespace: &str,
    policies: &[Arc<SidecarPolicy>],
) {
    for service in manifests.parse::<Service>(namespace) {
        survey.add_service(&format!("{namespace}/{}", service.name_any()), service);
    }
    survey.pods.iter_mut().for_each(|pod| assume_recreated(pod, &Labels::new(), policies));
    for (mut pod, annotations) in manifests.surveyed_pods(namespace) {
        assume_recreated(&mut pod, &annotations, policies);
        survey.pods.push(pod);
    }
}

/// Gives an unmeshed pod the policy and the mesh that it would get now, and no address yet.
fn assume_recreated(pod: &mut SurveyedPod, annotations: &Labels, policies: &[Arc<SidecarPolicy>]) {
    if pod.mesh.capture.is_some() || pod.is_opted_out {
        return;
    }
    let Ok(policy) = choose_policy(policies, pod.namespace(), &pod.labels, annotations) else { return };
    let name = policy.name_any();
    let skip_ports = policy.spec.mesh.iter().flat_map(|mesh| &mesh.skip_ports).copied().collect();
    pod.mesh = PodMesh { capture: desired_capture(&policy.spec), skip_ports, ..PodMesh::default() };
    pod.labels.insert(labels::MAIN_POLICY_NAME.to_owned(), names::policy_label(&main_group(&policy)));
    pod.ips.clear();
    pod.policy_name = Some(name);
    pod.policy = Some(policy);
}
