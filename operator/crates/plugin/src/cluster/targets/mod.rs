//! Resolves a pod name or `TYPE/NAME` from the command line to pods.

mod kinds;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, fmt, io::Write};

use crds::names::{annotations::INJECTED_POLICY, is_valid_object_name};
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::LabelSelector};
use kube::{
    Api, ResourceExt,
    api::{DynamicObject, ListParams},
    core::Selector,
};
use operator_diagnosis::listing::visit_all;
use operator_injection::index::UNFINISHED_PODS_SELECTOR;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::kinds::PodLookup;
pub(crate) use self::kinds::{KINDS, POD, ResourceKind};
use super::{
    connection::{Connection, ConnectionArgs},
    error::ClusterError,
};

/// A pod, or an object that has pods.
#[derive(Debug, PartialEq)]
pub(crate) struct Target<'a> {
    pub(crate) kind: &'static ResourceKind,
    pub(crate) name: &'a str,
}

impl<'a> Target<'a> {
    /// Parses a pod name or `TYPE/NAME`.
    pub(crate) fn parse(text: &'a str) -> Result<Self, ClusterError> {
        let (spelling, name) = text.split_once('/').unwrap_or(("pod", text));
        let kind = ResourceKind::find(spelling).ok_or_else(|| ClusterError::UnknownKind {
            given: spelling.to_owned(),
            supported: KINDS.iter().map(ResourceKind::abbreviation).collect::<Vec<_>>().join(", "),
        })?;
        is_valid_object_name(name).ok_or_else(|| ClusterError::InvalidName { given: text.to_owned() })?;
        Ok(Self { kind, name })
    }

    pub(crate) fn is_pod(&self) -> bool {
        *self.kind == POD
    }

    /// Names the object in a message.
    pub(crate) fn describe(&self, namespace: &str) -> String {
        format!("{} {namespace}/{}", if self.is_pod() { "pod" } else { self.kind.kind }, self.name)
    }

    pub(crate) async fn fetch_pod(&self, connection: &Connection) -> Result<Pod, ClusterError> {
        self.fetch(&Api::namespaced(connection.client.clone(), &connection.namespace), connection).await
    }

    pub(crate) async fn fetch_object(&self, connection: &Connection) -> Result<DynamicObject, ClusterError> {
        let api =
            Api::namespaced_with(connection.client.clone(), &connection.namespace, &self.kind.api_resource());
        self.fetch(&api, connection).await
    }

    async fn fetch<K: Clone + DeserializeOwned + fmt::Debug>(
        &self,
        api: &Api<K>,
        Connection { namespace, .. }: &Connection,
    ) -> Result<K, ClusterError> {
        api.get(self.name).await.map_err(|error| match error {
            kube::Error::Api(status)
                if status.code == 404 && self.is_pod() && ResourceKind::find(self.name).is_some() =>
            {
                ClusterError::MissingName { kind: self.name.to_owned() }
            }
            kube::Error::Api(status) if status.code == 404 => ClusterError::NotFound {
                kind: self.kind.kind,
                name: self.name.to_owned(),
                namespace: namespace.clone(),
            },
            error => ClusterError::api(format!("get {}", self.describe(namespace)), error),
        })
    }

    /// Returns the parameters that list the pods of `object`, or `None` if it selects no pods.
    pub(crate) fn pod_list_params(&self, object: &DynamicObject) -> Option<ListParams> {
        let selector = &object.data["spec"]["selector"];
        let selector = match self.kind.pods {
            PodLookup::Itself => {
                return Some(ListParams::default().fields(&format!("metadata.name={}", self.name)));
            }
            PodLookup::LabelSelector => selector.clone(),
            PodLookup::LabelMap => json!({"matchLabels": selector}),
            PodLookup::NameLabel(label) => json!({"matchLabels": {label: self.name}}),
            PodLookup::ActiveJobs => {
                let jobs = object.data["status"]["active"].as_array().filter(|jobs| !jobs.is_empty())?;
                let names: Vec<&Value> = jobs.iter().map(|job| &job["name"]).collect();
                json!({"matchExpressions": [{"key": "job-name", "operator": "In", "values": names}]})
            }
        };
        let selector = Selector::try_from(serde_json::from_value::<LabelSelector>(selector).ok()?).ok()?;
        (!selector.selects_all()).then(|| ListParams::default().labels_from(&selector))
    }

