//! Merges reports into edges between workloads, counting each call once.
//!
//! Both sidecars report a call over mutual TLS. The caller's report is preferred, because it names the
//! workload and includes the calls that never arrived. The callee's report adds the denials of
//! Permissive mode and the requests inside relayed connections, and stands in for callers that did not report.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
};

use crds::{
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
    settings::MeshMode,
};
use k8s_openapi::jiff::Timestamp;
use operator_injection::sidecar_report::sanitize;
use serde::Serialize;

use super::{
    MeshSurvey, Peer, SurveyedPod, TrafficCounters, TrafficSummary, survey::parse_address,
    verdict::ObservedCall,
};

/// The lowest port that Linux assigns by default to a socket that asks for any.
const MIN_RANDOM_PORT: u16 = 32768;

/// The calls from one workload to one port of a Service, over one transport.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MeshEdge {
    pub from: Peer,
    pub from_pods: BTreeSet<String>,
    pub to: BTreeSet<Peer>,
    /// The Service as `NAMESPACE/NAME`, or `None` for a direct call to a port that no Service leads to.
    pub service: Option<String>,
    pub port: u16,
    pub transport: EdgeTransport,
    pub security: &'static str,
    /// `None` if that cannot be determined.
    pub fails_in_strict: Option<bool>,
    /// Whether only rules with `requests` admit the caller.
    #[serde(skip)]
    pub is_limited_to_requests: bool,
    /// Whether only the callee can tell which requests failed, and its report is missing.
    #[serde(skip)]
    pub lacks_request_counts: bool,
    /// Whether a listener in each caller saw the requests, and reports their problems itself.
    #[serde(skip)]
    pub(crate) is_judged_by_caller: bool,
    /// Whether the port is undeclared, and in the range that the kernel assigns.
    #[serde(skip)]
    pub has_random_port: bool,
    /// The number of ports that [`fold_edges`](super::fold_edges) has combined.
    #[serde(skip)]
    pub(super) port_count: usize,
    #[serde(flatten)]
    pub traffic: TrafficSummary,
}

/// The properties of an edge that both of its sidecars know.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Link {
    service: Option<String>,
    port: u16,
    transport: EdgeTransport,
    /// The accounts are empty without mutual TLS.
    caller_account: String,
    callee_account: String,
    /// The called workload or address, if neither a Service nor an account identifies it.
    callee: Option<Peer>,
}

#[derive(Default)]
struct LinkReports<'a> {
    by_caller: BTreeMap<Peer, Observation<'a>>,
    /// The callees' view of calls over mutual TLS.
    inbound: Option<Observation<'a>>,
}

#[derive(Default)]
struct Observation<'a> {
    counters: TrafficCounters,
    caller_pods: Vec<&'a SurveyedPod>,
    sources: BTreeSet<IpAddr>,
    /// Whether a caller relayed connections without looking at their requests.
    is_relayed: bool,
    /// Whether a caller reported requests, which only its listeners see.
    has_listener: bool,
    /// The pods that reported the calls as inbound.
    callee_pods: Vec<&'a SurveyedPod>,
}

struct EdgeMerger<'a> {
    survey: &'a MeshSurvey,
    links: BTreeMap<Link, LinkReports<'a>>,
    /// The plaintext calls that their callers reported, by workload, Service or address, and container port.
    reported_plaintext: BTreeMap<(&'a Peer, String, u16), BTreeSet<Link>>,
    pods_by_address: HashMap<IpAddr, &'a SurveyedPod>,
    pods_by_account: HashMap<&'a str, Vec<&'a SurveyedPod>>,
}

