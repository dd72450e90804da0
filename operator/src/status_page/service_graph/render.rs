//! Draws the edges of each meshed namespace as SVG, and lists them in a table.

use std::collections::{BTreeMap, BTreeSet};

use crds::mesh::EdgeTransport;
use maud::{Markup, html};

use super::layout::{Layout, NODE_HEIGHT, NODE_WIDTH};
use crate::traffic::{
    MeshEdge, MeshSurvey, Peer, TrafficSummary, fold_edges, merge_edges, summarize_services,
};

/// Limits for one namespace. Edges with problems are kept first.
const MAX_NODES: usize = 80;
const MAX_EDGES: usize = 200;
const MAX_LISTED_PODS: usize = 20;
/// The longest name that fits in a node.
const MAX_LABEL_CHARS: usize = 19;

/// A Service, or a workload or address that belongs to none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Node<'a> {
    Service(&'a str),
    Peer(&'a Peer),
}

struct NamespaceGraph<'a> {
    namespace: &'a str,
    /// The edges between each pair of nodes.
    arrows: BTreeMap<(Node<'a>, Node<'a>), Vec<&'a MeshEdge>>,
    nodes: BTreeSet<Node<'a>>,
    /// The included edges, with problems first.
    edges: Vec<&'a MeshEdge>,
    omitted_edges: usize,
}

pub(super) fn render_graphs(survey: &MeshSurvey) -> Markup {
    let edges = fold_edges(&merge_edges(survey));
    let traffic = summarize_services(&edges);
    // A workload is drawn as a Service that selects it, preferably one that is called.
    let mut homes = BTreeMap::new();
    for service in traffic.keys().copied().chain(survey.services.keys().map(String::as_str)) {
        for pod in survey.service_pods(service) {
            homes.entry(&pod.workload).or_insert(service);
        }
    }
    html! {
        @for namespace in &survey.meshed_namespaces() {
            @let graph = NamespaceGraph::new(namespace, &edges, &homes);
            h2 { "Mesh traffic in " (namespace) }
            @if graph.edges.is_empty() {
                p .faint { "No calls were seen in the last minute." }
            } @else {
                p .faint { "The last minute. Solid lines use mutual TLS, and dashed lines are plaintext. Thick lines with a ✕ have failed or denied calls." }
                div .table id=(format!("graph-{namespace}")) { (graph.render_svg(&traffic)) }
                (graph.render_table())
            }
            @let sampled = survey.pods.iter().filter(|pod| pod.namespace() == namespace && pod.is_sampled()).count();
            @if sampled > 0 {
                p .faint { "Plaintext is only sampled in " (sampled) " of the pods, so short connections can be missing." }
            }
            (render_unreachable_pods(survey, namespace))
        }
    }
}

fn has_failures(traffic: &TrafficSummary) -> bool {
    traffic.counters.failed_calls() > 0 || traffic.counters.denied > 0
}

impl<'a> NamespaceGraph<'a> {
    fn new(namespace: &'a str, edges: &'a [MeshEdge], homes: &BTreeMap<&'a Peer, &'a str>) -> Self {
        let mut edges: Vec<&MeshEdge> = edges.iter().collect();
        edges.retain(|edge| edge.to.iter().chain([&edge.from]).any(|peer| peer.namespace == namespace));
        edges.sort_by_key(|edge| (!has_failures(&edge.traffic), !edge.transport.is_plaintext()));
        let node =
            |peer: &'a Peer| homes.get(peer).map_or(Node::Peer(peer), |service| Node::Service(service));
        let mut graph = Self {
            namespace,
            arrows: BTreeMap::new(),
            nodes: BTreeSet::new(),
            edges: Vec::new(),
            omitted_edges: 0,
        };
        for edge in edges {
            let from = node(&edge.from);
            let Some(to) = edge.service.as_deref().map(Node::Service).or(edge.to.first().map(node)) else {
                continue;
            };
            let new_nodes = [from, to].iter().filter(|node| !graph.nodes.contains(node)).count();
            if graph.edges.len() == MAX_EDGES || graph.nodes.len() + new_nodes > MAX_NODES {
                graph.omitted_edges += 1;
                continue;
            }
            graph.nodes.extend([from, to]);
            graph.arrows.entry((from, to)).or_default().push(edge);
            graph.edges.push(edge);
        }
        graph
    }

