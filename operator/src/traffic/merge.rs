//! Merges reports into edges between workloads, counting each call once.
//!
//! Both sidecars report a call over mutual TLS. The caller's report is preferred, because it names the
//! workload and includes the calls that never arrived. The callee's report adds the denials of
//! Permissive mode, and stands in for callers that did not report.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crds::{
    mesh::{Direction, EdgeKey, EdgeTransport},
    settings::MeshMode,
};
use serde::Serialize;

use super::{MeshSurvey, Peer, SurveyedPod, TrafficCounters, TrafficSummary, survey::parse_address};
use crate::sidecars::sanitize;

/// The calls from one workload to one port of a Service, over one transport.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MeshEdge {
    pub(crate) from: Peer,
    pub(crate) from_pods: BTreeSet<String>,
    pub(crate) to: BTreeSet<Peer>,
    /// The Service as `NAMESPACE/NAME`, or `None` for a direct call to a port that no Service leads to.
    pub(crate) service: Option<String>,
    pub(crate) port: u16,
    pub(crate) transport: EdgeTransport,
    pub(crate) security: &'static str,
    /// `None` if that cannot be determined.
    pub(crate) fails_in_strict: Option<bool>,
    #[serde(flatten)]
    pub(crate) traffic: TrafficSummary,
}

/// The properties of an edge that both of its sidecars know.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Link {
    service: Option<String>,
    port: u16,
    transport: EdgeTransport,
    /// The accounts are empty without mutual TLS.
    caller_account: String,
    callee_account: String,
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
    caller_pods: BTreeSet<String>,
    /// The pods that reported the calls as inbound.
    callee_pods: Vec<&'a SurveyedPod>,
}

struct EdgeMerger<'a> {
    survey: &'a MeshSurvey,
    links: BTreeMap<Link, LinkReports<'a>>,
    /// The plaintext calls that their callers reported, as workload, Service and container port.
    reported_plaintext: BTreeSet<(&'a Peer, String, u16)>,
    pods_by_account: HashMap<&'a str, Vec<&'a SurveyedPod>>,
}

