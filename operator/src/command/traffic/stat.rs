//! `kubectl sidecar stat`: the traffic of each Service.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use clap::Args;
use crds::names::KV_PEERS_PORT;
use serde::Serialize;

use super::{ScopeArgs, Selection, TrafficError, TrafficView, write_table};
use crate::{
    command::{
        cluster::{
            connection::{self, Connection, ConnectionArgs},
            error::ClusterError,
        },
        output::{OutputArgs, OutputFormat, Printable, format_names},
    },
    traffic::{Peer, TrafficCounters, TrafficSummary, UnreachablePod, summarize_services},
};

const COLUMNS: [&str; 10] =
    ["SERVICE", "MESHED", "SUCCESS", "RPS", "P50", "P95", "P99", "TCP", "DENIED", "FAILING METHODS"];

/// Arguments of `kubectl sidecar stat`.
#[derive(Debug, Clone, Args)]
pub struct StatArgs {
    #[command(flatten)]
    scope: ScopeArgs,

    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct StatList<'a> {
    items: Vec<ServiceStat<'a>>,
    sampled: BTreeSet<&'a Peer>,
    unreachable: &'a [UnreachablePod],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceStat<'a> {
    namespace: &'a str,
    service: &'a str,
    #[serde(skip)]
    display_name: &'a str,
    /// The counts are `None` for a Service outside the listed namespaces.
    pods: Option<usize>,
    meshed_pods: Option<usize>,
    has_endpoints: Option<bool>,
    #[serde(flatten)]
    traffic: TrafficSummary,
}

/// Prints the traffic of the selected Services.
pub async fn stat(
    args: &StatArgs,
    flags: &ConnectionArgs,
    out: impl Write,
    notes: impl Write,
) -> Result<(), TrafficError> {
    print_stat(args, &connection::connect(flags).map_err(ClusterError::from)?, out, notes).await
}

pub(super) async fn print_stat(
    args: &StatArgs,
    connection: &Connection,
    out: impl Write,
    mut notes: impl Write,
) -> Result<(), TrafficError> {
    let view = TrafficView::fetch(&args.scope, connection, &mut notes).await?;
    if args.output.format == OutputFormat::Text {
        view.require_meshed_pods()?;
    }
    let mut services = summarize_services(&view.edges);
    for service in selected_services(&view) {
        services.entry(service).or_insert_with(|| TrafficCounters::default().summarize());
    }
    let items = services.into_iter().map(|(name, traffic)| {
        let (namespace, service) = name.split_once('/').unwrap_or(("", name));
        let pods = view.survey.services.contains_key(name).then(|| view.survey.service_pods(name));
        ServiceStat {
            namespace,
            service,
            display_name: view.display_service(name),
            pods: pods.as_ref().map(Vec::len),
            has_endpoints: pods.is_some().then(|| !view.survey.empty_services.contains(name)),
            meshed_pods: pods.map(|pods| pods.iter().filter(|pod| pod.mesh.capture.is_some()).count()),
            traffic,
        }
    });
    let list = StatList {
        items: items.collect(),
        sampled: view.sampled_workloads(),
        unreachable: &view.survey.unreachable,
    };
    args.output.print(&list, out)?;
    if args.output.format == OutputFormat::Text {
        view.write_caveats(&mut notes)?;
        let callees = view.edges.iter().filter(|edge| edge.service.is_none()).flat_map(|edge| &edge.to);
        if let Some(names) = format_names(callees.map(|peer| peer.display_name(view.home.as_deref()))) {
            writeln!(notes, "note: some calls to {names} belong to no Service; see `kubectl sidecar edges`")?;
        }
    }
    Ok(())
}

/// Returns the Services that are listed even without traffic. These exclude the key-value store's Service.
fn selected_services(view: &TrafficView) -> impl Iterator<Item = &str> {
    let namespaces = view.survey.meshed_namespaces();
    let services = view.survey.services.iter().filter(move |(name, info)| match &view.selection {
        Selection::Service(service) => service == *name,
        _ if info.selector.is_empty() || info.ports.iter().all(|port| port.number == KV_PEERS_PORT) => false,
        Selection::Pods(_) => view.survey.service_pods(name).iter().any(|pod| view.selection.includes(pod)),
        Selection::Everything => {
            name.split_once('/').is_some_and(|(namespace, _)| namespaces.contains(namespace))
        }
    });
    services.map(|(name, _)| name.as_str())
}

impl Printable for StatList<'_> {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        let rows = self.items.iter().map(
            |ServiceStat { display_name, pods, meshed_pods, has_endpoints, traffic, .. }| {
                [
                    (*display_name).to_owned(),
                    meshed_pods.zip(*pods).map(|(meshed, all)| format!("{meshed}/{all}")).unwrap_or_default(),
                    match (has_endpoints, traffic.success_rate) {
                        (Some(false), None) => "no endpoints".to_owned(),
                        _ => traffic.format_success(),
                    },
                    traffic.format_rate(),
                    traffic.p50_seconds.map(format_latency).unwrap_or_default(),
                    traffic.p95_seconds.map(format_latency).unwrap_or_default(),
                    traffic.p99_seconds.map(format_latency).unwrap_or_default(),
                    traffic.counters.open_connections.to_string(),
                    traffic.counters.denied.to_string(),
                    traffic.format_failed_methods(),
                ]
            },
        );
        write_table(out, COLUMNS, rows)
    }
}

pub(in crate::command) fn format_latency(seconds: f64) -> String {
    match seconds {
        ..0.009_95 => format!("{:.1}ms", seconds * 1e3),
        ..0.999_5 => format!("{:.0}ms", seconds * 1e3),
        _ => format!("{seconds:.1}s"),
    }
}
