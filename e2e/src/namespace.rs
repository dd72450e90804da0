//! Per-scenario namespaces, which let scenarios run concurrently, and helpers for working in them.

use std::{
    collections::BTreeMap,
    env,
    net::IpAddr,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, anyhow};
use crds::{
    names::labels,
    policy::{SidecarPolicy, conditions},
};
use http_body_util::BodyExt;
use k8s_openapi::{
    NamespaceResourceScope,
    api::{
        apps::v1::Deployment,
        core::v1::{self, ContainerStatus, Pod},
    },
};
use kube::{
    Api, Client, Resource, ResourceExt,
    api::{DeleteParams, ListParams, LogParams, ObjectMeta, PostParams},
    client::Body,
};
use serde_json::{Value, json};
use testkit::eventually;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{Mutex, Semaphore, SemaphorePermit},
    time::sleep,
};

use crate::{Cluster, CommandOutput, Operator, diagnosis};

/// Maximum number of scenarios that run at once. More would only compete for CPU.
const MAX_CONCURRENT_SCENARIOS: u32 = 3;
static SCENARIO_PERMITS: Semaphore = Semaphore::const_new(MAX_CONCURRENT_SCENARIOS as usize);

/// Timeout for pods to become ready. It allows for image pulls, scheduling and a rolling update of a dozen
/// pods on a busy machine.
pub(crate) const POD_TIMEOUT: Duration = Duration::from_secs(480);

/// A namespace and the cluster it is in.
pub struct Namespace {
    pub cluster: Cluster,
    pub name: String,
}

/// Runs a scenario in its own namespace, with the operator installed. Set E2E_KEEP=1 to keep the namespace
/// after a failure.
pub async fn with_namespace(test: &str, scenario: impl AsyncFnOnce(&Namespace) -> Result<()>) -> Result<()> {
    run_scenario(test, &[], SCENARIO_PERMITS.acquire().await?, scenario).await
}

/// Like [`with_namespace`], but runs exclusively. Use it for scenarios that disrupt the whole cluster.
pub async fn with_exclusive_cluster(
    test: &str,
    scenario: impl AsyncFnOnce(&Namespace) -> Result<()>,
) -> Result<()> {
    with_operator_values(&[], test, scenario).await
}

/// Like [`with_exclusive_cluster`], with the operator installed using the given chart values.
pub async fn with_operator_values(
    values: &[&str],
    test: &str,
    scenario: impl AsyncFnOnce(&Namespace) -> Result<()>,
) -> Result<()> {
    run_scenario(test, values, wait_for_idle_cluster().await, scenario).await
}