/// Returns the edges, sorted by caller.
pub fn merge_edges(survey: &MeshSurvey) -> Vec<MeshEdge> {
    let mut merger = EdgeMerger::new(survey);
    // Outbound edges come first, because they decide which inbound plaintext is already counted.
    for direction in [Direction::Outbound, Direction::Inbound] {
        for pod in &survey.pods {
            let Some(report) = &pod.report else { continue };
            for edge in report.edges.iter().filter(|edge| edge.key.direction == direction) {
                let observation = match (direction, edge.key.transport) {
                    (Direction::Outbound, _) => Some(merger.observe_outbound(pod, &edge.key)),
                    (_, EdgeTransport::Bypassed | EdgeTransport::Plaintext | EdgeTransport::Rejected) => {
                        merger.observe_inbound_plaintext(pod, &edge.key)
                    }
                    _ => Some(merger.observe_inbound_tunnel(pod, &edge.key)),
                };
                if let Some(observation) = observation {
                    observation.counters.add(&TrafficCounters::from_edge(edge, report));
                }
            }
        }
    }
    let mut edges = Vec::new();
    for (link, reports) in std::mem::take(&mut merger.links) {
        let observations = merger.reconcile_sides(&link, reports);
        edges.extend(observations.into_iter().map(|(from, seen)| merger.build_edge(&link, from, seen)));
    }
    edges.sort_by(|left, right| left.from.cmp(&right.from));
    edges
}

/// Adds up the traffic of each called Service.
pub fn summarize_services(edges: &[MeshEdge]) -> BTreeMap<&str, TrafficSummary> {
    let mut services = BTreeMap::<&str, TrafficCounters>::new();
    for edge in edges {
        let Some(service) = &edge.service else { continue };
        services.entry(service).or_default().add(&edge.traffic.counters);
    }
    services.into_iter().map(|(service, counters)| (service, counters.summarize())).collect()
}

impl MeshEdge {
    pub fn format_port(&self) -> String {
        match (self.port_count, self.port) {
            (1, 0) => "other".to_owned(),
            (1, port) => port.to_string(),
            (count, _) => format!("{count} random"),
        }
    }

    pub fn is_plaintext(&self) -> bool {
        self.transport.is_plaintext() && !self.traffic.counters.is_encrypted()
    }

    /// Returns `security` for a reader, to whom "refused" would suggest that the calls failed.
    pub fn format_security(&self) -> &'static str {
        if self.transport == EdgeTransport::Refused && self.is_plaintext() {
            "plain (server not meshed)"
        } else {
            self.security
        }
    }

    pub fn format_strict_outcome(&self) -> &'static str {
        match self.fails_in_strict {
            Some(true) => "fails",
            Some(false) => "works",
            None => "unknown",
        }
    }
}

impl Link {
    fn new(service: &str, port: u16, transport: EdgeTransport, accounts: [&str; 2]) -> Self {
        let [caller_account, callee_account] = accounts
            .map(|account| if transport == EdgeTransport::Tls { sanitize(account) } else { String::new() });
        let service = (!service.is_empty()).then(|| sanitize(service));
        Self { service, port, transport, caller_account, callee_account, callee: None }
    }
}

impl<'a> EdgeMerger<'a> {
    fn new(survey: &'a MeshSurvey) -> Self {
        let mut pods_by_account = HashMap::<_, Vec<_>>::new();
        for pod in survey.pods.iter().filter(|pod| pod.mesh.capture.is_some() && !pod.ips.is_empty()) {
            pods_by_account.entry(pod.account()).or_default().push(pod);
        }
        let pods = survey.outside_callers.iter().chain(&survey.pods);
        let pods_by_address = pods.flat_map(|pod| pod.ips.iter().map(move |ip| (*ip, pod))).collect();
        Self {
            survey,
            links: BTreeMap::new(),
            reported_plaintext: BTreeMap::new(),
            pods_by_address,
            pods_by_account,
        }
    }

