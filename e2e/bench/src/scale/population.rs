//! Populates the cluster with one large namespace and many namespaces of one pod each.

use std::{ops::Range, pin::pin, time::Duration};

use crds::names::annotations::INJECTED_POLICY;
use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod, Service};
use kube::{
    Api, Client, Resource, ResourceExt,
    api::{Patch, PatchParams, PostParams},
    core::DynamicObject,
    discovery::ApiResource,
    runtime::{WatchStreamExt, watcher},
};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::BenchError;

const LARGE_NAMESPACE: &str = "crowd";
/// The label that assigns each pod to a policy.
const TEAM_LABEL: &str = "team";
const NAMESPACE_LABEL: &str = "scale";
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// Maximum time to wait for the operator to finish any step.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct ClusterFixture {
    client: Client,
    policy_count: std::sync::atomic::AtomicUsize,
}

impl ClusterFixture {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, policy_count: 0.into() }
    }

    /// Creates `count` policies in the large namespace. Each selects one team's pods and has its own Service.
    pub(crate) async fn create_policies(&self, count: usize) -> Result<(), BenchError> {
        self.apply("Namespace", "v1", None, LARGE_NAMESPACE, json!({})).await?;
        self.policy_count.store(count, std::sync::atomic::Ordering::Relaxed);
        let services = Api::<Service>::namespaced(self.client.clone(), LARGE_NAMESPACE);
        for_each_concurrently(0..count, async |index| {
            let name = format!("team-{index}");
            let service = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}});
            services.create(&PostParams::default(), &serde_json::from_value(service)?).await?;
            let backend = json!({"service": {"name": name, "port": 80}});
            let selector = json!({"matchLabels": {TEAM_LABEL: name}});
            self.apply(
                "SidecarPolicy",
                "sidecar.io/v1alpha1",
                Some(LARGE_NAMESPACE),
                &name,
                policy_spec(8_000, backend, "podSelector", selector),
            )
            .await
        })
        .await
    }

    /// Creates opted-in pods without a sidecar, as if they predated the webhook.
    pub(crate) async fn create_pods(&self, numbers: Range<usize>) -> Result<(), BenchError> {
        for_each_concurrently(numbers, async |number| {
            self.create_pod(LARGE_NAMESPACE, &format!("pod-{number}"), number, true).await
        })
        .await
    }

    /// Creates one more pod in the first team.
    pub(crate) async fn create_extra_pod(&self, name: &str, opted_in: bool) -> Result<(), BenchError> {
        self.create_pod(LARGE_NAMESPACE, name, 0, opted_in).await
    }

    /// Sends an opted-in pod through admission without storing it, and fails unless it gets a sidecar.
    pub(crate) async fn admit_pod(&self) -> Result<(), BenchError> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), LARGE_NAMESPACE);
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        let pod = pods.create(&dry_run, &self.pod("admitted", 0, true)?).await?;
        if !pod.annotations().contains_key(INJECTED_POLICY) {
            return Err("the webhook did not inject the pod".into());
        }
        Ok(())
    }

    async fn create_pod(
        &self,
        namespace: &str,
        name: &str,
        number: usize,
        opted_in: bool,
    ) -> Result<(), BenchError> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), namespace);
        pods.create(&PostParams::default(), &self.pod(name, number, opted_in)?).await?;
        Ok(())
    }

    fn pod(&self, name: &str, number: usize, opted_in: bool) -> serde_json::Result<Pod> {
        let policies = self.policy_count.load(std::sync::atomic::Ordering::Relaxed);
        let team = format!("team-{}", number % policies);
        let annotations = if opted_in { json!({"sidecar.io/inject": "true"}) } else { json!({}) };
        serde_json::from_value(json!({
            "metadata": {"name": name, "labels": {TEAM_LABEL: team, "app": "web"}, "annotations": annotations},
            "spec": {
                "serviceAccountName": "default",
                "containers": [{"name": "app", "image": "app:1", "ports": [{"containerPort": 8080}]}],
            },
        }))
    }

    /// Creates `count` namespaces with one opted-in pod each.
    pub(crate) async fn create_namespaces(&self, count: usize) -> Result<(), BenchError> {
        let namespaces = Api::<Namespace>::all(self.client.clone());
        for_each_concurrently(0..count, async |index| {
            let name = format!("small-{index}");
            let namespace = json!({"metadata": {"name": name, "labels": {NAMESPACE_LABEL: "small"}}});
            namespaces.create(&PostParams::default(), &serde_json::from_value(namespace)?).await?;
            self.create_pod(&name, "web", 0, true).await
        })
        .await
    }

    /// Applies a cluster policy with a listener on `port` to all the small namespaces.
    pub(crate) async fn apply_cluster_policy(&self, port: u16) -> Result<(), BenchError> {
        let selector = json!({"matchLabels": {NAMESPACE_LABEL: "small"}});
        let body = policy_spec(port, json!({"addresses": ["10.0.0.1:80"]}), "namespaceSelector", selector);
        self.apply("ClusterSidecarPolicy", "sidecar.io/v1alpha1", None, "everywhere", body).await
    }

    /// Waits, using a single watch, until `count` ConfigMaps have a listener on `port`.
    pub(crate) async fn wait_for_config_maps(&self, count: usize, port: u16) -> Result<(), BenchError> {
        let expected = format!("port: {port}");
        let is_written = |map: &ConfigMap| {
            map.data
                .iter()
                .flat_map(|data| data.values())
                .any(|configuration| configuration.contains(&expected))
        };
        let mut written = std::collections::HashSet::new();
        self.watch_until::<ConfigMap>(|map| {
            if is_written(&map) {
                written.insert(map.metadata.namespace);
            }
            written.len() >= count
        })
        .await
    }

    /// Waits until the policy statuses report at least `pods` matched pods in total.
    pub(crate) async fn wait_for_matched_pods(&self, pods: usize) -> Result<(), BenchError> {
        let mut counts = std::collections::HashMap::new();
        self.watch_until::<crds::policy::SidecarPolicy>(|policy| {
            let matched = policy.status.map_or(0, |status| status.pods.matched);
            counts.insert(policy.metadata.name, matched as usize);
            counts.values().sum::<usize>() >= pods
        })
        .await
    }

    async fn watch_until<K>(&self, mut is_done: impl FnMut(K) -> bool) -> Result<(), BenchError>
    where
        K: Resource<DynamicType = ()>
            + Clone
            + std::fmt::Debug
            + serde::de::DeserializeOwned
            + Send
            + 'static,
    {
        let api = Api::<K>::all(self.client.clone());
        let mut objects = pin!(watcher(api, watcher::Config::default()).applied_objects());
        let wait = async {
            while let Some(object) = objects.try_next().await? {
                if is_done(object) {
                    return Ok(());
                }
            }
            Err("the watch ended".into())
        };
        timeout(WAIT_TIMEOUT, wait).await?
    }

    /// Returns the number of requests that the API server has served, excluding watches.
    pub(crate) async fn api_request_count(&self) -> Result<f64, BenchError> {
        let page = self.client.request_text(hyper::Request::get("/metrics").body(Vec::new())?).await?;
        let requests = page.lines().filter(|line| line.starts_with("apiserver_request_total{"));
        let requests = requests.filter(|line| !line.contains("verb=\"WATCH\""));
        Ok(requests.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    async fn apply(
        &self,
        kind: &str,
        api_version: &str,
        namespace: Option<&str>,
        name: &str,
        mut body: Value,
    ) -> Result<(), BenchError> {
        (body["apiVersion"], body["kind"], body["metadata"]) =
            (json!(api_version), json!(kind), json!({"name": name}));
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = ApiResource::from_gvk(&kube::core::GroupVersionKind::gvk(group, version, kind));
        let api = match namespace {
            Some(namespace) => {
                Api::<DynamicObject>::namespaced_with(self.client.clone(), namespace, &resource)
            }
            None => Api::all_with(self.client.clone(), &resource),
        };
        api.patch(name, &PatchParams::apply("scale").force(), &Patch::Apply(body)).await?;
        Ok(())
    }
}

fn policy_spec(port: u16, backend: Value, selector_field: &str, selector_value: Value) -> Value {
    let http = json!([{"name": "web", "port": port, "sites": [{"name": "main", "backends": [backend]}]}]);
    json!({"spec": {selector_field: selector_value, "http": http}})
}

/// Runs `action` for each number, with bounded concurrency.
async fn for_each_concurrently(
    numbers: Range<usize>,
    action: impl AsyncFn(usize) -> Result<(), BenchError>,
) -> Result<(), BenchError> {
    stream::iter(numbers)
        .map(|number| action(number))
        .buffer_unordered(MAX_CONCURRENT_REQUESTS)
        .try_collect()
        .await
}
