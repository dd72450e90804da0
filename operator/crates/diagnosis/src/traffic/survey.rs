//! Collects the input of the merge: pods, Services and the sidecars' reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use crds::{
    mesh::{Direction, MeshReport},
    names::KV_PEERS_PORT,
    policy::SidecarPolicy,
};
use futures::{StreamExt, stream};
use k8s_openapi::{
    api::{
        core::v1::{Pod, Service},
        discovery::v1::EndpointSlice,
    },
    jiff::Timestamp,
};
use kube::{Api, Client, ResourceExt, api::ListParams};
use operator_injection::{
    index::UNFINISHED_PODS_SELECTOR,
    inject::{select::resolve_recorded_policy, services::ServiceInfo},
};
use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Peer, SurveyedPod};
use crate::listing::{scoped_api, visit_all};

pub const OUT_OF_TIME: &str = "the other pods used up the time limit";

const MAX_CONCURRENT_QUERIES: usize = 16;
/// Timeout for one sidecar's report, and for the lookup of one address.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of addresses to look up in other namespaces. The others are shown as they are.
const MAX_ADDRESS_LOOKUPS: usize = 16;

/// Everything that is known about the mesh in some namespaces.
#[derive(Debug, Default)]
pub struct MeshSurvey {
    pub pods: Vec<SurveyedPod>,
    /// Pods of other namespaces that sent plaintext to `pods`.
    pub(super) outside_callers: Vec<SurveyedPod>,
    /// The Services by `NAMESPACE/NAME`.
    pub services: BTreeMap<String, Arc<ServiceInfo>>,
    /// The Services that are called from outside the cluster, each with the setting that exposes it.
    pub exposed_services: BTreeMap<String, &'static str>,
    /// The Services without a usable endpoint. The caller's kernel refuses their calls, so nobody counts them.
    pub empty_services: BTreeSet<String>,
    /// The workloads without pods, each with the Service that would select them.
    pub idle_workloads: Vec<(String, Peer)>,
    /// The Services for which kube-proxy prefers endpoints in the caller's zone.
    pub zonal_services: BTreeSet<String>,
    /// The policies of each namespace, including the cluster policies that select it.
    pub policies: BTreeMap<String, Vec<Arc<SidecarPolicy>>>,
    pub unreachable: Vec<UnreachablePod>,
    /// The period that the reports cover, unless that is the last minute.
    pub window: Option<crds::units::Duration>,
}

/// A meshed pod whose report is missing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct UnreachablePod {
    pub namespace: String,
    pub pod: String,
    pub reason: String,
}

impl MeshSurvey {
    /// Adds the pods that have not terminated. Only one page of complete pods is in memory at a time.
    pub async fn list_pods(&mut self, api: &Api<Pod>, params: &ListParams) -> Result<(), kube::Error> {
        let params = params.clone().fields(UNFINISHED_PODS_SELECTOR);
        visit_all(api, params, |pod| self.pods.push(SurveyedPod::new(pod))).await
    }

    /// Adds the Services of one namespace or of all. Call this after listing the pods, which stand in for the
    /// endpoints if the user may not read EndpointSlices.
    pub async fn list_services(
        &mut self,
        client: &Client,
        namespace: Option<&str>,
    ) -> Result<(), kube::Error> {
        let services = scoped_api::<Service>(client, namespace).list(&ListParams::default()).await?;
        let slices = scoped_api::<EndpointSlice>(client, namespace).list(&ListParams::default()).await.ok();
        let served: Option<BTreeSet<String>> =
            slices.map(|slices| slices.iter().filter_map(served_service).collect());
        for service in services {
            let name = format!("{}/{}", service.namespace().unwrap_or_default(), service.name_any());
            self.add_service(&name, service);
            let Some(info) = self.services.get(&name) else { continue };
            let is_empty = match &served {
                Some(served) => !served.contains(&name),
                None => !info.selector.is_empty() && self.service_pods(&name).is_empty(),
            };
            if is_empty
                && info.external_name.is_none()
                && info.ports.iter().any(|port| port.number != KV_PEERS_PORT)
            {
                self.empty_services.insert(name);
            }
        }
        Ok(())
    }