    /// Returns the name of the pod with a sidecar that a command acts on. If the target has several pods, picks
    /// one as kubectl does and names it in `notes`.
    pub(crate) async fn select_injected_pod(
        &self,
        connection: &Connection,
        args: &ConnectionArgs,
        mut notes: impl Write,
    ) -> Result<String, ClusterError> {
        let (names, pod_count) = self.list_injected_pods(connection, args).await?;
        let name = names.into_iter().next().unwrap_or_default();
        if pod_count > 1 {
            writeln!(notes, "Found {pod_count} pods, using pod/{name}")?;
        }
        Ok(name)
    }

    /// Returns the names of the pods with a sidecar, best first, and the number of all pods. Fails if no pod
    /// has a sidecar.
    pub(crate) async fn list_injected_pods(
        &self,
        connection: &Connection,
        args: &ConnectionArgs,
    ) -> Result<(Vec<String>, usize), ClusterError> {
        let namespace = &connection.namespace;
        let mut candidates = match self.is_pod() {
            true => vec![PodRank::new(&self.fetch_pod(connection).await?)],
            false => self.rank_pods(connection).await?,
        };
        let object = self.describe(namespace);
        candidates.sort_by(|left, right| right.cmp(left));
        let Some(best) = candidates.first() else { return Err(ClusterError::NoPods { object }) };
        if !best.has_sidecar {
            let arguments = format!("{self} -n {namespace}{}", args.context_flags());
            return Err(ClusterError::NotInjected { object, arguments });
        }
        let injected = candidates.iter().filter(|pod| pod.has_sidecar);
        Ok((injected.map(|pod| pod.name.0.clone()).collect(), candidates.len()))
    }

    async fn rank_pods(&self, connection: &Connection) -> Result<Vec<PodRank>, ClusterError> {
        let Some(params) = self.pod_list_params(&self.fetch_object(connection).await?) else {
            return Ok(Vec::new());
        };
        let api = Api::<Pod>::namespaced(connection.client.clone(), &connection.namespace);
        let mut ranks = Vec::new();
        let listed =
            visit_all(&api, params.fields(UNFINISHED_PODS_SELECTOR), |pod| ranks.push(PodRank::new(&pod)))
                .await;
        listed.map(|()| ranks).map_err(|error| self.list_error(connection, error))
    }

    pub(crate) fn list_error(&self, connection: &Connection, error: kube::Error) -> ClusterError {
        ClusterError::api(format!("list the pods of {}", self.describe(&connection.namespace)), error)
    }
}

/// Formats the target as a command-line argument.
impl fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_pod() {
            f.write_str(self.name)
        } else {
            write!(f, "{}/{}", self.kind.abbreviation(), self.name)
        }
    }
}

/// Orders the pods of a workload so that the greatest is the best one to inspect. Earlier fields matter more.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PodRank {
    has_sidecar: bool,
    is_not_terminating: bool,
    is_running: bool,
    is_ready: bool,
    created: Reverse<Option<jiff::Timestamp>>,
    name: Reverse<String>,
}

impl PodRank {
    fn new(pod: &Pod) -> Self {
        let status = pod.status.as_ref();
        let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
        Self {
            has_sidecar: pod.annotations().contains_key(INJECTED_POLICY),
            is_not_terminating: pod.metadata.deletion_timestamp.is_none(),
            is_running: status.is_some_and(|status| status.phase.as_deref() == Some("Running")),
            is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
            created: Reverse(pod.creation_timestamp().map(|time| time.0)),
            name: Reverse(pod.name_any()),
        }
    }
}
