//! Reads everything that the diagnosis needs, with the user's permissions.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crds::{
    names::{self, labels},
    policy::{ClusterSidecarPolicy, SidecarPolicy},
};
use futures::{StreamExt, stream};
use k8s_openapi::{
    api::core::v1::{Namespace, Pod},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    jiff::Timestamp,
};
use kube::{Api, Client, ResourceExt, Result, api::ListParams};
use operator_diagnosis::{
    diagnosis::{ClusterObjects, NamespaceLabels, PolicyState, Problem, diagnose},
    listing::{list_all, scoped_api},
    policy_source::fetch_policies,
    sidecars::PodState,
    traffic::{MeshSurvey, OUT_OF_TIME, SurveyedPod, fold_edges, merge_edges},
};
use operator_injection::index::MaybeParsed;
use tokio::time::Instant;

use super::{
    pod_proxy::{MAX_CONCURRENT_QUERIES, PodProxy},
    workloads,
};
use crate::manifests::labels::ineffective_labels;

/// Time after which a command queries no further sidecars.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(30);
pub(crate) const SERVICES: &str = "Services";
pub(crate) const POLICIES: &str = "policies";
/// Maximum number of silent pods that are read again.
const MAX_REFRESHED_PODS: usize = 16;

/// One namespace, or the whole cluster.
#[derive(Default)]
pub(crate) struct Observation {
    pub(crate) survey: MeshSurvey,
    pub(crate) objects: ClusterObjects,
    /// What could not be read, and why.
    pub(crate) unread: Vec<(String, kube::Error)>,
}

impl Observation {
    /// Lists the objects of `namespace`, or of all namespaces. Fails only if the pods cannot be listed.
    pub(crate) async fn list(client: &Client, namespace: Option<&str>, params: &ListParams) -> Result<Self> {
        let mut observation = Self::default();
        observation.survey.list_pods(&scoped_api(client, namespace), params).await?;
        let services = observation.survey.list_services(client, namespace).await;
        observation.note(SERVICES, services);
        if observation.survey.pods.iter().any(|pod| pod.state.mounting_uid.is_some()) {
            let events = workloads::list_events(client, namespace, "reason=FailedMount").await;
            for event in observation.note("failed mounts of starting pods", events) {
                observation.survey.pods.iter_mut().for_each(|pod| pod.state.add_mount_failure(&event));
            }
        }
        observation.list_settings(client, namespace, params).await;
        Ok(observation)
    }

    /// Reads the policies, namespaces and workloads.
    pub(crate) async fn list_settings(
        &mut self,
        client: &Client,
        namespace: Option<&str>,
        params: &ListParams,
    ) {
        let (policies, namespaces, annotated, rejected) = futures::join!(
            list_policies(client, namespace, params),
            list_namespaces(client, namespace),
            workloads::find_annotated(client, namespace, &self.survey, params),
            workloads::find_rejected(client, namespace),
        );
        let mut workloads = self.note("opt-ins on workloads", annotated);
        workloads.extend(self.note("rejected pods", rejected));
        let (mut policies, own_policies) = self.note(POLICIES, policies);
        if policies.iter().any(PolicyState::has_no_pods) {
            let pinned = workloads::find_pinned(client, namespace).await;
            for policy in &mut policies {
                policy.is_pinned = pinned.contains(&(policy.namespace.clone(), policy.name.clone()));
            }
        }
        let namespaces = self.note("namespace labels", namespaces);
        self.objects = ClusterObjects { policies, namespaces, workloads, has_prediction: false };
        self.read_applied_policies(client, namespace, &own_policies).await;
    }

    fn note<T: Default>(&mut self, subject: &str, result: Result<T>) -> T {
        result.map_err(|error| self.unread.push((subject.to_owned(), error))).unwrap_or_default()
    }

    /// Removes and returns the error of reading `subject`.
    pub(crate) fn take_error(&mut self, subject: &str) -> Result<()> {
        let index = self.unread.iter().position(|(unread, _)| unread == subject);
        index.map_or(Ok(()), |index| Err(self.unread.remove(index).1))
    }