    /// Adds or replaces a Service, given as `NAMESPACE/NAME`.
    pub fn add_service(&mut self, name: &str, service: Service) {
        let exposure = service.spec.as_ref().and_then(|spec| match spec.type_.as_deref() {
            Some("LoadBalancer") => Some("type LoadBalancer"),
            Some("NodePort") => Some("type NodePort"),
            _ => spec.external_ips.as_ref()?.first().and(Some("externalIPs")),
        });
        self.exposed_services.remove(name);
        self.exposed_services.extend(exposure.map(|exposure| (name.to_owned(), exposure)));
        self.zonal_services.remove(name);
        self.zonal_services.extend(prefers_same_zone(&service).then(|| name.to_owned()));
        self.services.extend(ServiceInfo::parse(service).map(|info| (name.to_owned(), Arc::new(info))));
    }

    pub fn meshed_namespaces(&self) -> BTreeSet<String> {
        self.pods
            .iter()
            .filter(|pod| pod.mesh.capture.is_some())
            .map(|pod| pod.namespace().to_owned())
            .collect()
    }

    pub(crate) fn injected_namespaces(&self) -> BTreeSet<&str> {
        self.pods.iter().filter(|pod| pod.policy_name.is_some()).map(SurveyedPod::namespace).collect()
    }

    /// Gives each meshed pod of the namespace the policy that it was injected with. A second call replaces
    /// the applied policies with proposed ones.
    pub fn set_policies(&mut self, namespace: &str, policies: &[Arc<SidecarPolicy>]) {
        let mut resolved = BTreeMap::new();
        for pod in
            self.pods.iter_mut().filter(|pod| pod.mesh.capture.is_some() && pod.namespace() == namespace)
        {
            let Some(name) = &pod.policy_name else { continue };
            let resolve = || resolve_recorded_policy(policies, namespace, name);
            let policy = resolved.entry(name.clone()).or_insert_with(resolve).clone();
            let applied = std::mem::replace(&mut pod.policy, policy);
            let applied = applied.as_ref().and_then(|policy| policy.spec.mesh.as_ref());
            pod.has_unapplied_rules =
                applied.map(|mesh| &mesh.access).zip(pod.access()).is_some_and(|(old, new)| {
                    (old.default, &old.allow, &old.open) != (new.default, &new.allow, &new.open)
                });
        }
        self.policies.insert(namespace.to_owned(), policies.to_vec());
    }

    /// Fetches the reports of the meshed pods that are selected and have started. `query` returns `None` for
    /// a 404. Pods whose turn has not come within `time_limit` count as unreachable.
    pub async fn query_sidecars<F>(
        &mut self,
        is_selected: impl Fn(&SurveyedPod) -> bool,
        time_limit: Duration,
        query: impl Fn(&SurveyedPod) -> F,
    ) where
        F: Future<Output = Result<Option<MeshReport>, String>>,
    {
        let deadline = Instant::now() + time_limit;
        let mut queries = Vec::new();
        for (index, pod) in self.pods.iter().enumerate() {
            if pod.mesh.capture.is_some() && !pod.ips.is_empty() && is_selected(pod) {
                let response = query(pod);
                // The proxy would only time out.
                let deadline = if pod.state.is_sidecar_down() { Instant::now() } else { deadline };
                queries.push(async move { (index, await_report(response, deadline).await) });
            }
        }
        let mut responses = stream::iter(queries).buffer_unordered(MAX_CONCURRENT_QUERIES);
        while let Some((index, response)) = responses.next().await {
            let pod = &mut self.pods[index];
            match response {
                Ok(report) => pod.report = Some(report),
                Err(reason) => self.unreachable.push(UnreachablePod {
                    namespace: pod.namespace().to_owned(),
                    pod: pod.name.clone(),
                    reason,
                }),
            }
        }
        self.unreachable.sort();
    }

    /// Replaces the reason why a sidecar did not respond wherever its pod's state has the real one.
    pub fn explain_silence(&mut self, now: Timestamp) {
        for pod in &mut self.pods {
            let Some(cause) = pod.state.explain_silence(now) else { continue };
            let mut unreachable = self.unreachable.iter_mut();
            if let Some(entry) =
                unreachable.find(|entry| entry.pod == pod.name && entry.namespace == pod.namespace())
            {
                entry.reason.clone_from(&cause);
            }
            if let Some(Err(reason)) = &mut pod.status {
                *reason = cause;
            }
        }
    }

