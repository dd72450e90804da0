//! Reads a namespace and its sidecars through the API server.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use crds::names::labels::MAIN_POLICY_NAME;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use kube::{Client, api::ListParams};
use operator_diagnosis::{
    dashboard::{DashboardSource, PageContext, PodMetrics, Snapshot},
    errors::format_error_chain,
    traffic::{MeshSurvey, fold_edges, merge_edges},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use top_view::{MetricsSource, MetricsWindow, Report};

use crate::cluster::{
    connection::{Connection, ConnectionArgs},
    injected_pods::visit_unfinished_pods,
    observation::{Observation, SERVICES},
    pod_proxy::{MAX_CONCURRENT_QUERIES, PodProxy},
    workloads::{find_idle, list_past_problems},
};

/// Time allowed for listing objects, and again for querying the sidecars.
const TIME_LIMIT: Duration = Duration::from_secs(20);
/// The metrics of a pod are dropped if it has not been scraped for this long.
const METRICS_RETENTION: Duration = Duration::from_secs(120);

pub(super) struct ClusterSource {
    client: Client,
    default_namespace: String,
    flags: ConnectionArgs,
    /// By `NAMESPACE/POD`, with the time of the last scrape.
    metrics: Mutex<HashMap<String, (Instant, MetricsWindow)>>,
}

impl DashboardSource for ClusterSource {
    fn context(&self) -> BoxFuture<'_, PageContext> {
        async move {
            let mut namespaces = BTreeSet::new();
            let params = ListParams::default().labels(MAIN_POLICY_NAME);
            let list =
                visit_unfinished_pods(&self.client, None, params, |pod| namespaces.extend(pod.namespace));
            let is_listed = matches!(timeout(TIME_LIMIT, list).await, Ok(Ok(())));
            let keeps_default =
                self.flags.namespace().is_some() || namespaces.contains(&self.default_namespace);
            PageContext {
                namespace: namespaces
                    .first()
                    .filter(|_| !keeps_default)
                    .unwrap_or(&self.default_namespace)
                    .clone(),
                namespaces: is_listed.then(|| namespaces.into_iter().collect()),
                has_details: true,
                context_flags: self.flags.context_flags(),
            }
        }
        .boxed()
    }

    fn snapshot<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<Option<Arc<Snapshot>>, String>> {
        async move {
            // These requests repeat every few seconds, so let the API server answer from its cache.
            let cached = ListParams::default().match_any();
            let mut observation =
                timeout(TIME_LIMIT, Observation::list(&self.client, Some(namespace), &cached))
                    .await
                    .map_err(|_| "the API server did not respond in time: check your connection".to_owned())?
                    .map_err(|error| describe_list_error(namespace, &error))?;
            observation.take_error(SERVICES).map_err(|error| describe_list_error(namespace, &error))?;
            let idle = timeout(TIME_LIMIT, find_idle(&self.client, namespace, &observation.survey)).await;
            observation.survey.idle_workloads = idle.unwrap_or_default();
            observation.query_sidecars(&self.client, |_| true, TIME_LIMIT).await;
            let metrics = self.scrape_sidecars(namespace, &observation.survey).await;
            let edges = fold_edges(&merge_edges(&observation.survey));
            let problems = observation.diagnose();
            let mut snapshot =
                Snapshot::new(namespace, &observation.survey, &edges, Some(&metrics), &problems);
            let past =
                timeout(TIME_LIMIT, list_past_problems(&self.client, Some(namespace), &problems)).await;
            snapshot.past_problems = past.ok().and_then(Result::ok).unwrap_or_default();
            Ok(Some(Arc::new(snapshot)))
        }
        .boxed()
    }
}

impl ClusterSource {
    pub(super) fn new(Connection { client, namespace }: Connection, flags: ConnectionArgs) -> Self {
        Self { client, default_namespace: namespace, flags, metrics: Mutex::default() }
    }

    /// Reads the metrics of the sidecars that have responded.
    async fn scrape_sidecars(&self, namespace: &str, survey: &MeshSurvey) -> PodMetrics {
        self.metrics.lock().retain(|_, (scraped_at, _)| scraped_at.elapsed() < METRICS_RETENTION);
        let mut scrapes = Vec::new();
        for pod in survey.pods.iter().filter(|pod| matches!(pod.status, Some(Ok(_)))) {
            let name = pod.name.clone();
            scrapes.push(async move { self.scrape(namespace, &name).await.map(|report| (name, report)) });
        }
        let scrapes = stream::iter(scrapes).buffer_unordered(MAX_CONCURRENT_QUERIES);
        scrapes.take_until(sleep(TIME_LIMIT)).collect::<Vec<_>>().await.into_iter().flatten().collect()
    }

    async fn scrape(&self, namespace: &str, pod: &str) -> Option<Report> {
        let text = PodProxy::new(&self.client, namespace, pod).scrape().await.ok()?;
        let key = format!("{namespace}/{pod}");
        let mut window = self.metrics.lock().remove(&key).map(|(_, window)| window).unwrap_or_default();
        let report = window.record(&text).ok();
        self.metrics.lock().insert(key, (Instant::now(), window));
        report
    }
}

fn describe_list_error(namespace: &str, error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if status.code == 403 => format!(
            "you lack permission to list the pods and Services of namespace {namespace}: choose another \
             namespace, or ask for the `view` role and `get` on `pods/proxy`"
        ),
        _ => format!("failed to read namespace {namespace}: {}", format_error_chain(error)),
    }
}
