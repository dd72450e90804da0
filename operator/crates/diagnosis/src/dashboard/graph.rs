//! Turns the reports of a namespace into the nodes and links that the page shows. Does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
};

use crds::mesh::{EdgeTransport, MeshListenerName};
use itertools::Itertools;
use serde::Serialize;
use top_view::{ListenerProtocol, Report, StoreReport};

use super::{listeners::ListenerSummary, traffic::Traffic};
use crate::{
    diagnosis::Problem,
    sidecars::PodState,
    traffic::{MeshEdge, MeshSurvey, Peer},
};

/// Edges with failures are kept first.
const MAX_EDGES: usize = 2_000;

/// The workloads of one namespace, and their calls.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Graph {
    pub namespace: String,
    /// By `TYPE/NAME`, preceded by the namespace if that is another one.
    pub nodes: BTreeMap<String, Node>,
    links: Vec<Link>,
    omitted_edges: usize,
}

/// The sidecars' metrics by pod. They are read with the viewer's own permissions, so the operator's page lacks them.
pub type PodMetrics = BTreeMap<String, Report>;

/// A workload, or a Service, listener or address that does not stand for exactly one.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    /// Empty for an address.
    namespace: String,
    name: String,
    /// The Services that lead here, as `NAMESPACE/NAME`.
    services: BTreeSet<String>,
    /// The workloads behind a Service that has several.
    members: BTreeSet<String>,
    pub inbound: Option<Traffic>,
    pub outbound: Option<Traffic>,
    pods: Vec<PodSummary>,
    listeners: BTreeMap<String, ListenerSummary>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PodSummary {
    name: String,
    ips: Vec<IpAddr>,
    #[serde(flatten)]
    state: PodState,
    /// `None` without a sidecar.
    policy: Option<String>,
    /// The requests that the pod serves through the mesh.
    inbound: Option<Traffic>,
    store: Option<StoreReport>,
}

/// All calls from one node to another.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Link {
    from: String,
    to: String,
    traffic: Traffic,
    ports: BTreeSet<String>,
    /// Empty outside the mesh.
    security: BTreeSet<&'static str>,
    is_plaintext: bool,
    /// The mesh's connections of protocols other than HTTP.
    tcp: Option<Traffic>,
}

/// An edge of the mesh, and the nodes at its ends.
struct PlacedEdge<'a> {
    from: String,
    to: String,
    edge: &'a MeshEdge,
}

impl Graph {
    pub fn build(
        namespace: &str,
        survey: &MeshSurvey,
        edges: &[MeshEdge],
        metrics: Option<&PodMetrics>,
    ) -> Self {
        let mut graph = Self { namespace: namespace.to_owned(), ..Self::default() };
        if let Some(metrics) = metrics {
            graph.add_workloads(survey, metrics);
        }
        let placed = graph.place_edges(survey, edges);
        graph.add_mesh_traffic(&placed, metrics.is_some());
        graph.add_listener_traffic(survey);
        graph
    }

    /// Returns the node of a problem's subject or, if that is not shown, of its only caller.
    pub(super) fn find_node(&self, problem: &Problem) -> Option<String> {
        let Problem { namespace, subject, caller, .. } = problem;
        let id =
            if *namespace == self.namespace { subject.clone() } else { format!("{namespace}/{subject}") };
        let service = subject.strip_prefix("svc/").map(|name| format!("{namespace}/{name}"));
        let behind_service =
            self.nodes.iter().find(|(_, node)| service.iter().any(|name| node.services.contains(name)));
        let ids = [Some(&id), behind_service.map(|(id, _)| id), caller.as_ref()];
        ids.into_iter().flatten().find(|id| self.nodes.contains_key(*id)).cloned()
    }

    /// Returns the pods with a sidecar that a node stands for, with the ready ones first.
    pub fn injected_pods(&self, id: &str) -> Vec<String> {
        let Some(node) = self.nodes.get(id) else { return Vec::new() };
        let members = node.members.iter().filter_map(|member| self.nodes.get(member));
        let pods = members.chain([node]).flat_map(|node| &node.pods);
        let pods = pods.filter(|pod| pod.policy.is_some()).sorted_by_key(|pod| !pod.state.is_ready);
        pods.map(|pod| pod.name.clone()).collect()
    }

    fn add_node(&mut self, peer: &Peer) -> (String, &mut Node) {
        let id = peer.display_name(Some(&self.namespace));
        let new = || Node { namespace: peer.namespace.clone(), name: peer.name.clone(), ..Node::default() };
        (id.clone(), self.nodes.entry(id).or_insert_with(new))
    }