    fn observe_outbound(&mut self, pod: &'a SurveyedPod, key: &EdgeKey) -> &mut Observation<'a> {
        let port = match key.transport {
            EdgeTransport::Bypassed | EdgeTransport::NoBackend | EdgeTransport::ClusterIp => {
                self.container_port(&key.service, key.port)
            }
            _ => None,
        };
        let port = port.unwrap_or(key.port);
        let mut link = Link::new(&key.service, port, key.transport, [pod.account(), &key.peer]);
        if key.service.is_empty() && key.transport != EdgeTransport::Tls {
            link.callee = Some(self.name_address(&key.peer));
        }
        if key.transport.is_plaintext() {
            let target = if key.service.is_empty() { &key.peer } else { &key.service };
            self.reported_plaintext
                .entry((&pod.workload, target.clone(), port))
                .or_default()
                .insert(link.clone());
        }
        let observation =
            self.links.entry(link).or_default().by_caller.entry(pod.workload.clone()).or_default();
        observation.caller_pods.push(pod);
        observation.sources.extend(pod.ips.first());
        observation.is_relayed |= key.protocol == EdgeProtocol::Tcp;
        observation.has_listener |= key.protocol == EdgeProtocol::Http;
        observation
    }

    fn observe_inbound_tunnel(&mut self, pod: &'a SurveyedPod, key: &EdgeKey) -> &mut Observation<'a> {
        let link = Link::new(&key.service, key.port, key.transport, [&key.peer, pod.account()]);
        let observation = self.links.entry(link).or_default().inbound.get_or_insert_default();
        observation.callee_pods.push(pod);
        observation
    }

    /// Returns `None` if the caller has reported the calls itself.
    fn observe_inbound_plaintext(
        &mut self,
        pod: &'a SurveyedPod,
        key: &EdgeKey,
    ) -> Option<&mut Observation<'a>> {
        let services = self.survey.port_services(pod, key.port);
        let address = parse_address(&key.peer);
        let caller = address.and_then(|ip| self.pods_by_address.get(&ip).copied());
        if let Some(caller) = caller {
            let targets =
                services.iter().map(|name| (*name).to_owned()).chain(pod.ips.iter().map(IpAddr::to_string));
            let reported = targets
                .filter_map(|target| self.reported_plaintext.get(&(&caller.workload, target, key.port)));
            for link in reported.flatten() {
                // A count replaces a sample, and only the callee knows that it rejected a connection.
                match (link.transport, key.transport) {
                    (EdgeTransport::Refused, EdgeTransport::Rejected) => {}
                    (EdgeTransport::Bypassed, EdgeTransport::Plaintext) | (_, EdgeTransport::Rejected) => {
                        self.links.get_mut(link)?.by_caller.remove(&caller.workload);
                    }
                    _ => return None,
                }
            }
        }
        let mut link =
            Link::new(services.first().copied().unwrap_or_default(), key.port, key.transport, ["", ""]);
        link.callee = services.is_empty().then(|| pod.workload.clone());
        let from = self.name_address(&key.peer);
        let observation = self.links.entry(link).or_default().by_caller.entry(from).or_default();
        observation.caller_pods.extend(caller);
        observation.sources.extend(address);
        observation.callee_pods.push(pod);
        Some(observation)
    }

    /// Returns the workload or node that has an address, or else the address itself.
    fn name_address(&self, text: &str) -> Peer {
        let address = parse_address(text);
        if let Some(pod) = address.and_then(|ip| self.pods_by_address.get(&ip)) {
            return pod.workload.clone();
        }
        let mut pods = self.survey.pods.iter().chain(&self.survey.outside_callers);
        let neighbor = address.and_then(|ip| pods.find(|pod| pod.node_ip == Some(ip)));
        let name = neighbor.map_or_else(|| sanitize(text), |pod| format!("node/{}", pod.node_name));
        Peer { name, ..Peer::default() }
    }

    fn container_port(&self, service: &str, service_port: u16) -> Option<u16> {
        let (_, name) = service.split_once('/')?;
        let port =
            self.survey.services.get(service)?.ports.iter().find(|port| port.number == service_port)?;
        // Only the pods know the number of a named target port.
        port.target_port.or_else(|| {
            let mut served = self.survey.service_pods(service).into_iter().flat_map(|pod| &pod.served_ports);
            Some(
                served
                    .find(|served| served.service == name && served.service_port == service_port)?
                    .container_port,
            )
        })
    }

    /// Returns one observation per caller.
    fn reconcile_sides(&self, link: &Link, reports: LinkReports<'a>) -> BTreeMap<Peer, Observation<'a>> {
        let LinkReports { mut by_caller, inbound } = reports;
        let Some(inbound) = inbound else { return by_caller };
        let calls = by_caller.values().fold(0, |sum, seen| seen.counters.calls().saturating_add(sum));
        let callers = self.pods_by_account.get(link.caller_account.as_str());
        let is_missing =
            |pod: &&SurveyedPod| pod.report.is_none() && pod.state.should_respond(Timestamp::now());
        let is_incomplete = callers.is_none_or(|pods| pods.iter().any(is_missing));
        if by_caller.is_empty() || is_incomplete && inbound.counters.calls() > calls {
            return BTreeMap::from([(self.name_account(&link.caller_account), inbound)]);
        }
        if inbound.counters.requests_per_second.is_some() {
            self.count_relayed_requests(link, &mut by_caller, &inbound.counters);
        }
        let calls = by_caller.values().fold(0, |sum, seen| seen.counters.calls().saturating_add(sum));
        let rejected = by_caller.values().fold(0, |sum, seen| seen.counters.denied.saturating_add(sum));
        let mut calls = calls.saturating_sub(rejected);
        // Each pod that a call tries rejects it again, so the callers' count is preferred.
        let mut denied = match rejected {
            0 => inbound.counters.denied,
            _ => inbound.counters.denied.saturating_sub(inbound.counters.failed_calls()).min(calls),
        };
        // To its caller's sidecar, a request that a rule rejects looks like any other 403.
        let failures = by_caller.values().fold(0, |sum, seen| seen.counters.failures.saturating_add(sum));
        let mut unnoticed = inbound.counters.failures.saturating_sub(failures);
        let is_enforced = inbound
            .callee_pods
            .iter()
            .flat_map(|pod| &pod.report)
            .any(|report| report.mode == MeshMode::Strict);
        // The rules treat the workloads of one account alike, so its denials are split by their share of calls.
        for Observation { counters, callee_pods, .. } in by_caller.values_mut() {
            let served = counters.calls().saturating_sub(counters.denied);
            let share = (u128::from(denied) * u128::from(served)).checked_div(calls.into());
            let share = share.and_then(|share| share.try_into().ok()).unwrap_or(denied).min(denied);
            // The callee also counts retries and the probes of a cache, which are not calls of the application.
            counters.denied = counters.denied.saturating_add(share.min(served));
            if is_enforced {
                let failed = share.min(unnoticed).min(counters.requests.saturating_sub(counters.failures));
                counters.reclassify_as_denied(failed);
                unnoticed -= failed;
            }
            denied -= share;
            calls = calls.saturating_sub(served);
            callee_pods.extend(&inbound.callee_pods);
        }
        by_caller
    }

    /// Replaces the connections that callers relayed with the requests that the callees found in them. The
    /// callees cannot tell the workloads of one account apart, so several are listed as that account.
    fn count_relayed_requests(
        &self,
        link: &Link,
        by_caller: &mut BTreeMap<Peer, Observation<'a>>,
        received: &TrafficCounters,
    ) {
        let mut sent = TrafficCounters::default();
        by_caller.values().for_each(|seen| sent.add(&seen.counters));
        let relayed: Vec<_> = by_caller.extract_if(.., |_, seen| seen.is_relayed).collect();
        let from = match &relayed[..] {
            [] => return,
            [(only, _)] => only.clone(),
            _ => self.name_account(&link.caller_account),
        };
        let Observation { counters, caller_pods, sources, is_relayed, .. } =
            by_caller.entry(from).or_default();
        *is_relayed = true;
        for (_, seen) in relayed {
            counters.add(&seen.counters);
            caller_pods.extend(seen.caller_pods);
            sources.extend(seen.sources);
        }
        let opaque = received.connections.saturating_sub(received.failed_connections);
        // Connections that failed after they had opened are among the callees' calls.
        let opened = counters.outcomes.abandoned.saturating_add(counters.outcomes.interrupted);
        let unopened = counters.failed_connections.saturating_sub(opened);
        counters.connections = counters.connections.min(unopened.saturating_add(opaque));
        counters.add(&received.requests_beyond(&sent));
    }

    /// Returns the only meshed workload that runs as `account`, or else the account itself.
    fn name_account(&self, account: &str) -> Peer {
        let pods = self.pods_by_account.get(account).map_or(&[][..], Vec::as_slice);
        match (pods, account.split_once('/')) {
            ([first, rest @ ..], _) if rest.iter().all(|pod| pod.workload == first.workload) => {
                first.workload.clone()
            }
            (_, Some((namespace, name))) => Peer {
                namespace: namespace.to_owned(),
                name: format!("sa/{name}"),
                account: Some(account.to_owned()),
            },
            (_, None) => Peer { name: "unknown".to_owned(), ..Peer::default() },
        }
    }

    fn build_edge(&self, link: &Link, from: Peer, observation: Observation<'a>) -> MeshEdge {
        let Observation { mut counters, caller_pods, sources, is_relayed, has_listener, callee_pods } =
            observation;
        let is_seen_by_callee = !callee_pods.is_empty();
        let mut callees = if is_seen_by_callee { callee_pods } else { self.find_callees(link) };
        callees.dedup_by(|left, right| std::ptr::eq(*left, *right));
        let mut to: BTreeSet<Peer> = callees.iter().map(|pod| pod.workload.clone()).collect();
        to.extend(link.callee.clone());
        if to.is_empty() && !link.callee_account.is_empty() {
            to.insert(self.name_account(&link.callee_account));
            callees.extend(self.pods_by_account.get(link.callee_account.as_str()).into_iter().flatten());
        }
        let call = ObservedCall {
            transport: link.transport,
            identity: link.caller_account.split_once('/'),
            service: link.service.as_deref(),
            port: link.port,
            sources: &sources,
            callers: &caller_pods,
            callees: &callees,
            is_seen_by_callee,
        };
        if call.has_unreported_denials() {
            counters.denied = counters.calls();
        }
        let declares_port = |pod: &&SurveyedPod| {
            pod.port_names.iter().any(|(_, port)| *port == link.port)
                || !self.survey.port_services(pod, link.port).is_empty()
        };
        MeshEdge {
            from,
            from_pods: caller_pods.iter().map(|pod| pod.name.clone()).collect(),
            to,
            service: link.service.clone(),
            port: link.port,
            transport: link.transport,
            security: if link.transport.is_plaintext() && counters.is_encrypted() {
                "TLS"
            } else {
                describe_transport(link.transport)
            },
            fails_in_strict: call.fails_in_strict(&counters),
            is_limited_to_requests: call.is_limited_to_requests(),
            lacks_request_counts: (is_relayed || call.is_limited_to_requests())
                && link.transport == EdgeTransport::Tls
                && callees.iter().all(|pod| pod.report.is_none()),
            is_judged_by_caller: !is_relayed
                && has_listener
                && caller_pods.iter().all(|pod| matches!(pod.status, Some(Ok(_)))),
            has_random_port: link.port >= MIN_RANDOM_PORT && !callees.iter().any(declares_port),
            port_count: 1,
            traffic: counters.summarize(),
        }
    }

    /// Returns the pods that may have received calls which none of them reported.
    fn find_callees(&self, link: &Link) -> Vec<&'a SurveyedPod> {
        let Some(service) = &link.service else {
            return self
                .survey
                .pods
                .iter()
                .filter(|pod| link.callee.as_ref() == Some(&pod.workload))
                .collect();
        };
        let mut callees = self.survey.service_pods(service);
        callees.retain(|pod| link.callee_account.is_empty() || pod.account() == link.callee_account);
        if link.transport == EdgeTransport::Refused && callees.iter().any(|pod| pod.mesh.capture.is_none()) {
            callees.retain(|pod| pod.mesh.capture.is_none());
        }
        callees
    }
}

fn describe_transport(transport: EdgeTransport) -> &'static str {
    match transport {
        EdgeTransport::Tls => "mTLS",
        EdgeTransport::Refused => "plain (refused)",
        EdgeTransport::Blocked => "plain (blocked)",
        EdgeTransport::HandshakeFailed => "plain (handshake failed)",
        EdgeTransport::ClusterIp => "plain (cluster IP)",
        EdgeTransport::Bypassed => "plain (bypassed)",
        EdgeTransport::NoBackend => "not sent",
        EdgeTransport::Plaintext => "plain",
        EdgeTransport::Rejected => "rejected",
    }
}
