//! Collects the input of the merge: pods, Services and the sidecars' reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use crds::{
    mesh::{Direction, MeshReport},
    policy::SidecarPolicy,
};
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, api::ListParams};
use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};

use super::SurveyedPod;
use crate::{
    index::UNFINISHED_PODS_SELECTOR,
    inject::{select::resolve_recorded_policy, services::ServiceInfo},
};

const PAGE_SIZE: u32 = 500;
const MAX_CONCURRENT_QUERIES: usize = 16;
/// Timeout for one sidecar's report, and for the lookup of one address.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of addresses to look up in other namespaces. The others are shown as they are.
const MAX_ADDRESS_LOOKUPS: usize = 16;

/// Everything that is known about the mesh in some namespaces.
#[derive(Debug, Default)]
pub(crate) struct MeshSurvey {
    pub(crate) pods: Vec<SurveyedPod>,
    /// Pods of other namespaces that sent plaintext to `pods`.
    pub(super) outside_callers: Vec<SurveyedPod>,
    /// The Services by `NAMESPACE/NAME`.
    pub(crate) services: BTreeMap<String, Arc<ServiceInfo>>,
    pub(crate) unreachable: Vec<UnreachablePod>,
}

/// A meshed pod whose report is missing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct UnreachablePod {
    pub(crate) namespace: String,
    pub(crate) pod: String,
    pub(crate) reason: String,
}

impl MeshSurvey {
    /// Adds the pods that have not terminated. Only one page of complete pods is in memory at a time.
    pub(crate) async fn list_pods(&mut self, api: &Api<Pod>) -> Result<(), kube::Error> {
        let mut params = ListParams::default().fields(UNFINISHED_PODS_SELECTOR).limit(PAGE_SIZE);
        loop {
            let page = api.list(&params).await?;
            self.pods.extend(page.items.into_iter().map(SurveyedPod::new));
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(());
            }
        }
    }

    pub(crate) fn meshed_namespaces(&self) -> BTreeSet<String> {
        self.pods.iter().filter(|pod| pod.capture.is_some()).map(|pod| pod.namespace().to_owned()).collect()
    }

    /// Gives each meshed pod of the namespace the policy that it was injected with.
    pub(crate) fn set_policies(&mut self, namespace: &str, policies: &[Arc<SidecarPolicy>]) {
        let mut resolved = BTreeMap::new();
        for pod in self.pods.iter_mut().filter(|pod| pod.capture.is_some() && pod.namespace() == namespace) {
            let Some(name) = &pod.policy_name else { continue };
            let resolve = || resolve_recorded_policy(policies, namespace, name);
            pod.policy = resolved.entry(name.clone()).or_insert_with(resolve).clone();
        }
    }

    /// Fetches the reports of the meshed pods that are selected and have started. `query` returns `None` for
    /// a 404. Pods whose turn has not come within `time_limit` count as unreachable.
    pub(crate) async fn query_sidecars<F>(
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
            if pod.capture.is_some() && !pod.ips.is_empty() && is_selected(pod) {
                let response = query(pod);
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

    /// Looks in all namespaces for the plaintext callers that are not among the pods. Errors are ignored,
    /// because many users may list pods only in their own namespace.
    pub(crate) async fn find_outside_callers(&mut self, client: &Client) {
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
    pub(crate) fn service_pods(&self, service: &str) -> Vec<&SurveyedPod> {
        let (Some(info), Some((namespace, _))) = (self.services.get(service), service.split_once('/')) else {
            return Vec::new();
        };
        self.pods.iter().filter(|pod| pod.namespace() == namespace && info.selects(&pod.labels)).collect()
    }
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
        return Err("the other pods used up the time limit".to_owned());
    }
    let response = timeout_at(now + QUERY_TIMEOUT, response).await;
    let report = response.map_err(|_| format!("no response within {} s", QUERY_TIMEOUT.as_secs()))??;
    report.ok_or_else(|| "the pod is gone, or its sidecar image predates the mesh".to_owned())
}