    fn add_workloads(&mut self, survey: &MeshSurvey, metrics: &PodMetrics) {
        for (service, workload) in &survey.idle_workloads {
            self.add_node(workload).1.services.insert(service.clone());
        }
        for pod in &survey.pods {
            let (_, node) = self.add_node(&pod.workload);
            node.services.extend(survey.pod_services(pod).map(|(name, _)| name.to_owned()));
            let mut summary = PodSummary {
                name: pod.name.clone(),
                ips: pod.ips.clone(),
                state: pod.state.clone(),
                policy: pod.policy_name.clone(),
                inbound: pod.report.as_ref().and_then(Traffic::served_by),
                store: None,
            };
            if let Some(report) = metrics.get(&pod.name) {
                summary.store.clone_from(&report.key_value_store);
                let seconds = report.seconds.unwrap_or_default();
                for listener in &report.listeners {
                    if !matches!(MeshListenerName::parse(&listener.name), Some(MeshListenerName::Inbound(_)))
                    {
                        let has_problem = pod.problems.iter().any(|problem| {
                            problem.failed_calls > 0
                                && problem.listener.as_ref().is_none_or(|name| *name == listener.name)
                        });
                        node.listeners.entry(listener.name.clone()).or_default().add(
                            listener,
                            seconds,
                            has_problem,
                        );
                    }
                }
            }
            node.pods.push(summary);
        }
    }

