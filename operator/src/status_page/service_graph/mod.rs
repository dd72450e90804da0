//! The mesh's traffic for the operator's dashboard. The sidecars are polled only while someone requests a page,
//! and all viewers share one poll.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, future::ready, net::SocketAddr, sync::Arc, time::Duration};

use crds::names::{ADMIN_PORT, annotations};
use futures::{FutureExt, future::BoxFuture};
use k8s_openapi::jiff::Timestamp;
use kube::{Api, Client, api::ListParams};
use operator_diagnosis::{
    dashboard::{DashboardSource, PageContext, Snapshot},
    diagnosis::diagnose,
    errors::format_error,
    sidecars,
    traffic::{MeshSurvey, SurveyedPod, fold_edges, merge_edges},
};
use operator_injection::{index::Index, sidecar_report::sanitize};
use parking_lot::Mutex;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::controller::live;

/// Minimum delay between the end of one poll and the start of the next.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// An older graph is hidden, because it would pass for the current traffic.
const MAX_GRAPH_AGE: Duration = Duration::from_secs(60);
/// Time allowed for listing the pods, and again for querying their sidecars.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Further namespaces are left out once this many meshed pods are included.
const MAX_PODS: usize = 1_000;
const MAX_NAMESPACES: usize = 20;

/// Caches the result of the last poll.
pub(crate) struct ServiceGraph {
    poll: Box<dyn Fn() -> BoxFuture<'static, MeshTraffic> + Send + Sync>,
    latest: Arc<Mutex<Option<TimedPoll>>>,
    running_poll: Mutex<Option<JoinHandle<()>>>,
}

type TimedPoll = (Instant, Arc<MeshTraffic>);

/// The result of a poll.
#[derive(Default)]
pub(super) struct MeshTraffic {
    snapshots: BTreeMap<String, Arc<Snapshot>>,
    error: Option<String>,
}

impl ServiceGraph {
    pub(crate) fn new(client: Client, index: Arc<Index>) -> Arc<Self> {
        Self::from_fn(move || poll(client.clone(), Arc::clone(&index)).boxed())
    }

    pub(super) fn from_fn(
        poll: impl Fn() -> BoxFuture<'static, MeshTraffic> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { poll: Box::new(poll), latest: Arc::default(), running_poll: Mutex::default() })
    }

    /// Returns the latest traffic without waiting, and starts a poll if one is due.
    fn latest(&self) -> Option<Arc<MeshTraffic>> {
        let mut running_poll = self.running_poll.lock();
        let is_idle = running_poll.as_ref().is_none_or(JoinHandle::is_finished);
        let latest = self.latest.lock().clone();
        if is_idle && latest.as_ref().is_none_or(|(polled_at, _)| polled_at.elapsed() >= POLL_INTERVAL) {
            let poll = (self.poll)();
            let latest = Arc::clone(&self.latest);
            *running_poll = Some(tokio::spawn(async move {
                let traffic = Arc::new(poll.await);
                *latest.lock() = Some((Instant::now(), traffic));
            }));
        }
        latest.filter(|(polled_at, _)| polled_at.elapsed() < MAX_GRAPH_AGE).map(|(_, traffic)| traffic)
    }
}

impl DashboardSource for ServiceGraph {
    fn context(&self) -> BoxFuture<'_, PageContext> {
        let namespaces: Option<Vec<String>> =
            self.latest().map(|traffic| traffic.snapshots.keys().cloned().collect());
        let namespace = namespaces.iter().flatten().next().map_or("default", String::as_str).to_owned();
        ready(PageContext { namespace, namespaces, has_details: false, context_flags: String::new() }).boxed()
    }

    fn snapshot<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<Option<Arc<Snapshot>>, String>> {
        let not_polled = || {
            format!(
                "namespace {namespace} has no meshed pods, or is beyond the limits of this page: run \
                 `kubectl sidecar dashboard -n {namespace}`"
            )
        };
        let snapshot = self.latest().map(|traffic| {
            traffic
                .snapshots
                .get(namespace)
                .cloned()
                .ok_or_else(|| traffic.error.clone().unwrap_or_else(not_polled))
        });
        ready(snapshot.transpose()).boxed()
    }
}

impl MeshTraffic {
    fn new(survey: &MeshSurvey) -> Self {
        let edges = fold_edges(&merge_edges(survey));
        // Viewers are not authenticated, so they get no details.
        let problems = diagnose(survey, &edges, None, Timestamp::now());
        let snapshot =
            |name: String| (name.clone(), Arc::new(Snapshot::new(&name, survey, &edges, None, &problems)));
        Self { snapshots: survey.meshed_namespaces().into_iter().map(snapshot).collect(), error: None }
    }
}

async fn poll(client: Client, index: Arc<Index>) -> MeshTraffic {
    let namespaces = select_namespaces(&index);
    let mut survey = MeshSurvey::default();
    let listed = timeout(TIME_LIMIT, list_objects(&client, &index, &namespaces, &mut survey)).await;
    let error = listed.map_or(Some("timed out".to_owned()), |result| Some(format_error(&result.err()?)));
    if let Some(error) = error {
        return MeshTraffic {
            error: Some(format!("Failed to list the meshed pods: {error}")),
            ..MeshTraffic::default()
        };
    }
    let query = |pod: &SurveyedPod| {
        let address = pod.ips.first().copied().filter(|address| live::is_pod_address(*address));
        async move {
            let address =
                SocketAddr::new(address.ok_or("the pod's address is local to its node")?, ADMIN_PORT);
            sidecars::query_mesh_direct(address).await.map_err(|error| sanitize(&error.to_string()))
        }
    };
    survey.query_sidecars(|_| true, TIME_LIMIT, query).await;
    survey.explain_silence(Timestamp::now());
    survey.find_outside_callers(&client).await;
    // A large mesh must not delay admissions, which share the runtime's two threads.
    tokio::task::spawn_blocking(move || MeshTraffic::new(&survey)).await.unwrap_or_default()
}

/// Returns the meshed namespaces that fit the limits.
fn select_namespaces(index: &Index) -> Vec<String> {
    let mut namespaces = index.pods.namespaces();
    namespaces.sort();
    let mut selected = Vec::new();
    let mut total_pods = 0;
    for namespace in namespaces {
        let pods = index.pods.values_in(&namespace);
        match pods.iter().filter(|pod| pod.annotations.contains_key(annotations::MESH)).count() {
            0 => {}
            count if selected.len() == MAX_NAMESPACES || total_pods + count > MAX_PODS => {}
            count => {
                total_pods += count;
                selected.push(namespace);
            }
        }
    }
    selected
}

async fn list_objects(
    client: &Client,
    index: &Index,
    namespaces: &[String],
    survey: &mut MeshSurvey,
) -> kube::Result<()> {
    for namespace in namespaces {
        survey.list_pods(&Api::namespaced(client.clone(), namespace), &ListParams::default()).await?;
        survey.set_policies(namespace, &index.effective_policies(namespace));
        let services = index.services.entries_in(namespace).into_iter();
        survey.services.extend(services.map(|(name, info)| (format!("{namespace}/{name}"), info)));
    }
    Ok(())
}