/// Returns the edges, sorted by caller.
pub(crate) fn merge_edges(survey: &MeshSurvey) -> Vec<MeshEdge> {
    let mut merger = EdgeMerger::new(survey);
    // Outbound edges come first, because they decide which inbound plaintext is already counted.
    for direction in [Direction::Outbound, Direction::Inbound] {
        for pod in &survey.pods {
            let Some(report) = &pod.report else { continue };
            for edge in report.edges.iter().filter(|edge| edge.key.direction == direction) {
                let observation = match (direction, edge.key.transport) {
                    (Direction::Outbound, _) => Some(merger.observe_outbound(pod, &edge.key)),
                    (_, EdgeTransport::Bypassed) => merger.observe_inbound_plaintext(pod, &edge.key),
                    _ => Some(merger.observe_inbound_tunnel(pod, &edge.key)),
                };
                if let Some(observation) = observation {
                    observation.counters.add(&TrafficCounters::from_edge(edge, report.seconds));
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
pub(crate) fn summarize_services(edges: &[MeshEdge]) -> BTreeMap<&str, TrafficSummary> {
    let mut services = BTreeMap::<&str, TrafficCounters>::new();
    for edge in edges {
        let Some(service) = &edge.service else { continue };
        services.entry(service).or_default().add(&edge.traffic.counters);
    }
    services.into_iter().map(|(service, counters)| (service, counters.summarize())).collect()
}

impl MeshEdge {
    pub(crate) fn format_strict_outcome(&self) -> &'static str {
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
        Self { service, port, transport, caller_account, callee_account }
    }
}

impl<'a> EdgeMerger<'a> {
    fn new(survey: &'a MeshSurvey) -> Self {
        let mut pods_by_account = HashMap::<_, Vec<_>>::new();
        for pod in survey.pods.iter().filter(|pod| pod.capture.is_some() && !pod.ips.is_empty()) {
            pods_by_account.entry(pod.account()).or_default().push(pod);
        }
        Self { survey, links: BTreeMap::new(), reported_plaintext: BTreeSet::new(), pods_by_account }
    }

    fn observe_outbound(&mut self, pod: &'a SurveyedPod, key: &EdgeKey) -> &mut Observation<'a> {
        let port = match key.transport {
            EdgeTransport::Bypassed | EdgeTransport::NoBackend => self.container_port(&key.service, key.port),
            _ => None,
        };
        let port = port.unwrap_or(key.port);
        if key.transport.is_plaintext() {
            self.reported_plaintext.insert((&pod.workload, key.service.clone(), port));
        }
        let link = Link::new(&key.service, port, key.transport, [pod.account(), &key.peer]);
        let observation =
            self.links.entry(link).or_default().by_caller.entry(pod.workload.clone()).or_default();
        observation.caller_pods.insert(pod.name.clone());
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
        let served = pod.served_ports.iter().filter(|served| served.container_port == key.port);
        let services: Vec<_> =
            served.map(|served| format!("{}/{}", pod.namespace(), served.service)).collect();
        let address = parse_address(&key.peer);
        let mut known_pods = self.survey.pods.iter().chain(&self.survey.outside_callers);
        let caller = address.and_then(|ip| known_pods.clone().find(|pod| pod.ips.contains(&ip)));
        let from = if let Some(caller) = caller {
            let is_reported = |service: &String| {
                self.reported_plaintext.contains(&(&caller.workload, service.clone(), key.port))
            };
            if services.iter().any(is_reported) {
                return None;
            }
            caller.workload.clone()
        } else {
            let neighbor = address.and_then(|ip| known_pods.find(|pod| pod.node_ip == Some(ip)));
            let name = neighbor.map_or_else(|| sanitize(&key.peer), |pod| format!("node/{}", pod.node_name));
            Peer { name, ..Peer::default() }
        };
        let link = Link::new(services.first().map_or("", String::as_str), key.port, key.transport, ["", ""]);
        let observation = self.links.entry(link).or_default().by_caller.entry(from).or_default();
        observation.caller_pods.extend(caller.map(|caller| caller.name.clone()));
        observation.callee_pods.push(pod);
        Some(observation)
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
        let is_incomplete = callers.is_none_or(|pods| pods.iter().any(|pod| pod.report.is_none()));
        if by_caller.is_empty() || is_incomplete && inbound.counters.calls() > calls {
            return BTreeMap::from([(self.name_account(&link.caller_account), inbound)]);
        }
        let rejected = by_caller.values().fold(0, |sum, seen| seen.counters.denied.saturating_add(sum));
        let mut calls = calls.saturating_sub(rejected);
        // Each pod that a call tries rejects it again, so the callers' count is preferred. Older sidecars have none.
        let mut denied = match rejected {
            0 => inbound.counters.denied,
            _ => inbound.counters.denied.saturating_sub(inbound.counters.failed_calls()).min(calls),
        };
        // The rules treat the workloads of one account alike, so its denials are split by their share of calls.
        for Observation { counters, callee_pods, .. } in by_caller.values_mut() {
            let served = counters.calls().saturating_sub(counters.denied);
            let share = (u128::from(denied) * u128::from(served)).checked_div(calls.into());
            let share = share.and_then(|share| share.try_into().ok()).unwrap_or(denied).min(denied);
            // The callee also counts retries and the probes of a cache, which are not calls of the application.
            counters.denied = counters.denied.saturating_add(share.min(served));
            denied -= share;
            calls = calls.saturating_sub(served);
            callee_pods.extend(&inbound.callee_pods);
        }
        by_caller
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
        let Observation { mut counters, caller_pods, callee_pods: mut callees } = observation;
        let is_seen_by_callee = !callees.is_empty();
        if let Some(service) = link.service.as_ref().filter(|_| !is_seen_by_callee) {
            callees = self.survey.service_pods(service);
            callees.retain(|pod| link.callee_account.is_empty() || pod.account() == link.callee_account);
            if link.transport == EdgeTransport::Refused && callees.iter().any(|pod| pod.capture.is_none()) {
                callees.retain(|pod| pod.capture.is_none());
            }
        }
        let mut to: BTreeSet<Peer> = callees.iter().map(|pod| pod.workload.clone()).collect();
        if to.is_empty() && !link.callee_account.is_empty() {
            to.insert(self.name_account(&link.callee_account));
        }
        // Only the callee counts the denials of Permissive mode. Without its report, they follow from its rules.
        let serves_despite_denial = |pod: &&SurveyedPod| {
            pod.report.is_none()
                && pod.access().is_some_and(|access| access.mode == MeshMode::Permissive)
                && is_denied(link, pod) == Some(true)
        };
        if !callees.is_empty() && callees.iter().all(serves_despite_denial) {
            counters.denied = counters.calls();
        }
        let fails_in_strict = match link.transport {
            // The current rules are more accurate than the denials, which can predate them.
            EdgeTransport::Tls => any_callee(&callees, |pod| is_denied(link, pod))
                .or((is_seen_by_callee || counters.denied > 0).then_some(counters.denied > 0)),
            EdgeTransport::Bypassed => any_callee(&callees, |pod| is_filtered(&from, link.port, pod)),
            _ => Some(true),
        };
        MeshEdge {
            from,
            from_pods: caller_pods,
            to,
            service: link.service.clone(),
            port: link.port,
            transport: link.transport,
            security: describe_transport(link.transport),
            fails_in_strict,
            traffic: counters.summarize(),
        }
    }
}

/// Returns whether `test` holds for any pod, or `None` if that depends on something unknown.
fn any_callee(pods: &[&SurveyedPod], test: impl Fn(&SurveyedPod) -> Option<bool>) -> Option<bool> {
    let results: BTreeSet<Option<bool>> = pods.iter().map(|pod| test(pod)).collect();
    if results.contains(&Some(true)) { Some(true) } else { results.first().copied().flatten() }
}

fn is_denied(link: &Link, callee: &SurveyedPod) -> Option<bool> {
    if callee.capture.is_none() {
        return Some(false);
    }
    let (namespace, name) = link.caller_account.split_once('/')?;
    Some(!callee.access()?.allows(namespace, name, callee.account_name(), link.port))
}

/// Returns whether the callee's filter would reset a plaintext connection in Strict mode.
fn is_filtered(from: &Peer, port: u16, callee: &SurveyedPod) -> Option<bool> {
    if !callee.capture.is_some_and(|capture| capture.redirects())
        || callee.access()?.open_ports("", callee.account_name()).contains(&port)
    {
        return Some(false);
    }
    // Strict mode rewrites probes, but the kubelet and NodePort traffic can have the same address.
    let may_be_probe = from.account.is_none() && callee.probed_ports.contains(&port);
    (!may_be_probe).then_some(true)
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