    /// Gives the meshed pods their policies, including the cluster policies if the user may read them.
    async fn read_applied_policies(
        &mut self,
        client: &Client,
        scope: Option<&str>,
        own: &[Arc<SidecarPolicy>],
    ) {
        let mut namespaces = self.survey.meshed_namespaces();
        namespaces.extend(scope.map(str::to_owned));
        let mut fetches = Vec::new();
        for namespace in namespaces {
            fetches.push(async move { (fetch_policies(client, &namespace).await, namespace) });
        }
        let mut results = stream::iter(fetches).buffered(MAX_CONCURRENT_QUERIES);
        while let Some((policies, namespace)) = results.next().await {
            let Ok(policies) = policies else {
                let own = own.iter().filter(|policy| policy.metadata.namespace.as_ref() == Some(&namespace));
                self.survey.set_policies(&namespace, &own.cloned().collect::<Vec<_>>());
                continue;
            };
            self.survey.set_policies(&namespace, &policies);
            for policy in policies.iter().filter(|_| scope.is_some()) {
                if names::strip_cluster_prefix(&policy.name_any()).is_some() {
                    self.objects
                        .policies
                        .push(PolicyState { namespace: namespace.clone(), ..policy_state(policy) });
                }
            }
        }
    }

    /// Fetches the status and the mesh report of each selected sidecar.
    pub(crate) async fn query_sidecars(
        &mut self,
        client: &Client,
        is_selected: impl Fn(&SurveyedPod) -> bool,
        time_limit: Duration,
    ) {
        let deadline = Instant::now() + time_limit;
        let mut queries = Vec::new();
        for (index, pod) in self.survey.pods.iter().enumerate().filter(|(_, pod)| is_selected(pod)) {
            if pod.policy_name.is_none() {
                continue;
            }
            let sidecar = PodProxy::new(client, pod.namespace(), &pod.name);
            let is_down = pod.state.is_sidecar_down();
            queries.push(async move {
                if is_down || Instant::now() >= deadline {
                    return (index, Err(OUT_OF_TIME.to_owned()), Vec::new());
                }
                let status = sidecar.query_status().await;
                let problems = status.as_ref().map(|status| status.problems()).unwrap_or_default();
                (index, status, problems)
            });
        }
        let query_mesh = |pod: &SurveyedPod| PodProxy::new(client, pod.namespace(), &pod.name).query_mesh();
        let statuses = stream::iter(queries).buffer_unordered(MAX_CONCURRENT_QUERIES).collect::<Vec<_>>();
        let (statuses, ()) =
            futures::join!(statuses, self.survey.query_sidecars(is_selected, time_limit, query_mesh));
        for (index, status, problems) in statuses {
            let pod = &mut self.survey.pods[index];
            (pod.status, pod.problems) = (Some(status), problems);
        }
        self.refresh_silent_pods(client).await;
        self.survey.explain_silence(Timestamp::now());
        self.survey.find_outside_callers(client).await;
    }

    /// Reads the silent pods again, because they may have crashed or been deleted since they were listed.
    async fn refresh_silent_pods(&mut self, client: &Client) {
        let unreachable: BTreeSet<_> =
            self.survey.unreachable.iter().map(|pod| (pod.namespace.clone(), pod.pod.clone())).collect();
        let mut refreshes = Vec::new();
        for pod in &mut self.survey.pods {
            let is_silent = matches!(pod.status, Some(Err(_)))
                || unreachable.contains(&(pod.namespace().to_owned(), pod.name.clone()));
            if is_silent && pod.state.is_ready && refreshes.len() < MAX_REFRESHED_PODS {
                let api = Api::<Pod>::namespaced(client.clone(), pod.namespace());
                refreshes.push(async move {
                    match api.get_opt(&pod.name).await {
                        Ok(Some(current)) => pod.state = PodState::new(&current),
                        Ok(None) => pod.state.is_terminating = true,
                        Err(_) => {}
                    }
                });
            }
        }
        futures::future::join_all(refreshes).await;
    }