    fn name(&self, node: Node<'_>) -> String {
        match node {
            Node::Peer(peer) => peer.display_name(Some(self.namespace)),
            Node::Service(service) => service
                .strip_prefix(self.namespace)
                .and_then(|rest| rest.strip_prefix('/'))
                .unwrap_or(service)
                .to_owned(),
        }
    }

    fn render_svg(&self, traffic: &BTreeMap<&str, TrafficSummary>) -> Markup {
        let index = |node: &Node<'a>| self.nodes.range(..node).count();
        let (loops, arrows): (Vec<_>, Vec<_>) = self.arrows.iter().partition(|((from, to), _)| from == to);
        let pairs: Vec<_> = arrows.iter().map(|((from, to), _)| (index(from), index(to))).collect();
        let layout = Layout::new(self.nodes.len(), &pairs);
        let mut drawn: Vec<_> =
            arrows.iter().zip(&layout.routes).map(|((_, edges), route)| (*edges, trace(route))).collect();
        drawn.extend(loops.iter().map(|((node, _), edges)| (*edges, trace_loop(layout.nodes[index(node)]))));
        // Later elements cover earlier ones.
        drawn.sort_by_key(|(edges, _)| edges.iter().any(|edge| has_failures(&edge.traffic)));
        html! {
            svg .graph width=(layout.width) height=(layout.height) viewBox=(format!("0 0 {} {}", layout.width, layout.height))
                role="img" aria-label="Service graph. The table below lists the same calls." {
                @for (edges, shape) in &drawn { (self.render_arrow(edges, shape)) }
                @for (node, corner) in self.nodes.iter().zip(&layout.nodes) { (self.render_node(*node, *corner, traffic)) }
            }
        }
    }

    fn render_node(
        &self,
        node: Node<'_>,
        (x, y): (f64, f64),
        traffic: &BTreeMap<&str, TrafficSummary>,
    ) -> Markup {
        let name = self.name(node);
        let (traffic, is_service) = match node {
            Node::Service(service) => (traffic.get(service), true),
            Node::Peer(_) => (None, false),
        };
        let detail = match traffic {
            Some(traffic) if traffic.counters.requests_per_second.is_some() => {
                format!("{} · {}/s", traffic.format_success(), traffic.format_rate())
            }
            Some(traffic) if traffic.success_rate.is_some() => {
                format!("{} · {} open", traffic.format_success(), traffic.counters.open_connections)
            }
            Some(traffic) => format!("{} open", traffic.counters.open_connections),
            None => if is_service { "not called" } else { "no Service" }.to_owned(),
        };
        let is_failing = traffic.is_some_and(|traffic| traffic.counters.failed_calls() > 0);
        html! {
            g .node .failing[is_failing] transform=(format!("translate({x:.0} {y:.0})")) {
                title { (name) }
                rect width=(NODE_WIDTH) height=(NODE_HEIGHT) rx=(if is_service { 5 } else { 20 }) {}
                text x=(NODE_WIDTH / 2.0) y="18" { (shorten(&name)) }
                text .detail x=(NODE_WIDTH / 2.0) y="34" { (detail) }
            }
        }
    }

    fn render_arrow(&self, edges: &[&MeshEdge], shape: &ArrowShape) -> Markup {
        let is_plain = edges
            .iter()
            .any(|edge| edge.transport.is_plaintext() || edge.transport == EdgeTransport::Rejected);
        let is_failing = edges.iter().any(|edge| has_failures(&edge.traffic));
        html! {
            g .edge .plain[is_plain] .failing[is_failing] {
                title { @for edge in edges {
                    (edge.from.display_name(Some(self.namespace))) " → " (self.callee_name(edge)) ":" (edge.format_port()) ", "
                    (edge.security) ", success " (edge.traffic.format_success()) "\n"
                } }
                path .line d=(shape.line) {}
                path .head d=(shape.head) {}
                @if is_failing {
                    g transform=(format!("translate({:.0} {:.0})", shape.middle.0, shape.middle.1)) {
                        circle r="8" {}
                        path .cross d="M-3.5-3.5l7 7m0-7l-7 7" {}
                    }
                }
            }
        }
    }

    fn callee_name(&self, edge: &MeshEdge) -> String {
        let node = edge.service.as_deref().map(Node::Service).or(edge.to.first().map(Node::Peer));
        node.map(|node| self.name(node)).unwrap_or_default()
    }

