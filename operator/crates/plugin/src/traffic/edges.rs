//! `kubectl sidecar edges`: who calls whom, and whether the calls are encrypted.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use clap::{Args, ValueEnum};
use operator_diagnosis::{
    diagnosis::Problem,
    traffic::{MeshEdge, Peer, UnreachablePod, fold_edges},
};
use operator_injection::{inject::captured::BypassedHostname, sidecar_report::sanitize};
use serde::Serialize;

use super::{Result, ScopeArgs, Selection, TrafficView, allow, table::Table};
use crate::{
    cluster::{
        connection::{self, Connection, ConnectionArgs},
        error::ClusterError,
    },
    output::{OutputArgs, OutputFormat, Printable, format_names},
};

const COLUMNS: [&str; 10] =
    ["FROM", "TO", "SERVICE", "PORT", "SECURITY", "RPS", "SUCCESS", "ERRORS", "DENIED", "IN STRICT"];

/// Arguments of `kubectl sidecar edges`.
#[derive(Debug, Clone, Args)]
pub struct EdgesArgs {
    #[command(flatten)]
    scope: ScopeArgs,

    /// Output format; `wide` ignores the width of the terminal, and `allow` prints a policy patch with the
    /// rules that admit the calls seen
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    format: EdgesFormat,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum EdgesFormat {
    Text,
    Wide,
    Json,
    Yaml,
    Allow,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EdgeList<'a> {
    items: &'a [MeshEdge],
    not_captured: BTreeSet<UncapturedCall<'a>>,
    sampled: BTreeSet<&'a Peer>,
    unreachable: &'a [UnreachablePod],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    problems: &'a [Problem],
    #[serde(skip)]
    view: &'a TrafficView,
    #[serde(skip)]
    max_width: Option<usize>,
}

/// A name whose calls bypass a workload's sidecar. Sampling can miss these calls, so they are listed whether
/// or not they were seen.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct UncapturedCall<'a> {
    from: &'a Peer,
    name: String,
    reason: &'static str,
    why: String,
}

/// Prints the selected edges.
pub async fn edges(
    args: &EdgesArgs,
    flags: &ConnectionArgs,
    out: impl Write,
    notes: impl Write,
) -> Result<()> {
    let max_width = terminal_output::stdout_width().filter(|_| !matches!(args.format, EdgesFormat::Wide));
    let connection = connection::connect(flags).map_err(ClusterError::from)?;
    print_edges(args, &connection, &flags.context_flags(), max_width, out, notes).await
}

pub(super) async fn print_edges(
    args: &EdgesArgs,
    connection: &Connection,
    context_flags: &str,
    max_width: Option<usize>,
    out: impl Write,
    mut notes: impl Write,
) -> Result<()> {
    let view = TrafficView::fetch(&args.scope, connection, &mut notes).await?;
    let format = match args.format {
        EdgesFormat::Text | EdgesFormat::Wide => {
            view.require_meshed_pods(&mut notes, context_flags).map(|()| OutputFormat::Text)?
        }
        EdgesFormat::Json => OutputFormat::Json,
        EdgesFormat::Yaml => OutputFormat::Yaml,
        EdgesFormat::Allow => {
            return view
                .require_meshed_pods(notes, context_flags)
                .and_then(|()| allow::print_rules(&view, out));
        }
    };
    let list = EdgeList {
        items: &view.edges,
        not_captured: uncaptured_calls(&view),
        sampled: view.sampled_workloads(),
        unreachable: &view.survey.unreachable,
        problems: &view.problems,
        view: &view,
        max_width,
    };
    OutputArgs { format }.print(&list, out)?;
    if format == OutputFormat::Text {
        view.write_caveats(&mut notes)?;
        view.write_problems(notes, context_flags)?;
    }
    Ok(())
}

fn uncaptured_calls(view: &TrafficView) -> BTreeSet<UncapturedCall<'_>> {
    let mut calls = BTreeSet::new();
    for pod in view.selected_meshed_pods() {
        let from = &pod.workload;
        for BypassedHostname { name, reason, why } in &pod.not_captured {
            // The name has the form `SERVICE[.NAMESPACE][:PORT]`.
            let mut labels = name.split(':').next().unwrap_or_default().split('.');
            let service = labels.next().unwrap_or_default();
            let service = format!("{}/{service}", labels.next().unwrap_or(pod.namespace()));
            if !matches!(&view.selection, Selection::Service(selected) if *selected != service) {
                calls.insert(UncapturedCall {
                    from,
                    name: sanitize(name),
                    reason: reason.name(),
                    why: sanitize(why),
                });
            }
        }
        if pod.mesh.truncated {
            let why =
                "more Services bypass the sidecar than the pod records; use capture: Redirect".to_owned();
            calls.insert(UncapturedCall { from, name: "*".to_owned(), reason: "Truncated", why });
        }
    }
    calls
}

impl Printable for EdgeList<'_> {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        let home = self.view.home.as_deref();
        let rows = fold_edges(self.items).into_iter().map(|edge| {
            [
                edge.from.display_name(home),
                format_names(edge.to.iter().map(|peer| peer.display_name(home)))
                    .unwrap_or_default()
                    .replace(", ", ","),
                self.view.display_service(edge.service.as_deref().unwrap_or_default()).to_owned(),
                edge.format_port(),
                edge.format_security().to_owned(),
                edge.traffic.format_rate(),
                edge.traffic.format_success(),
                edge.traffic.format_errors(),
                edge.traffic.format_denied(),
                edge.format_strict_outcome().to_owned(),
            ]
        });
        // Only its Service identifies a call that reached no workload.
        let optional: &[&str] = match self.items.iter().any(|edge| edge.to.is_empty()) {
            true => &["RPS", "PORT", "DENIED", "ERRORS"],
            false => &["SERVICE", "RPS", "PORT", "DENIED", "ERRORS"],
        };
        match self.items {
            [] => writeln!(out, "No calls were seen in the last {}.", self.view.period())?,
            _ => Table { titles: &COLUMNS, optional, max_width: self.max_width }.write(out, rows)?,
        }
        if !self.not_captured.is_empty() {
            writeln!(out, "\nThese calls bypass the sidecar whenever they are made:")?;
            let calls = self.not_captured.iter();
            let rows = calls.map(|call| [call.from.display_name(home), call.name.clone(), call.why.clone()]);
            Table { titles: &["FROM", "NAME", "REASON"], optional: &[], max_width: None }.write(out, rows)?;
        }
        Ok(())
    }
}