/// Lets concurrent scenarios go first. Queueing for all permits would block them until the slowest running one
/// has ended.
async fn wait_for_idle_cluster() -> SemaphorePermit<'static> {
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let _first_in_queue = QUEUE.lock().await;
    loop {
        if let Ok(permits) = SCENARIO_PERMITS.try_acquire_many(MAX_CONCURRENT_SCENARIOS) {
            return permits;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

async fn run_scenario(
    test: &str,
    values: &[&str],
    _permit: SemaphorePermit<'_>,
    scenario: impl AsyncFnOnce(&Namespace) -> Result<()>,
) -> Result<()> {
    let cluster = Cluster::connect().await?;
    Operator::new(&cluster).ensure_installed(values).await?;
    Namespace::create_and_run(cluster, unique_name(test), BTreeMap::new(), scenario).await
}

impl Namespace {
    async fn create_and_run(
        cluster: Cluster,
        name: String,
        labels: BTreeMap<String, String>,
        scenario: impl AsyncFnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        let metadata = ObjectMeta { name: Some(name.clone()), labels: Some(labels), ..ObjectMeta::default() };
        let namespace = Self { cluster, name };
        let namespaces = Api::<v1::Namespace>::all(namespace.cluster.client.clone());
        namespaces
            .create(&PostParams::default(), &v1::Namespace { metadata, ..v1::Namespace::default() })
            .await?;
        // The default ServiceAccount, which every pod uses, is created asynchronously.
        let accounts = namespace.api::<v1::ServiceAccount>();
        // After an API server outage, controllers may be in backoff for up to a minute.
        eventually(Duration::from_secs(120), "the namespace has its default ServiceAccount", async || {
            Ok(accounts.get_opt("default").await?)
        })
        .await?;
        let mut result = scenario(&namespace).await;
        if let Err(error) = result {
            // Put the cause first, because long reports are truncated at the end.
            result = Err(anyhow!("{error:#}\n{}", diagnosis::collect_diagnostics(&namespace).await));
            if env::var_os("E2E_KEEP").is_some() {
                return result;
            }
        }
        // Do not wait for the deletion to finish. Ignore NotFound, because the scenario may have deleted the
        // namespace itself.
        match namespaces.delete(&namespace.name, &DeleteParams::background()).await {
            Err(kube::Error::Api(status)) if status.is_not_found() => result,
            deleted => result.and(deleted.map(drop).context("cannot delete the namespace")),
        }
    }

    /// Runs part of a scenario with an additional namespace.
    pub async fn with_extra_namespace(
        &self,
        labels: &[(&str, &str)],
        scenario: impl AsyncFnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Box::pin(Self::create_and_run(self.cluster.clone(), unique_name("other"), labels, scenario)).await
    }

    /// Runs part of a scenario in the namespace that a third party's manifests name. Fails if that namespace
    /// is in use.
    pub async fn with_named_namespace(
        &self,
        name: &str,
        scenario: impl AsyncFnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        let namespaces = Api::<v1::Namespace>::all(self.cluster.client.clone());
        eventually(POD_TIMEOUT, &format!("the previous run's namespace {name} is deleted"), async || {
            let previous = namespaces.get_opt(name).await?;
            Ok(previous.and_then(|previous| previous.metadata.deletion_timestamp).is_none().then_some(()))
        })
        .await?;
        Box::pin(Self::create_and_run(self.cluster.clone(), name.to_owned(), BTreeMap::new(), scenario)).await
    }

    pub fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.cluster.client.clone(), &self.name)
    }

    pub async fn kubectl(&self, arguments: &[&str], input: &str) -> Result<CommandOutput> {
        self.cluster.kubectl(&[&["-n", &self.name], arguments].concat(), input).await
    }

    /// Runs `kubectl sidecar ARGUMENTS` in this namespace, requires it to succeed, and returns its stdout.
    pub async fn plugin(&self, arguments: &str) -> Result<String> {
        let script = format!("kubectl sidecar {arguments} -n {}", self.name);
        Ok(self.cluster.shell_with_plugin(&script).await?.require_success()?.stdout)
    }

    /// Runs a command in a pod's container `app`, requires it to succeed, and returns its stdout.
    pub async fn exec(&self, pod: &str, command: &[&str]) -> Result<String> {
        let arguments = [&["exec", pod, "-c", "app", "--"], command].concat();
        Ok(self.kubectl(&arguments, "").await?.require_success()?.stdout)
    }

    /// Applies all objects in one `kubectl apply` call and returns its output, even if it is rejected.
    pub async fn try_apply(&self, objects: &[Value]) -> Result<CommandOutput> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.kubectl(&["apply", "-f", "-"], &list.to_string()).await
    }

    /// Runs `kubectl apply`, requires it to succeed, and returns the warnings.
    pub async fn apply(&self, objects: &[Value]) -> Result<String> {
        Ok(self.try_apply(objects).await?.require_success()?.stderr)
    }

    /// Labels the namespace so that all new pods get a sidecar.
    pub async fn enable_injection(&self) -> Result<()> {
        let label = format!("{}={}", labels::INJECT, labels::INJECT_ENABLED);
        self.kubectl(&["label", "namespace", &self.name, &label], "").await?.require_success().map(drop)
    }

    /// Applies a policy and waits until it is Ready.
    pub async fn apply_policy(&self, policy: &Value) -> Result<SidecarPolicy> {
        self.apply(std::slice::from_ref(policy)).await?;
        let name = policy["metadata"]["name"].as_str().context("policy has no name")?;
        self.wait_for_condition(name, conditions::READY, "True").await.map(|(policy, _)| policy)
    }

    /// Waits until a condition has the given status for the policy's current generation. Returns the policy
    /// and the condition's message.
    pub async fn wait_for_condition(
        &self,
        policy: &str,
        kind: &str,
        status: &str,
    ) -> Result<(SidecarPolicy, String)> {
        let policies = self.api::<SidecarPolicy>();
        let description = format!("policy {policy} has condition {kind}={status}");
        eventually(Duration::from_secs(30), &description, async || {
            let policy = policies.get(policy).await?;
            let conditions =
                policy.status.as_ref().map(|status| status.conditions.clone()).unwrap_or_default();
            let matching = conditions.into_iter().find(|condition| {
                condition.type_ == kind
                    && condition.status == status
                    && condition.observed_generation == policy.metadata.generation
            });
            Ok(matching.map(|condition| (policy, condition.message)))
        })
        .await
    }

    /// Lists the pods that match a label selector.
    pub async fn pods(&self, selector: &str) -> Result<Vec<Pod>> {
        Ok(self.api::<Pod>().list(&ListParams::default().labels(selector)).await?.items)
    }

    /// Waits until all pods of a Deployment are up to date and ready, and returns them.
    pub async fn wait_for_rollout(&self, deployment: &str) -> Result<Vec<Pod>> {
        let deployments = self.api::<Deployment>();
        eventually(POD_TIMEOUT, &format!("Deployment {deployment} is rolled out"), async || {
            let current = deployments.get(deployment).await?;
            let mut pods = self.pods(&format!("app={deployment}")).await?;
            pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
            // Count the pods too, because the Deployment status may not reflect a recent deletion yet. Allow
            // extra pods, since unrelated ones may have the same label.
            let desired = current.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
            let all_ready = usize::try_from(desired).is_ok_and(|desired| desired <= pods.len())
                && pods.iter().all(|pod| has_condition(pod, "Ready"));
            Ok((is_rolled_out(&current) && all_ready).then_some(pods))
        })
        .await
    }

    pub async fn wait_for_pod_ready(&self, pod: &str) -> Result<Pod> {
        self.wait_for_pod(pod, "is ready", |pod| has_condition(pod, "Ready")).await
    }

    pub async fn wait_for_pod(
        &self,
        pod: &str,
        description: &str,
        condition: impl Fn(&Pod) -> bool,
    ) -> Result<Pod> {
        let pods = self.api::<Pod>();
        eventually(POD_TIMEOUT, &format!("pod {pod} {description}"), async || {
            Ok(Some(pods.get(pod).await?).filter(|pod| condition(pod)))
        })
        .await
    }

    pub async fn wait_for_pod_deleted(&self, pod: &str) -> Result<()> {
        let pods = self.api::<Pod>();
        eventually(POD_TIMEOUT, &format!("pod {pod} is deleted"), async || {
            Ok(pods.get_opt(pod).await?.is_none().then_some(()))
        })
        .await
    }

    /// Sends SIGKILL to a container, and waits until the kubelet has restarted it.
    pub async fn kill_container(&self, pod: &str, container: &str) -> Result<()> {
        let running = self.wait_for_pod_ready(pod).await?;
        let status = container_status(&running, container).context("the container has no status")?;
        let id = status.container_id.as_deref().context("the container has no ID")?;
        self.cluster.run_cluster_script(&["kill-container", id]).await?;
        let has_restarted = |pod: &Pod| {
            container_status(pod, container).is_some_and(|now| now.restart_count > status.restart_count)
                && has_condition(pod, "Ready")
        };
        self.wait_for_pod(pod, "has restarted its container", has_restarted).await.map(drop)
    }

    /// Installs an nftables rule in a pod, ahead of any address translation. It replaces the hook's previous rule.
    pub async fn set_packet_filter(&self, pod: &Pod, hook: &str, rule: &str) -> Result<()> {
        let chain = format!("inet test {hook}");
        let commands = format!(
            "add table inet test; add chain {chain} {{ type filter hook {hook} priority raw; }}; \
             flush chain {chain}; add rule {chain} {rule}"
        );
        self.cluster
            .run_cluster_script(&["inside", &pod_ip(pod)?.to_string(), "nft", &commands])
            .await
            .map(drop)
    }

    /// Force-deletes all pods, one request each. The API server times out a request after a minute, which is
    /// too short to delete hundreds of pods at once.
    pub async fn delete_pods(&self) -> Result<()> {
        let pods = self.api::<Pod>();
        let no_grace_period = DeleteParams::default().grace_period(0);
        for pod in pods.list_metadata(&ListParams::default()).await? {
            match pods.delete(&pod.name_any(), &no_grace_period).await {
                // The pod garbage collector may have deleted this unscheduled pod first.
                Err(kube::Error::Api(status)) if status.is_not_found() => {}
                deleted => deleted.map(drop).with_context(|| format!("cannot delete {}", pod.name_any()))?,
            }
        }
        eventually(POD_TIMEOUT, "all pods are deleted", async || {
            Ok(pods.list_metadata(&ListParams::default().limit(1)).await?.items.is_empty().then_some(()))
        })
        .await
    }

    /// Sends a GET request to a pod's port through the API server proxy.
    pub async fn http_get(&self, pod: &str, port: u16, path: &str) -> Result<(u16, String)> {
        self.send_get(&self.cluster.client, pod, port, path).await
    }

    /// Sends a GET through a port-forward, which reaches the pod from loopback. Returns the raw response.
    pub async fn forwarded_get(&self, pod: &str, port: u16, path: &str) -> Result<String> {
        let mut forward = self.api::<Pod>().portforward(pod, &[port]).await?;
        let mut stream = forward.take_stream(port).context("the port-forward has no stream")?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    /// Returns `true` if a GET to the pod's port through the API server proxy gets a 5xx status. The request
    /// is not retried.
    pub async fn is_unreachable(&self, pod: &str, port: u16) -> Result<bool> {
        Ok(self.send_get(&self.cluster.no_retry_client, pod, port, "/").await?.0 >= 500)
    }

    async fn send_get(&self, client: &Client, pod: &str, port: u16, path: &str) -> Result<(u16, String)> {
        let url = format!("/api/v1/namespaces/{}/pods/{pod}:{port}/proxy{path}", self.name);
        let request = http::Request::get(url).body(Body::empty())?;
        let response = client.send(request).await?;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await?.to_bytes();
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }

    /// Returns the annotations that webhooks added to the audit event for a pod's creation. Requires a
    /// standalone API server.
    pub async fn audit_annotations(&self, pod: &str) -> Result<BTreeMap<String, String>> {
        eventually(
            Duration::from_secs(15),
            &format!("the audit log has an event for pod {pod}"),
            async || {
                let log = self.cluster.audit_log().await?;
                let events = log.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
                let mut pod_events = events.filter(|event| {
                    let object = &event["objectRef"];
                    object["namespace"] == self.name.as_str() && object["name"] == pod
                });
                let event = pod_events.next();
                Ok(event
                    .map(|mut event| serde_json::from_value(event["annotations"].take()).unwrap_or_default()))
            },
        )
        .await
    }

    pub async fn logs(&self, pod: &str, container: &str) -> Result<String> {
        let parameters = LogParams { container: Some(container.to_owned()), ..LogParams::default() };
        Ok(self.api::<Pod>().logs(pod, &parameters).await?)
    }
}