    pub(crate) fn diagnose(&self) -> Vec<Problem> {
        let edges = fold_edges(&merge_edges(&self.survey));
        diagnose(&self.survey, &edges, Some(&self.objects), Timestamp::now())
    }

    /// Returns the problems that can affect the selected pods.
    pub(crate) fn diagnose_pods(&self, is_selected: impl Fn(&SurveyedPod) -> bool) -> Vec<Problem> {
        let pods: Vec<_> = self.survey.pods.iter().filter(|pod| is_selected(pod)).collect();
        let mut problems = self.diagnose();
        problems.retain(|problem| pods.iter().any(|pod| problem.concerns(pod)));
        problems
    }
}

/// Returns the state of each policy, and the SidecarPolicies that can be parsed.
async fn list_policies(
    client: &Client,
    namespace: Option<&str>,
    params: &ListParams,
) -> Result<(Vec<PolicyState>, Vec<Arc<SidecarPolicy>>)> {
    let unparsable = |metadata: ObjectMeta, name: String, error: String| PolicyState {
        namespace: metadata.namespace.unwrap_or_default(),
        name,
        parse_error: Some(error),
        ..PolicyState::default()
    };
    let mut states = Vec::new();
    let mut parsed = Vec::new();
    for policy in list_all(&scoped_api::<MaybeParsed<SidecarPolicy>>(client, namespace), params).await? {
        let name = policy.name_any();
        match policy.0 {
            Ok(policy) => {
                states.push(policy_state(&policy));
                parsed.push(Arc::new(policy));
            }
            Err(invalid) => states.push(unparsable(invalid.metadata, name, invalid.error)),
        }
    }
    if namespace.is_none() {
        let api = Api::<MaybeParsed<ClusterSidecarPolicy>>::all(client.clone());
        let policies = match list_all(&api, params).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
            policies => policies?,
        };
        for policy in policies {
            let name = names::qualify_cluster_policy(&policy.name_any());
            states.push(match policy.0 {
                Ok(policy) => PolicyState {
                    name,
                    generation: policy.metadata.generation,
                    changed_at: last_edit_time(&policy.metadata),
                    pod_selector: policy.spec.policy.pod_selector,
                    status: policy.status,
                    ..PolicyState::default()
                },
                Err(invalid) => unparsable(invalid.metadata, name, invalid.error),
            });
        }
    }
    Ok((states, parsed))
}

fn policy_state(policy: &SidecarPolicy) -> PolicyState {
    PolicyState {
        namespace: policy.namespace().unwrap_or_default(),
        name: policy.name_any(),
        generation: policy.metadata.generation,
        changed_at: last_edit_time(&policy.metadata),
        pod_selector: policy.spec.pod_selector.clone(),
        status: policy.status.clone(),
        ..PolicyState::default()
    }
}

/// Returns when an object was last written, apart from its status.
fn last_edit_time(metadata: &ObjectMeta) -> Option<Timestamp> {
    let edits = metadata.managed_fields.iter().flatten().filter(|entry| entry.subresource.is_none());
    edits.filter_map(|entry| entry.time.as_ref()).chain(&metadata.creation_timestamp).map(|time| time.0).max()
}

async fn list_namespaces(client: &Client, namespace: Option<&str>) -> Result<Vec<NamespaceLabels>> {
    let api = Api::<Namespace>::all(client.clone());
    let namespaces = match namespace {
        Some(namespace) => vec![api.get(namespace).await?],
        None => list_all(&api, &ListParams::default()).await?,
    };
    let describe = |namespace: Namespace| NamespaceLabels {
        name: namespace.name_any(),
        is_opted_in: namespace
            .labels()
            .get(labels::INJECT)
            .is_some_and(|value| value == labels::INJECT_ENABLED),
        mistakes: ineffective_labels(&namespace.metadata),
    };
    Ok(namespaces.into_iter().map(describe).collect())
}