    /// Looks in all namespaces for the plaintext callers that are not among the pods. Errors are ignored,
    /// because many users may list pods only in their own namespace.
    pub async fn find_outside_callers(&mut self, client: &Client) {
        let edges = self.pods.iter().flat_map(|pod| &pod.report).flat_map(|report| &report.edges);
        let mut addresses: BTreeSet<IpAddr> = edges
            .filter(|edge| edge.key.direction == Direction::Inbound)
            .filter_map(|edge| parse_address(&edge.key.peer))
            .collect();
        for address in self.pods.iter().flat_map(|pod| pod.ips.iter().chain(&pod.node_ip)) {
            addresses.remove(address);
        }
        let api = Api::<Pod>::all(client.clone());
        let mut lookups = Vec::new();
        for address in addresses.into_iter().take(MAX_ADDRESS_LOOKUPS) {
            let fields = format!("status.podIP={address},{UNFINISHED_PODS_SELECTOR}");
            let params = ListParams::default().fields(&fields).match_any();
            let api = api.clone();
            lookups.push(async move { timeout(QUERY_TIMEOUT, api.list(&params)).await.ok()?.ok() });
        }
        let lists = futures::future::join_all(lookups).await;
        self.outside_callers = lists.into_iter().flatten().flatten().map(SurveyedPod::new).collect();
    }

    /// Returns the pods that a Service, given as `NAMESPACE/NAME`, selects.
    pub fn service_pods(&self, service: &str) -> Vec<&SurveyedPod> {
        let (Some(info), Some((namespace, _))) = (self.services.get(service), service.split_once('/')) else {
            return Vec::new();
        };
        self.pods.iter().filter(|pod| pod.namespace() == namespace && info.selects(&pod.labels)).collect()
    }

    /// Returns the Services of a namespace, each as `NAMESPACE/NAME`.
    pub fn services_in<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = (&'a str, &'a ServiceInfo)> + use<'a> {
        let prefix = format!("{namespace}/");
        let services = self.services.range(prefix.clone()..);
        services
            .take_while(move |(name, _)| name.starts_with(&prefix))
            .map(|(name, info)| (name.as_str(), &**info))
    }

    /// Returns the Services that select a pod.
    pub fn pod_services<'a>(
        &'a self,
        pod: &'a SurveyedPod,
    ) -> impl Iterator<Item = (&'a str, &'a ServiceInfo)> {
        self.services_in(pod.namespace()).filter(|(_, info)| info.selects(&pod.labels))
    }

    /// Returns the Services that lead to a port of a pod, starting with the one that outside callers are most
    /// likely to use.
    pub(super) fn port_services<'a>(&'a self, pod: &'a SurveyedPod, port: u16) -> Vec<&'a str> {
        let mut services: Vec<_> = self.pod_services(pod).collect();
        services.retain(|(name, info)| {
            let mut served = pod.served_ports.iter().filter(|served| served.container_port == port);
            info.ports.iter().any(|listed| pod.target_port(listed) == Some(port))
                || served.any(|served| name.rsplit('/').next() == Some(&served.service))
        });
        services.sort_by_key(|(name, info)| (info.headless, !self.exposed_services.contains_key(*name)));
        services.into_iter().map(|(name, _)| name).collect()
    }
}

fn prefers_same_zone(service: &Service) -> bool {
    let is_auto =
        |key: &str| service.annotations().get(key).is_some_and(|mode| mode.eq_ignore_ascii_case("auto"));
    // Every distribution counts, because PreferSameNode falls back to the zone.
    service.spec.as_ref().is_some_and(|spec| spec.traffic_distribution.is_some())
        || is_auto("service.kubernetes.io/topology-mode")
        || is_auto("service.kubernetes.io/topology-aware-hints")
}

/// Returns the slice's Service as `NAMESPACE/NAME`, if the slice has an endpoint that takes connections.
fn served_service(slice: &EndpointSlice) -> Option<String> {
    slice.endpoints.iter().find(|endpoint| {
        endpoint
            .conditions
            .as_ref()
            .is_none_or(|state| state.ready != Some(false) || state.serving == Some(true))
    })?;
    Some(format!("{}/{}", slice.namespace()?, slice.labels().get("kubernetes.io/service-name")?))
}

/// Parses a caller's address. A dual-stack socket reports IPv4 callers as mapped IPv6 addresses.
pub(super) fn parse_address(text: &str) -> Option<IpAddr> {
    text.parse().ok().map(|address: IpAddr| address.to_canonical())
}

async fn await_report(
    response: impl Future<Output = Result<Option<MeshReport>, String>>,
    deadline: Instant,
) -> Result<MeshReport, String> {
    let now = Instant::now();
    if now >= deadline {
        return Err(OUT_OF_TIME.to_owned());
    }
    let response = timeout_at(now + QUERY_TIMEOUT, response).await;
    let report = response.map_err(|_| format!("no response within {} s", QUERY_TIMEOUT.as_secs()))??;
    report.ok_or_else(|| "the pod is gone, or its sidecar runs no mesh".to_owned())
}
