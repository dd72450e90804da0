//! Collects the policies, workloads and other objects of a prediction.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crds::{
    names,
    policy::{ClusterSidecarPolicy, SidecarPolicy},
};
use k8s_openapi::{
    api::core::v1::{ConfigMap, Namespace},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::Timestamp,
};
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, ObjectList},
};
use operator_diagnosis::listing::{describe_scope, scoped_api};
use operator_injection::{
    index::{ClusterPolicyInfo, Index, MaybeParsed, ObjectKey, PolicyInfo},
    inject::{
        InjectSettings,
        captured::may_redirect,
        cluster::ClusterInfo,
        openshift::IdRanges,
        select::{is_cluster_scoped, resolve_recorded_policy},
    },
    prediction::{Environment, Forecast, PolicyChange, PolicySet, Workload, WorkloadSource, predict},
    resolve::deleted::LastAppliedConfig,
};

use super::{limits, services::ServiceLookup, workloads};
use crate::{
    cluster::node_agent,
    finding::Finding,
    manifests::{
        documents::{Document, all_objects},
        policies::LoadedPolicyFiles,
    },
};

#[derive(Default)]
pub(crate) struct PredictionInputs {
    pub(crate) change: PolicyChange,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) services: ServiceLookup,
    /// The caller adds the Services that the proposed policies refer to.
    pub(crate) index: Index,
    /// A note for everything that could not be read.
    pub(crate) unread: Vec<Finding>,
    cluster: ClusterInfo,
    pub(crate) namespaces: BTreeMap<String, BTreeMap<String, String>>,
    has_cluster: bool,
    pub(crate) has_all_policies: bool,
    pub(crate) has_node_agent: bool,
}

impl PredictionInputs {
    pub(crate) fn new(has_cluster: bool) -> Self {
        Self { has_cluster, has_all_policies: has_cluster, ..Self::default() }
    }

    /// Describes applying `files` after `previous`, to the cluster if there is one. `namespace` is the default for
    /// documents without one.
    pub(crate) async fn for_files(
        files: &LoadedPolicyFiles,
        previous: &LoadedPolicyFiles,
        client: Option<&Client>,
        namespace: &str,
    ) -> Self {
        let mut inputs = Self::new(client.is_some());
        let mut proposed = workloads::from_manifests(&files.documents, namespace);
        // Without a cluster, the default namespace is a guess, and the workloads' own is a better one.
        let is_guess = client.is_none() && proposed.iter().all(|workload| workload.namespace != namespace);
        let home =
            proposed.first().filter(|_| is_guess).map_or(namespace, |first| &first.namespace).to_owned();
        let earlier = workloads::from_manifests(&previous.documents, namespace);
        add_removed(&mut proposed, &earlier);
        if let Some(client) = client {
            let policies = || files.policies.iter().chain(&previous.policies);
            if !(policies().any(is_cluster_scoped) && inputs.read_scope(client, None).await) {
                let mut scopes: BTreeSet<_> =
                    proposed.iter().map(|workload| workload.namespace.clone()).collect();
                scopes.extend(policies().filter_map(|policy| in_namespace(policy, &home).namespace()));
                inputs = Self { change: inputs.change, namespaces: inputs.namespaces, ..Self::new(true) };
                for scope in &scopes {
                    inputs.read_scope(client, Some(scope)).await;
                }
            }
        } else if !previous.documents.is_empty() {
            assume_running(&mut proposed, &earlier);
        }
        inputs.add_namespace_labels(&files.documents);
        limits::load_limits_from_manifests(&mut inputs.cluster, &files.documents, namespace);
        inputs.add_policies(files, previous, &home);
        inputs.add_workloads(proposed);
        inputs.services.add_from_manifests(&files.documents, namespace);
        inputs.services.assume_applied();
        if let Some(client) = client {
            let namespaces: BTreeSet<&str> =
                inputs.workloads.iter().map(|workload| &*workload.namespace).collect();
            let policies = inputs.change.before.policies().chain(inputs.change.after.policies());
            let namespaces = Vec::from_iter(namespaces);
            inputs
                .unread
                .extend(inputs.services.load_services_from_cluster(client, &namespaces, policies).await);
            inputs.read_sidecar_settings(client).await;
        }
        inputs
    }