    fn render_table(&self) -> Markup {
        let plain = self.edges.iter().filter(|edge| edge.transport.is_plaintext()).count();
        let failing = self.edges.iter().filter(|edge| has_failures(&edge.traffic)).count();
        html! {
            details id=(format!("edges-{}", self.namespace)) {
                summary { "Edges: " (self.edges.len()) " in all, " (plain) " in plaintext, " (failing) " with failed or denied calls" }
                div .table id=(format!("edge-table-{}", self.namespace)) { table {
                    thead { tr {
                        @for title in ["FROM", "TO", "PORT", "SECURITY", "RPS", "SUCCESS", "DENIED", "IN STRICT", "FAILING METHODS"] {
                            th scope="col" { (title) }
                        }
                    } }
                    tbody { @for edge in &self.edges { tr {
                        th scope="row" { (edge.from.display_name(Some(self.namespace))) }
                        td { (self.callee_name(edge)) }
                        td { (edge.format_port()) }
                        td .warning[edge.transport.is_plaintext()] { (edge.security) }
                        td { (edge.traffic.format_rate()) }
                        td .bad[edge.traffic.counters.failed_calls() > 0] { (edge.traffic.format_success()) }
                        td .bad[edge.traffic.counters.denied > 0] { (edge.traffic.counters.denied) }
                        td { (edge.format_strict_outcome()) }
                        td { (edge.traffic.format_failed_methods()) }
                    } } }
                } }
            }
            @if self.omitted_edges > 0 {
                p { "The graph omits " (self.omitted_edges) " of the edges; run " code { "kubectl sidecar edges -n " (self.namespace) } "." }
            }
        }
    }
}

/// The SVG paths of an arrow, and the position of its failure mark.
struct ArrowShape {
    line: String,
    head: String,
    middle: (f64, f64),
}

/// Connects the points with curves that are horizontal at each point.
fn trace(points: &[(f64, f64)]) -> ArrowShape {
    const HEAD_LENGTH: f64 = 9.0;
    let mut shape = ArrowShape { line: String::new(), head: String::new(), middle: (0.0, 0.0) };
    for (index, pair) in points.windows(2).enumerate() {
        let (x0, y0) = pair[0];
        let (mut x1, y1) = pair[1];
        if index == 0 {
            shape.line = format!("M{x0:.0} {y0:.0}");
        }
        if index + 2 == points.len() {
            let back = HEAD_LENGTH.copysign(x0 - x1);
            shape.head = format!("M{x1:.0} {y1:.0}l{back} -4v8z");
            x1 += back;
        }
        shape.middle = ((x0 + x1) / 2.0, (y0 + y1) / 2.0);
        shape.line += &format!("C{0:.0} {y0:.0} {0:.0} {y1:.0} {x1:.0} {y1:.0}", shape.middle.0);
    }
    shape
}

/// Returns an arc on top of the node at `corner`, for a Service that calls itself.
fn trace_loop((left, top): (f64, f64)) -> ArrowShape {
    let x = left + NODE_WIDTH / 2.0;
    ArrowShape {
        line: format!("M{:.0} {top:.0}q0-12 12-12h28q10 0 11 5", x - 26.0),
        head: format!("M{:.0} {top:.0}l-5-8h8z", x + 26.0),
        middle: (x, top - 9.0),
    }
}

/// Removes the middle of a long name, because similar names tend to differ at their ends.
fn shorten(name: &str) -> String {
    let chars: Vec<char> = name.chars().collect();
    if chars.len() <= MAX_LABEL_CHARS {
        return name.to_owned();
    }
    let half = MAX_LABEL_CHARS / 2;
    chars[..half].iter().chain(&['…']).chain(&chars[chars.len() - half..]).collect()
}

fn render_unreachable_pods(survey: &MeshSurvey, namespace: &str) -> Markup {
    let pods: Vec<_> = survey.unreachable.iter().filter(|pod| pod.namespace == namespace).collect();
    html! {
        @if !pods.is_empty() {
            details id=(format!("unreachable-{namespace}")) {
                summary .warning { "Pods without a report: " (pods.len()) }
                p { "A NetworkPolicy for port 15470, or " code { "injection.localMetrics" } ", hides a pod's traffic from the operator." }
                @for pod in pods.iter().take(MAX_LISTED_PODS) { div { (pod.pod) ": " (pod.reason) } }
            }
        }
    }
}
