//! `kubectl sidecar stat`: the traffic of each Service, workload or pod.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use clap::{Args, ValueEnum};
use crds::{mesh::Direction, names::KV_PEERS_PORT};
use operator_diagnosis::{
    diagnosis::Problem,
    traffic::{Peer, SurveyedPod, TrafficCounters, TrafficSummary, UnreachablePod, summarize_services},
};
use serde::Serialize;

use super::{
    Result, ScopeArgs, Selection, TrafficError, TrafficView, has_kind, paths::PathList, table::Table,
};
use crate::{
    cluster::{
        connection::{self, Connection, ConnectionArgs},
        error::ClusterError,
        targets::{POD, ResourceKind},
    },
    output::{OutputArgs, OutputFormat, Printable, format_latency, format_names},
};

const COLUMNS: [&str; 11] = [
    "SERVICE",
    "MESHED",
    "SUCCESS",
    "ERRORS",
    "RPS",
    "P50",
    "P95",
    "P99",
    "TCP",
    "DENIED",
    "FAILING METHODS",
];

/// Arguments of `kubectl sidecar stat`.
#[derive(Debug, Clone, Args)]
pub struct StatArgs {
    #[command(flatten)]
    scope: ScopeArgs,

    /// Tap the named pod or workload for 10s or for --window, and group the requests that it makes and serves
    #[arg(long, value_enum, value_name = "FIELD", requires = "reference", conflicts_with = "all_namespaces")]
    by: Option<Grouping>,