    /// Reads the policies, workloads and limits of a namespace, or of all. Returns `true` if nothing failed.
    pub(crate) async fn read_scope(&mut self, client: &Client, namespace: Option<&str>) -> bool {
        if let Err(error) = self.read_policies(client, namespace).await {
            self.has_all_policies = false;
            self.unread.push(Finding::unknown(&format!("policies of {}", describe_scope(namespace)), &error));
        }
        let api = Api::<Namespace>::all(client.clone());
        // The namespace may not exist yet, and many users may not read it.
        let namespaces = match namespace {
            Some(name) => Vec::from_iter(api.get_metadata(name).await),
            None => {
                api.list_metadata(&ListParams::default()).await.map(|list| list.items).unwrap_or_default()
            }
        };
        for namespace in namespaces {
            self.cluster
                .set_id_ranges(&namespace.name_any(), IdRanges::from_annotations(namespace.annotations()));
            self.namespaces.insert(namespace.name_any(), namespace.labels().clone());
        }
        let (workloads, unread) = workloads::from_cluster(client, namespace).await;
        self.workloads.extend(workloads);
        self.unread.extend(unread);
        self.unread.extend(limits::load_limits_from_cluster(&mut self.cluster, client, namespace).await);
        self.unread.is_empty()
    }

    async fn read_policies(&mut self, client: &Client, namespace: Option<&str>) -> kube::Result<()> {
        let params = ListParams::default();
        let policies = &mut self.change.before;
        let own = scoped_api::<MaybeParsed<SidecarPolicy>>(client, namespace).list(&params).await;
        for info in items_if_installed(own)?.into_iter().filter_map(PolicyInfo::parse) {
            policies
                .namespaced
                .extend(info.policy_or_placeholder().map(|policy| (info.key.clone(), Arc::clone(policy))));
        }
        let shared = Api::<MaybeParsed<ClusterSidecarPolicy>>::all(client.clone()).list(&params).await;
        for policy in items_if_installed(shared)? {
            let name = policy.name_any();
            policies.cluster.extend(ClusterPolicyInfo::parse(policy).map(|info| (name, Arc::new(info))));
        }
        Ok(())
    }

    /// Reads the Services and Pod Security levels of the namespaces whose pods are rejected if they need redirect rules
    /// and cannot have them.
    pub(crate) async fn read_what_redirection_depends_on(&mut self, client: &Client) {
        let mut namespaces = BTreeSet::from_iter(self.workloads.iter().map(|workload| &*workload.namespace));
        namespaces.retain(|namespace| {
            let policies = self.change.after.effective(namespace, self.namespaces.get(*namespace));
            policies.iter().any(|policy| may_redirect(&policy.spec))
        });
        if !namespaces.is_empty() {
            let policies = self.change.after.policies().filter(|policy| may_redirect(&policy.spec));
            let namespaces = Vec::from_iter(namespaces);
            self.unread.extend(self.services.load_services_from_cluster(client, &namespaces, policies).await);
        }
    }

    /// Reads whether the node agent is installed, and the configurations that outlive their deleted policies. A user
    /// who cannot see the agent gets no prediction that depends on its absence.
    pub(crate) async fn read_sidecar_settings(&mut self, client: &Client) {
        let redirects = self.change.after.policies().any(|policy| may_redirect(&policy.spec));
        self.has_node_agent = redirects && node_agent::find(client).await.unwrap_or(true);
        for Workload { namespace, running, .. } in &mut self.workloads {
            let policies = self.change.before.effective(namespace, self.namespaces.get(namespace));
            for pod in running {
                if resolve_recorded_policy(&policies, namespace, &pod.policy).is_some() {
                    continue;
                }
                let name = names::policy_object_name(&pod.policy);
                match Api::<ConfigMap>::namespaced(client.clone(), namespace).get_opt(&name).await {
                    Ok(found) => {
                        let applied = found.as_ref().and_then(LastAppliedConfig::from_config_map);
                        pod.retained_config = applied.map(|applied| applied.config);
                    }
                    Err(error) => {
                        self.unread.push(Finding::unknown(&format!("ConfigMap {namespace}/{name}"), &error))
                    }
                }
            }
        }
    }