    /// Adds the nodes at both ends of the namespace's edges.
    fn place_edges<'a>(&mut self, survey: &MeshSurvey, edges: &'a [MeshEdge]) -> Vec<PlacedEdge<'a>> {
        let mut edges: Vec<_> = edges.iter().collect();
        edges.retain(|edge| edge.to.iter().chain([&edge.from]).any(|peer| peer.namespace == self.namespace));
        edges.sort_by_key(|edge| !edge.traffic.counters.is_failing());
        self.omitted_edges = edges.len().saturating_sub(MAX_EDGES);
        edges.truncate(MAX_EDGES);
        let callers: Vec<_> = edges.iter().map(|edge| self.add_node(&edge.from).0).collect();
        let mut services = HashMap::new();
        let mut placed = Vec::new();
        for (edge, from) in edges.into_iter().zip(callers) {
            let to = match (&edge.service, edge.to.first()) {
                (Some(name), _) => {
                    services.entry(name).or_insert_with(|| self.add_service(survey, name)).clone()
                }
                (None, Some(peer)) => self.add_node(peer).0,
                (None, None) => continue,
            };
            placed.push(PlacedEdge { from, to, edge });
        }
        placed
    }

    /// Returns the node of a Service's only workload if that is already shown, or else adds one for the Service.
    fn add_service(&mut self, survey: &MeshSurvey, service: &str) -> String {
        let pods = survey.service_pods(service);
        let idle =
            survey.idle_workloads.iter().filter(|(name, _)| name == service).map(|(_, workload)| workload);
        let workloads = pods.iter().map(|pod| &pod.workload).chain(idle);
        let mut members: BTreeSet<_> =
            workloads.map(|workload| workload.display_name(Some(&self.namespace))).collect();
        if members.len() == 1
            && let Some(id) = members.first()
            && let Some(node) = self.nodes.get_mut(id)
        {
            node.services.insert(service.to_owned());
            return id.clone();
        }
        members.retain(|id| self.nodes.contains_key(id));
        let (namespace, name) = service.split_once('/').unwrap_or(("", service));
        let peer = Peer { namespace: namespace.to_owned(), name: format!("svc/{name}"), account: None };
        let (id, node) = self.add_node(&peer);
        node.services.insert(service.to_owned());
        node.members = members;
        id
    }

    fn add_mesh_traffic(&mut self, placed: &[PlacedEdge<'_>], has_latency: bool) {
        let sum = |edges: &[&MeshEdge]| match Traffic::from_edges(edges) {
            traffic if has_latency => traffic,
            traffic => Traffic { p50: None, p99: None, ..traffic },
        };
        let mut by_link = BTreeMap::<_, Vec<_>>::new();
        let mut by_caller = HashMap::<_, Vec<_>>::new();
        let mut by_callee = HashMap::<_, Vec<_>>::new();
        for PlacedEdge { from, to, edge } in placed {
            by_link.entry((from, to)).or_default().push(*edge);
            by_caller.entry(from).or_default().push(*edge);
            by_callee.entry(to).or_default().push(*edge);
        }
        for (id, node) in &mut self.nodes {
            node.outbound = by_caller.get(id).map(|edges| sum(edges));
            node.inbound = by_callee.get(id).map(|edges| sum(edges));
            // The edges end at the Service if it has other workloads too.
            if node.inbound.is_none() {
                for traffic in
                    node.pods.iter().filter_map(|pod| pod.inbound).filter(|traffic| traffic.calls > 0.0)
                {
                    node.inbound.get_or_insert_default().add(traffic);
                }
            }
        }
        for ((from, to), edges) in by_link {
            let mut tcp = edges.clone();
            tcp.retain(|edge| edge.traffic.counters.requests_per_second.is_none());
            self.links.push(Link {
                from: from.clone(),
                to: to.clone(),
                traffic: sum(&edges),
                ports: edges.iter().map(|edge| edge.format_port()).collect(),
                security: edges.iter().map(|edge| edge.format_security()).collect(),
                is_plaintext: edges
                    .iter()
                    .any(|edge| edge.is_plaintext() || edge.transport == EdgeTransport::Rejected),
                tcp: (!tcp.is_empty()).then(|| sum(&tcp)),
            });
        }
    }

    /// Adds links for the policies' listeners, except where the mesh has counted the same calls.
    fn add_listener_traffic(&mut self, survey: &MeshSurvey) {
        let workloads: HashMap<_, _> =
            survey.pods.iter().flat_map(|pod| pod.ips.iter().map(|ip| (*ip, &pod.workload))).collect();
        let mut calls = Vec::new();
        for (from, node) in &self.nodes {
            for (name, listener) in &node.listeners {
                if MeshListenerName::parse(name).is_some() {
                    continue;
                }
                let outside = || Peer { name: format!("listener/{name}"), ..Peer::default() };
                // The cache or its group has served all of these reads.
                if listener.cache.is_some()
                    && listener.traffic.calls > 0.0
                    && listener.backends.values().all(|backend| backend.traffic.is_idle())
                {
                    calls.push((from.clone(), outside(), "cache".to_owned(), listener.traffic));
                }
                for (address, backend) in &listener.backends {
                    let Ok(address) = address.parse::<SocketAddr>() else { continue };
                    let workload = workloads.get(&address.ip()).copied();
                    let is_counted = listener.protocol != ListenerProtocol::Udp
                        && self.has_mesh_link(from, workload, address, backend.pod.is_some());
                    if is_counted || address.ip().is_loopback() || backend.traffic.is_idle() {
                        continue;
                    }
                    calls.push((
                        from.clone(),
                        workload.cloned().unwrap_or_else(outside),
                        address.port().to_string(),
                        backend.traffic,
                    ));
                }
            }
        }
        for (from, callee, port, traffic) in calls {
            let (to, node) = self.add_node(&callee);
            node.inbound.get_or_insert_default().add(traffic);
            if let Some(node) = self.nodes.get_mut(&from) {
                node.outbound.get_or_insert_default().add(traffic);
            }
            let index = self.links.iter().position(|link| link.from == from && link.to == to);
            let index = index.unwrap_or_else(|| {
                self.links.push(Link { from, to, ..Link::default() });
                self.links.len() - 1
            });
            self.links[index].traffic.add(traffic);
            self.links[index].ports.insert(port);
        }
    }

    /// Returns `true` if the mesh reports calls to a backend: to its workload, its address or, for a pod that is not
    /// listed, to that port in another namespace.
    fn has_mesh_link(&self, from: &str, callee: Option<&Peer>, address: SocketAddr, is_pod: bool) -> bool {
        let port = address.port().to_string();
        let links = self.links.iter().filter(|link| link.from == from && link.ports.contains(&port));
        links.filter_map(|link| self.nodes.get_key_value(&link.to)).any(|(id, node)| match callee {
            Some(callee) => *id == callee.name || node.members.contains(&callee.name),
            None => *id == address.ip().to_string() || is_pod && node.namespace != self.namespace,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use top_view::MetricsWindow;

    use super::*;
    use crate::traffic::testing::{inbound, outbound, pod};

    #[tokio::test]
    async fn pod_rate_omits_health_checks() {
        let edges =
            [inbound("shop/web", "cart", json!({"requests": 60})), outbound("db", json!({"requests": 7}))];
        let mut survey = MeshSurvey::default();
        survey.add_pod(pod("cart", 1, "HostsFile"), Some(&edges));
        let listener = MeshListenerName::Inbound("8080");
        let scrape = format!("sidecar_http_requests_total{{listener=\"{listener}\"}} 500\n# EOF\n");
        let metrics = [("cart-1".to_owned(), MetricsWindow::default().record(&scrape).unwrap())].into();
        let graph = Graph::build("shop", &survey, &[], Some(&metrics));
        assert_eq!(graph.nodes["deploy/cart"].pods[0].inbound.unwrap().rate, Some(1.0));
    }
}