pub(crate) fn is_rolled_out(deployment: &Deployment) -> bool {
    let desired = deployment.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    deployment.status.as_ref().is_some_and(|status| {
        let matches_desired = |count: Option<i32>| count.unwrap_or(0) == desired;
        status.observed_generation >= deployment.metadata.generation
            && matches_desired(status.replicas)
            && matches_desired(status.updated_replicas)
            && matches_desired(status.ready_replicas)
    })
}

pub fn container_status<'a>(pod: &'a Pod, container: &str) -> Option<&'a ContainerStatus> {
    let status = pod.status.as_ref()?;
    let mut statuses = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    statuses.find(|status| status.name == container)
}

/// Returns a pod's address in the cluster's primary IP family.
pub fn pod_ip(pod: &Pod) -> Result<IpAddr> {
    let ip = pod.status.as_ref().and_then(|status| status.pod_ip.as_ref());
    Ok(ip.with_context(|| format!("pod {} has no IP", pod.name_any()))?.parse()?)
}

pub fn has_condition(pod: &Pod, kind: &str) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().any(|condition| condition.type_ == kind && condition.status == "True")
}

/// Returns a name with a time-based suffix, which differs between namespaces and between runs.
fn unique_name(test: &str) -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    format!("e2e-{test}-{:x}", now.as_nanos() & 0xffff_ffff)
}
