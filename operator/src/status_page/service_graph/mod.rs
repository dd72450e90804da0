//! The service graph on the status page. The sidecars are polled only while someone requests the page, and
//! all viewers share one poll.

mod layout;
mod render;
#[cfg(test)]
mod tests;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use crds::names::{ADMIN_PORT, annotations};
use futures::{FutureExt, future::BoxFuture};
use kube::{Api, Client};
use maud::{Markup, html};
use parking_lot::Mutex;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::{
    controller::live,
    errors::format_error,
    index::Index,
    sidecars,
    traffic::{MeshSurvey, SurveyedPod},
};

/// Minimum delay between the end of one poll and the start of the next.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// An older graph is hidden, because it would pass for the current traffic.
const MAX_GRAPH_AGE: Duration = Duration::from_secs(60);
/// Time allowed for listing the pods, and again for querying their sidecars.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Further namespaces are left out once this many meshed pods are included.
const MAX_PODS: usize = 1_000;
const MAX_NAMESPACES: usize = 20;

/// Caches the rendered graphs.
pub(crate) struct ServiceGraph {
    poll: Box<dyn Fn() -> BoxFuture<'static, Markup> + Send + Sync>,
    latest: Arc<Mutex<Option<(Instant, Markup)>>>,
    running_poll: Mutex<Option<JoinHandle<()>>>,
}

impl ServiceGraph {
    pub(crate) fn new(client: Client, index: Arc<Index>) -> Self {
        Self::from_fn(move || poll(client.clone(), Arc::clone(&index)).boxed())
    }

    pub(super) fn from_fn(poll: impl Fn() -> BoxFuture<'static, Markup> + Send + Sync + 'static) -> Self {
        Self { poll: Box::new(poll), latest: Arc::default(), running_poll: Mutex::default() }
    }

    /// Returns the latest graphs without waiting, and starts a poll if one is due.
    pub(super) fn render(&self) -> Markup {
        let mut running_poll = self.running_poll.lock();
        let is_idle = running_poll.as_ref().is_none_or(JoinHandle::is_finished);
        let latest = self.latest.lock().clone();
        if is_idle && latest.as_ref().is_none_or(|(polled_at, _)| polled_at.elapsed() >= POLL_INTERVAL) {
            let poll = (self.poll)();
            let latest = Arc::clone(&self.latest);
            *running_poll = Some(tokio::spawn(async move {
                let graphs = poll.await;
                *latest.lock() = Some((Instant::now(), graphs));
            }));
        }
        match latest {
            Some((polled_at, graphs)) if polled_at.elapsed() < MAX_GRAPH_AGE => graphs,
            _ => html! { p .faint { "Looking for mesh traffic…" } },
        }
    }
}

async fn poll(client: Client, index: Arc<Index>) -> Markup {
    let (namespaces, omitted) = select_namespaces(&index);
    let mut survey = MeshSurvey::default();
    let listed = timeout(TIME_LIMIT, list_objects(&client, &index, &namespaces, &mut survey)).await;
    let error = listed.map_or(Some("timed out".to_owned()), |result| Some(format_error(&result.err()?)));
    if let Some(error) = error {
        return html! { h2 { "Mesh" } p .bad { "Failed to list the meshed pods: " (error) } };
    }
    let query = |pod: &SurveyedPod| {
        let address = pod.ips.first().copied().filter(|address| live::is_pod_address(*address));
        async move {
            let address =
                SocketAddr::new(address.ok_or("the pod's address is local to its node")?, ADMIN_PORT);
            sidecars::query_mesh_direct(address).await.map_err(|error| sidecars::sanitize(&error.to_string()))
        }
    };
    survey.query_sidecars(|_| true, TIME_LIMIT, query).await;
    survey.find_outside_callers(&client).await;
    // A large mesh must not delay admissions, which share the runtime's two threads.
    let graphs = tokio::task::spawn_blocking(move || render::render_graphs(&survey)).await;
    html! {
        (graphs.unwrap_or_default())
        @if omitted > 0 {
            p { "The graph omits " (omitted) " of the meshed namespaces; run " code { "kubectl sidecar edges -A" } "." }
        }
    }
}

/// Returns the meshed namespaces that fit the limits, and the number of the others.
fn select_namespaces(index: &Index) -> (Vec<String>, usize) {
    let mut namespaces = index.pods.namespaces();
    namespaces.sort();
    let mut selected = Vec::new();
    let mut omitted = 0;
    let mut total_pods = 0;
    for namespace in namespaces {
        let pods = index.pods.values_in(&namespace);
        match pods.iter().filter(|pod| pod.annotations.contains_key(annotations::MESH)).count() {
            0 => {}
            count if selected.len() == MAX_NAMESPACES || total_pods + count > MAX_PODS => omitted += 1,
            count => {
                total_pods += count;
                selected.push(namespace);
            }
        }
    }
    (selected, omitted)
}

async fn list_objects(
    client: &Client,
    index: &Index,
    namespaces: &[String],
    survey: &mut MeshSurvey,
) -> Result<(), kube::Error> {
    for namespace in namespaces {
        survey.list_pods(&Api::namespaced(client.clone(), namespace)).await?;
        survey.set_policies(namespace, &index.effective_policies(namespace));
        let services = index.services.entries_in(namespace).into_iter();
        survey.services.extend(services.map(|(name, info)| (format!("{namespace}/{name}"), info)));
    }
    Ok(())
}