    fn add_namespace_labels(&mut self, documents: &[Document]) {
        for object in all_objects(documents).filter(|object| object["kind"] == "Namespace") {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            let labels =
                self.namespaces.entry(name.to_owned()).or_insert_with(|| self.index.namespace_labels(name));
            let written = object["metadata"]["labels"].as_object().into_iter().flatten();
            labels.extend(written.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))));
        }
    }

    fn add_policies(&mut self, files: &LoadedPolicyFiles, previous: &LoadedPolicyFiles, home: &str) {
        let PolicyChange { before, after, proposed } = &mut self.change;
        if !self.has_cluster {
            // Among policies of equal priority, the older one wins.
            apply_files(before, previous, home, Some(&Time(Timestamp::UNIX_EPOCH)));
        }
        *after = before.clone();
        apply_files(after, files, home, None);
        proposed.extend(files.policies.iter().map(|policy| Arc::new(in_namespace(policy, home))));
        let kept = BTreeSet::from_iter(proposed.iter().map(|policy| ObjectKey::from_object(&**policy)));
        // An invalid policy is still in the files, so nothing is known to be deleted.
        for policy in previous.policies.iter().filter(|_| files.errors.is_empty()) {
            let key = ObjectKey::from_object(&in_namespace(policy, home));
            if !kept.contains(&key) {
                match names::strip_cluster_prefix(&key.name) {
                    Some(name) => _ = after.cluster.remove(name),
                    None => _ = after.namespaced.remove(&key),
                }
            }
        }
    }

    /// Keeps the workloads of the files, and those of the cluster that the change is about.
    fn add_workloads(&mut self, mut proposed: Vec<Workload>) {
        let mut existing: BTreeMap<_, _> =
            self.workloads.drain(..).map(|found| (workloads::key(&found), found)).collect();
        for workload in &mut proposed {
            let Some(found) = existing.remove(&workloads::key(workload)) else { continue };
            workload.running = found.running;
            workload.replicas = workload.replicas.or(found.replicas);
        }
        let mut filters = BTreeMap::new();
        for ((namespace, ..), workload) in existing {
            let is_affected = filters.entry(namespace).or_insert_with_key(|namespace| {
                self.change.filter_for(namespace, self.namespaces.get(namespace))
            });
            if is_affected(&workload) {
                proposed.push(workload);
            }
        }
        self.workloads = proposed;
    }

    pub(crate) fn predict(&self) -> Forecast {
        let image = concat!("localhost/sidecar:", env!("CARGO_PKG_VERSION"));
        let environment = Environment {
            services: &self.services,
            index: &self.index,
            cluster: &self.cluster,
            settings: &InjectSettings { node_agent: self.has_node_agent, ..InjectSettings::new(image, "") },
            namespaces: &self.namespaces,
            has_cluster: self.has_cluster,
            has_all_policies: self.has_all_policies,
        };
        predict(&self.change, &self.workloads, &environment)
    }
}

/// Treats a kind whose CRD is not installed as one without objects.
fn items_if_installed<K: Clone>(listed: kube::Result<ObjectList<K>>) -> kube::Result<Vec<K>> {
    match listed {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        listed => Ok(listed?.items),
    }
}

/// Gives each workload its template of the previous release. If that release's files have only policies, the
/// templates are taken to be unchanged.
fn assume_running(proposed: &mut [Workload], previous: &[Workload]) {
    let by_key = BTreeMap::from_iter(previous.iter().rev().map(|old| (workloads::key(old), old)));
    for workload in proposed {
        let same = by_key.get(&workloads::key(workload)).copied();
        let old = same.or(previous.is_empty().then_some(&*workload)).filter(|old| old.replicas != Some(0));
        workload.previous_template = old.map(|old| old.template.clone());
    }
}

/// Adds the long-running workloads that only the previous release has, unless the new files have no workloads at all.
fn add_removed(proposed: &mut Vec<Workload>, previous: &[Workload]) {
    let kept: BTreeSet<_> = proposed.iter().map(workloads::key).collect();
    let removed = previous.iter().filter(|old| {
        let is_long_running = matches!(old.kind.as_str(), "Deployment" | "StatefulSet" | "DaemonSet");
        is_long_running && !kept.is_empty() && !kept.contains(&workloads::key(old))
    });
    proposed.extend(removed.map(|old| Workload { source: WorkloadSource::Removed, ..old.clone() }));
}

fn apply_files(policies: &mut PolicySet, files: &LoadedPolicyFiles, home: &str, created: Option<&Time>) {
    for policy in &files.policies {
        if let Some(mut cluster_policy) = files.cluster_policy(policy) {
            cluster_policy.metadata.creation_timestamp = created.cloned();
            policies.apply_cluster_policy(cluster_policy);
        } else {
            let mut policy = in_namespace(policy, home);
            policy.metadata.creation_timestamp = created.cloned();
            policies.apply(policy);
        }
    }
}

fn in_namespace(policy: &SidecarPolicy, default: &str) -> SidecarPolicy {
    let mut policy = policy.clone();
    policy.metadata.namespace.get_or_insert_with(|| default.to_owned());
    policy
}
