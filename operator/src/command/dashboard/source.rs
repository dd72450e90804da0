//! Reads a namespace and its sidecars through the API server.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use crds::{names::labels::MAIN_POLICY_NAME, policy::SidecarPolicy};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, ResourceExt, api::ListParams, core::DeserializeGuard};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use top_view::{CacheObstacle, MetricsSource, MetricsWindow, Report};

use crate::{
    command::cluster::{
        connection::{Connection, ConnectionArgs},
        injected_pods::visit_unfinished_pods,
        pod_proxy::{MAX_CONCURRENT_QUERIES, PodProxy},
    },
    errors::format_error_chain,
    index::{KubePolicySource, UNFINISHED_PODS_SELECTOR},
    status_page::dashboard::{
        DashboardSource, NamespaceDetails, PageContext, PodDetails, PodState, Snapshot,
    },
    traffic::{MeshSurvey, SurveyedPod, fold_edges, merge_edges},
    webhook::PolicySource,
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
            let (mut survey, mut details) = timeout(TIME_LIMIT, self.list_objects(namespace))
                .await
                .map_err(|_| "the API server did not respond in time: check your connection".to_owned())?
                .map_err(|error| describe_list_error(namespace, &error))?;
            self.query_sidecars(namespace, &mut survey, &mut details).await;
            survey.find_outside_callers(&self.client).await;
            let edges = fold_edges(&merge_edges(&survey));
            Ok(Some(Arc::new(Snapshot::new(namespace, &survey, &edges, Some(&details)))))
        }
        .boxed()
    }
}

impl ClusterSource {
    pub(super) fn new(Connection { client, namespace }: Connection, flags: ConnectionArgs) -> Self {
        Self { client, default_namespace: namespace, flags, metrics: Mutex::default() }
    }

    async fn list_objects(&self, namespace: &str) -> Result<(MeshSurvey, NamespaceDetails), kube::Error> {
        let mut survey = MeshSurvey::default();
        let mut details = NamespaceDetails::default();
        // These requests repeat every few seconds, so let the API server answer from its cache.
        let cached = ListParams::default().match_any();
        let pods = Api::<Pod>::namespaced(self.client.clone(), namespace);
        for pod in pods.list(&cached.clone().fields(UNFINISHED_PODS_SELECTOR)).await? {
            details.pods.insert(pod.name_any(), PodDetails { state: pod_state(&pod), metrics: None });
            survey.pods.push(SurveyedPod::new(pod));
        }
        survey.list_services(&self.client, Some(namespace)).await?;
        // The traffic can be shown without the policies, which the user may not be allowed to read.
        let api = Api::<DeserializeGuard<SidecarPolicy>>::namespaced(self.client.clone(), namespace);
        let mut own_policies = Vec::new();
        for policy in api.list(&cached).await.into_iter().flatten().filter_map(|policy| policy.0.ok()) {
            let conditions = policy.status.iter().flat_map(|status| &status.conditions);
            details.conditions.extend(conditions.map(|condition| (policy.name_any(), condition.clone())));
            own_policies.push(Arc::new(policy));
        }
        let source = KubePolicySource { client: self.client.clone(), index: Arc::default() };
        match source.fetch_policies(namespace).await {
            Ok(policies) => survey.set_policies(namespace, &policies),
            Err(_) => survey.set_policies(namespace, &own_policies),
        }
        Ok((survey, details))
    }

    async fn query_sidecars(&self, namespace: &str, survey: &mut MeshSurvey, details: &mut NamespaceDetails) {
        self.metrics.lock().retain(|_, (scraped_at, _)| scraped_at.elapsed() < METRICS_RETENTION);
        let deadline = Instant::now() + TIME_LIMIT;
        let mut scrapes = Vec::new();
        for pod in &survey.pods {
            // A pod on the host network has no addresses of its own.
            let has_started =
                !pod.ips.is_empty() || details.pods.get(&pod.name).is_some_and(|pod| pod.state.is_ready);
            if pod.policy_name.is_some() && has_started {
                let name = pod.name.clone();
                scrapes.push(async move { (self.scrape(namespace, &name, deadline).await, name) });
            }
        }
        let query = |pod: &SurveyedPod| {
            let sidecar = PodProxy::new(&self.client, namespace, &pod.name);
            async move { sidecar.query_mesh().await }
        };
        let scrapes = stream::iter(scrapes).buffer_unordered(MAX_CONCURRENT_QUERIES).collect::<Vec<_>>();
        let (scraped, ()) = futures::join!(scrapes, survey.query_sidecars(|_| true, TIME_LIMIT, query));
        for (metrics, name) in scraped {
            details.pods.entry(name).and_modify(|pod| pod.metrics = Some(metrics));
        }
    }

    async fn scrape(
        &self,
        namespace: &str,
        pod: &str,
        deadline: Instant,
    ) -> Result<(Report, Option<CacheObstacle>), String> {
        if Instant::now() >= deadline {
            return Err("the other pods used up the time limit".to_owned());
        }
        let text =
            PodProxy::new(&self.client, namespace, pod).scrape().await.map_err(|error| error.to_string())?;
        let key = format!("{namespace}/{pod}");
        let mut window = self.metrics.lock().remove(&key).map(|(_, window)| window).unwrap_or_default();
        let report = window.record(&text).map_err(|error| error.to_string());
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

fn pod_state(pod: &Pod) -> PodState {
    let status = pod.status.clone().unwrap_or_default();
    let containers = || status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let terminating = pod.metadata.deletion_timestamp.as_ref().map(|_| "Terminating");
    let waiting =
        containers().find_map(|container| container.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    let mut conditions = status.conditions.iter().flatten();
    PodState {
        is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
        status: terminating.or(waiting).or(status.phase.as_deref()).unwrap_or("Unknown").to_owned(),
        restarts: containers().fold(0, |sum, container| container.restart_count.saturating_add(sum)),
    }
}