    /// Output format; `wide` ignores the width of the terminal
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    format: StatFormat,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Grouping {
    Path,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum StatFormat {
    Text,
    Wide,
    Json,
    Yaml,
}

#[derive(Serialize)]
struct StatList<'a> {
    items: Vec<StatRow<'a>>,
    sampled: BTreeSet<&'a Peer>,
    unreachable: &'a [UnreachablePod],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    problems: &'a [Problem],
    #[serde(skip)]
    view: &'a TrafficView,
    #[serde(skip)]
    max_width: Option<usize>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
enum Subject<'a> {
    Service(&'a str),
    Workload(&'a str),
    Pod(&'a str),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatRow<'a> {
    namespace: &'a str,
    #[serde(flatten)]
    subject: Subject<'a>,
    /// The counts are `None` for a Service outside the listed namespaces.
    pods: Option<usize>,
    meshed_pods: Option<usize>,
    has_endpoints: Option<bool>,
    #[serde(flatten)]
    traffic: TrafficSummary,
}

impl StatArgs {
    fn output(&self) -> OutputArgs {
        let format = match self.format {
            StatFormat::Text | StatFormat::Wide => OutputFormat::Text,
            StatFormat::Json => OutputFormat::Json,
            StatFormat::Yaml => OutputFormat::Yaml,
        };
        OutputArgs { format }
    }
}

/// Prints the selected traffic.
pub async fn stat(args: &StatArgs, flags: &ConnectionArgs, out: impl Write, notes: impl Write) -> Result<()> {
    let connection = connection::connect(flags).map_err(ClusterError::from)?;
    let max_width = terminal_output::stdout_width().filter(|_| !matches!(args.format, StatFormat::Wide));
    match args.by {
        None => print_stat(args, &connection, &flags.context_flags(), max_width, out, notes).await,
        Some(Grouping::Path) => {
            let paths = PathList::measure(&args.scope, &connection, flags, max_width, notes).await?;
            Ok(args.output().print(&paths, out)?)
        }
    }
}

pub(super) async fn print_stat(
    args: &StatArgs,
    connection: &Connection,
    context_flags: &str,
    max_width: Option<usize>,
    out: impl Write,
    mut notes: impl Write,
) -> Result<()> {
    let view = TrafficView::fetch(&args.scope, connection, &mut notes).await?;
    let items = match view.selection {
        Selection::Kind(kind) => workload_rows(&view, kind),
        _ => service_rows(&view),
    };
    let is_text = args.output().format == OutputFormat::Text;
    if is_text {
        view.require_meshed_pods(&mut notes, context_flags)?;
        if let (Selection::Kind(kind), []) = (&view.selection, &items[..]) {
            return Err(TrafficError::NoWorkloads { kind: kind.kind });
        }
    }
    let list = StatList {
        items,
        sampled: view.sampled_workloads(),
        unreachable: &view.survey.unreachable,
        problems: &view.problems,
        view: &view,
        max_width,
    };
    args.output().print(&list, out)?;
    if is_text {
        view.write_caveats(&mut notes)?;
        let callees = view.edges.iter().filter(|edge| edge.service.is_none()).flat_map(|edge| &edge.to);
        if !matches!(view.selection, Selection::Kind(_))
            && let Some(names) = format_names(callees.map(|peer| peer.display_name(view.home.as_deref())))
        {
            writeln!(notes, "note: some calls to {names} belong to no Service; see `kubectl sidecar edges`")?;
        }
        view.write_problems(notes, context_flags)?;
    }
    Ok(())
}

/// Returns the calls that each pod or workload of a type serves.
fn workload_rows<'a>(view: &'a TrafficView, kind: &ResourceKind) -> Vec<StatRow<'a>> {
    let by_pod = *kind == POD;
    let namespaces = view.survey.meshed_namespaces();
    let mut groups = BTreeMap::<(&str, &str), Vec<&SurveyedPod>>::new();
    for pod in &view.survey.pods {
        if namespaces.contains(pod.namespace()) && has_kind(&pod.workload, kind) {
            let name = if by_pod { &pod.name } else { &pod.workload.name };
            groups.entry((pod.namespace(), name)).or_default().push(pod);
        }
    }
    let rows = groups.into_iter().map(|((namespace, name), pods)| {
        let edges = view.edges.iter().filter(|edge| pods.iter().any(|pod| edge.to.contains(&pod.workload)));
        let mut counters = TrafficCounters::default();
        // Callers also know of the calls that never arrived, but not how a Service's calls were divided.
        if !by_pod && edges.clone().all(|edge| edge.to.len() == 1) {
            edges.for_each(|edge| counters.add(&edge.traffic.counters));
        } else {
            for report in pods.iter().flat_map(|pod| &pod.report) {
                let served = report.edges.iter().filter(|edge| edge.key.direction == Direction::Inbound);
                served.for_each(|edge| counters.add(&TrafficCounters::from_edge(edge, report)));
            }
        }
        StatRow {
            namespace,
            subject: if by_pod { Subject::Pod(name) } else { Subject::Workload(name) },
            pods: Some(pods.len()),
            meshed_pods: Some(pods.iter().filter(|pod| pod.mesh.capture.is_some()).count()),
            has_endpoints: None,
            traffic: counters.summarize(),
        }
    });
    rows.collect()
}

fn service_rows(view: &TrafficView) -> Vec<StatRow<'_>> {
    let mut services = summarize_services(&view.edges);
    for service in selected_services(view) {
        services.entry(service).or_insert_with(|| TrafficCounters::default().summarize());
    }
    let items = services.into_iter().map(|(name, traffic)| {
        let (namespace, service) = name.split_once('/').unwrap_or(("", name));
        let pods = view.survey.services.contains_key(name).then(|| view.survey.service_pods(name));
        StatRow {
            namespace,
            subject: Subject::Service(service),
            pods: pods.as_ref().map(Vec::len),
            has_endpoints: pods.is_some().then(|| !view.survey.empty_services.contains(name)),
            meshed_pods: pods.map(|pods| pods.iter().filter(|pod| pod.mesh.capture.is_some()).count()),
            traffic,
        }
    });
    items.collect()
}

/// Returns the Services that are listed even without traffic. These exclude the key-value store's Service.
fn selected_services(view: &TrafficView) -> impl Iterator<Item = &str> {
    let namespaces = view.survey.meshed_namespaces();
    let services = view.survey.services.iter().filter(move |(name, info)| match &view.selection {
        Selection::Service(service) => service == *name,
        _ if info.selector.is_empty() || info.ports.iter().all(|port| port.number == KV_PEERS_PORT) => false,
        Selection::Pods(_) => view.survey.service_pods(name).iter().any(|pod| view.selection.includes(pod)),
        Selection::Everything | Selection::Kind(_) => {
            name.split_once('/').is_some_and(|(namespace, _)| namespaces.contains(namespace))
        }
    });
    services.map(|(name, _)| name.as_str())
}

impl Printable for StatList<'_> {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        let rows = self.items.iter().map(
            |StatRow { namespace, subject, pods, meshed_pods, has_endpoints, traffic }| {
                let (Subject::Service(name) | Subject::Workload(name) | Subject::Pod(name)) = subject;
                [
                    self.view.display_service(&format!("{namespace}/{name}")).to_owned(),
                    meshed_pods.zip(*pods).map(|(meshed, all)| format!("{meshed}/{all}")).unwrap_or_default(),
                    match (has_endpoints, traffic.success_rate) {
                        (Some(false), None) => "no endpoints".to_owned(),
                        _ => traffic.format_success(),
                    },
                    traffic.format_errors(),
                    traffic.format_rate(),
                    traffic.p50_seconds.map(format_latency).unwrap_or_default(),
                    traffic.p95_seconds.map(format_latency).unwrap_or_default(),
                    traffic.p99_seconds.map(format_latency).unwrap_or_default(),
                    traffic.counters.open_connections.to_string(),
                    traffic.format_denied(),
                    traffic.format_failed_methods(),
                ]
            },
        );
        let mut titles = COLUMNS.to_vec();
        if let Selection::Kind(_) = self.view.selection {
            titles[0] = "NAME";
        }
        if self.view.survey.window.is_some() {
            // A window is measured from metrics, which do not name gRPC methods.
            titles.pop();
        }
        let optional: &[&str] =
            match self.items.iter().all(|row| row.traffic.counters.failed_methods.is_empty()) {
                true => &["FAILING METHODS", "P95", "P50", "TCP", "MESHED"],
                false => &["P95", "P50", "TCP", "MESHED"],
            };
        Table { titles: &titles, optional, max_width: self.max_width }.write(out, rows)
    }
}
