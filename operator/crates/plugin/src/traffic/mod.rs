//! `kubectl sidecar stat` and `edges`: show the mesh's recent traffic.

mod allow;
mod edges;
mod paths;
mod stat;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod window;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use clap::Args;
use crds::{diagnosis::Code, mesh::EdgeTransport};
use kube::api::ListParams;
use operator_diagnosis::{
    diagnosis::Problem,
    errors::format_error,
    listing::describe_scope,
    traffic::{MeshEdge, MeshSurvey, Peer, SurveyedPod, merge_edges},
};

pub use self::{
    edges::{EdgesArgs, edges},
    stat::{StatArgs, stat},
};
use super::cluster::{
    connection::Connection,
    error::ClusterError,
    injected_pods::visit_unfinished_pods,
    observation::{Observation, POLICIES, SERVICES, TIME_LIMIT},
    targets::{POD, ResourceKind, Target},
};
use crate::{output::format_names, problems::write_problems, tap::TapError};

/// An error showing the mesh's traffic.
#[derive(Debug, thiserror::Error)]
pub enum TrafficError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("{scope} has no meshed pod: add `mesh: {{}}` to a policy and restart its pods")]
    NoMeshedPods { scope: String },
    #[error(transparent)]
    Tap(#[from] TapError),
    #[error("found no pods that belong directly to a {kind}: name one as TYPE/NAME, or use `stat pods`")]
    NoWorkloads { kind: &'static str },
    #[error("no sidecar reported its traffic")]
    NoReports,
    #[error("no calls to meshed pods were seen: send some traffic and try again")]
    NoCalls,
    #[error("failed to write output")]
    Write(#[from] io::Error),
}

type Result<T, E = TrafficError> = std::result::Result<T, E>;

/// The arguments that select the traffic.
#[derive(Debug, Clone, Args)]
pub struct ScopeArgs {
    /// Show only the calls that a pod or workload such as deploy/web makes or serves, or the calls to svc/NAME. A
    /// type alone, such as deploy, selects all of its objects
    #[arg(value_name = "POD|TYPE[/NAME]")]
    reference: Option<String>,

    /// Name of the object, if the first argument is a type
    name: Option<String>,

    /// Measure for this long, up to 10m, instead of showing the last minute
    #[arg(short = 't', long, alias = "time-window", value_name = "DURATION", value_parser = window::parse)]
    window: Option<crds::units::Duration>,

    /// Show the traffic in all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
}

enum Selection {
    Everything,
    /// The calls that the pods or workloads of one type make or serve.
    Kind(&'static ResourceKind),
    /// The calls to a Service, given as `NAMESPACE/NAME`.
    Service(String),
    /// The calls that these pods of the namespace make or serve.
    Pods(BTreeSet<String>),
}

/// The traffic that the command line selects.
struct TrafficView {
    /// The namespace that names are relative to, or `None` for all namespaces.
    home: Option<String>,
    /// Names the selection in messages.
    scope: String,
    selection: Selection,
    survey: MeshSurvey,
    edges: Vec<MeshEdge>,
    /// The problems of the last minute, also if the traffic is that of a window.
    problems: Vec<Problem>,
}

impl ScopeArgs {
    fn full_reference(&self) -> Option<String> {
        let reference = self.reference.as_ref()?;
        Some(self.name.as_ref().map_or_else(|| reference.clone(), |name| format!("{reference}/{name}")))
    }
}

impl Selection {
    /// Returns the selection's name for messages, and the selection.
    async fn from_args(
        args: &ScopeArgs,
        connection: &Connection,
        survey: &MeshSurvey,
    ) -> Result<(String, Self), ClusterError> {
        let namespace = &connection.namespace;
        let place =
            if args.all_namespaces { "the cluster".to_owned() } else { format!("namespace {namespace}") };
        let Some(reference) = args.full_reference() else { return Ok((place, Self::Everything)) };
        // A pod can have the name of a type, such as `job`.
        let is_pod = !args.all_namespaces && survey.pods.iter().any(|pod| pod.name == reference);
        if let Some(kind) = ResourceKind::find(&reference).filter(|_| !is_pod) {
            return Ok((place, if kind.kind == "Service" { Self::Everything } else { Self::Kind(kind) }));
        }
        let target = Target::parse(&reference)?;
        if args.all_namespaces {
            return Err(ClusterError::NameInAllNamespaces { reference: target.to_string() });
        }
        Ok((target.describe(namespace), Self::resolve(&target, connection).await?))
    }

    async fn resolve(target: &Target<'_>, connection: &Connection) -> Result<Self, ClusterError> {
        let object = target.fetch_object(connection).await?;
        if target.kind.kind == "Service" {
            return Ok(Self::Service(format!("{}/{}", connection.namespace, target.name)));
        }
        let mut names = BTreeSet::new();
        if let Some(params) = target.pod_list_params(&object) {
            visit_unfinished_pods(&connection.client, Some(&connection.namespace), params, |pod| {
                names.extend(pod.name)
            })
            .await
            .map_err(|error| target.list_error(connection, error))?;
        }
        Ok(Self::Pods(names))
    }

    /// Returns `true` if the pod's report is needed. Any pod may call a Service.
    fn includes(&self, pod: &SurveyedPod) -> bool {
        match self {
            Self::Pods(names) => names.contains(&pod.name),
            Self::Everything | Self::Kind(_) | Self::Service(_) => true,
        }
    }
}

impl TrafficView {
    /// Queries the sidecars with the caller's credentials, and warns in `notes` of those that did not report.
    async fn fetch(args: &ScopeArgs, connection: &Connection, mut notes: impl Write) -> Result<Self> {
        let Connection { client, namespace } = connection;
        let home = (!args.all_namespaces).then(|| namespace.clone());
        let place = describe_scope(home.as_deref());
        let failed_to_list = |kind, error| ClusterError::api(format!("list {kind} in {place}"), error);
        let listed = Observation::list(client, home.as_deref(), &ListParams::default()).await;
        let mut observation = listed.map_err(|error| failed_to_list("pods", error))?;
        observation.take_error(SERVICES).map_err(|error| failed_to_list(SERVICES, error))?;
        let (scope, selection) = Selection::from_args(args, connection, &observation.survey).await?;
        if let Err(error) = observation.take_error(POLICIES) {
            writeln!(
                notes,
                "warning: failed to read the policies of {place}, so the effect of Strict mode may be unknown: {}",
                format_error(&error)
            )?;
        }
        observation.query_sidecars(client, |pod| selection.includes(pod), TIME_LIMIT).await;
        let problems = match &selection {
            Selection::Everything | Selection::Kind(_) => observation.diagnose(),
            Selection::Pods(_) => observation.diagnose_pods(|pod| selection.includes(pod)),
            Selection::Service(service) => {
                let pods = observation.survey.service_pods(service);
                observation
                    .diagnose_pods(|pod| pods.is_empty() || pods.iter().any(|other| other.name == pod.name))
            }
        };
        let mut survey = observation.survey;
        if let Some(window) = args.window.filter(|_| survey.pods.iter().any(|pod| pod.report.is_some())) {
            writeln!(notes, "Measuring for {window}...")?;
            window::measure(&mut survey, client, window).await;
            survey.find_outside_callers(client).await;
        }
        warn_of_unreachable_pods(&survey, &mut notes)?;
        if !survey.unreachable.is_empty() && survey.pods.iter().all(|pod| pod.report.is_none()) {
            return Err(TrafficError::NoReports);
        }
        let mut edges = merge_edges(&survey);
        edges.retain(|edge| match &selection {
            Selection::Service(service) => edge.service.as_ref() == Some(service),
            Selection::Kind(kind) => edge.to.iter().chain([&edge.from]).any(|peer| has_kind(peer, kind)),
            Selection::Everything | Selection::Pods(_) => true,
        });
        Ok(Self { home, scope, selection, survey, edges, problems })
    }

    /// Completes the phrase "in the last".
    fn period(&self) -> String {
        self.survey.window.map_or_else(|| "minute".to_owned(), |window| window.to_string())
    }

    /// Returns the selected workloads whose plaintext is sampled instead of counted.
    fn sampled_workloads(&self) -> BTreeSet<&Peer> {
        self.selected_meshed_pods().filter(|pod| pod.is_sampled()).map(|pod| &pod.workload).collect()
    }

    /// Returns the Services without endpoints whose calls would be part of the selection.
    fn empty_services(&self) -> impl Iterator<Item = &str> {
        let namespaces = self.survey.meshed_namespaces();
        self.survey.empty_services.iter().map(String::as_str).filter(move |name| match &self.selection {
            Selection::Service(service) => service == name,
            _ => name.split_once('/').is_some_and(|(namespace, _)| namespaces.contains(namespace)),
        })
    }

    /// Lists the problems. The warnings have already named the sidecars that did not report.
    fn write_problems(&self, mut notes: impl Write, context_flags: &str) -> io::Result<()> {
        let mut problems = self.problems.clone();
        problems.retain(|problem| problem.code != Code::NoReport);
        write_problems(&mut notes, &problems, context_flags)
    }

    /// Explains which calls a table can lack.
    fn write_caveats(&self, mut notes: impl Write) -> io::Result<()> {
        let home = self.home.as_deref();
        if let Some(names) = format_names(self.sampled_workloads().iter().map(|peer| peer.display_name(home)))
        {
            writeln!(
                notes,
                "note: plaintext is only sampled in {names}, so short connections can be missing; new pods with \
                 capture: Redirect count every call"
            )?;
        }
        if let Some(names) = format_names(self.empty_services().map(|name| self.display_service(name))) {
            writeln!(
                notes,
                "note: no endpoints are ready in Service {names}; refused connections are not counted"
            )?;
        }
        let is_outside = |edge: &MeshEdge| {
            edge.service.is_none() && edge.transport != EdgeTransport::Tls && !edge.from_pods.is_empty()
        };
        if self.edges.is_empty() || self.edges.iter().any(is_outside) {
            writeln!(
                notes,
                "note: outside the mesh, only the connections that pass through a sidecar are counted: those of \
                 listeners and the first to each private address, but no UDP"
            )?;
        }
        if self
            .edges
            .iter()
            .any(|edge| edge.traffic.counters.denied > 0 && edge.traffic.counters.outcomes.denied == 0)
        {
            writeln!(notes, "note: the calls in parentheses were served, but Strict mode would deny them")?;
        }
        let relayed = self.edges.iter().filter(|edge| edge.lacks_request_counts).flat_map(|edge| &edge.to);
        if let Some(names) = format_names(relayed.map(|peer| peer.display_name(home))) {
            writeln!(
                notes,
                "note: only {names} can tell whether the requests in these connections failed or were denied; use \
                 -A to include those counts"
            )?;
        }
        Ok(())
    }

    fn selected_meshed_pods(&self) -> impl Iterator<Item = &SurveyedPod> {
        self.survey.pods.iter().filter(|pod| pod.mesh.capture.is_some() && self.selection.includes(pod))
    }

    /// Explains an empty table, including any problem that may be its cause. For a script, an empty list is a valid
    /// result.
    fn require_meshed_pods(&self, notes: impl Write, context_flags: &str) -> Result<()> {
        if self.selected_meshed_pods().next().is_none() {
            self.write_problems(notes, context_flags)?;
            return Err(TrafficError::NoMeshedPods { scope: self.scope.clone() });
        }
        Ok(())
    }

    /// Shortens `NAMESPACE/NAME` for the user's namespace.
    fn display_service<'a>(&self, service: &'a str) -> &'a str {
        let local = service.split_once('/').filter(|(namespace, _)| self.home.as_deref() == Some(namespace));
        local.map_or(service, |(_, name)| name)
    }
}

/// Returns `true` if a workload is of this type. Every workload counts as pods.
fn has_kind(workload: &Peer, kind: &ResourceKind) -> bool {
    *kind == POD
        || workload.name.split_once('/').and_then(|(prefix, _)| ResourceKind::find(prefix)) == Some(kind)
}

fn warn_of_unreachable_pods(survey: &MeshSurvey, mut notes: impl Write) -> io::Result<()> {
    let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
    for pod in &survey.unreachable {
        by_reason.entry(&pod.reason).or_default().push(format!("{}/{}", pod.namespace, pod.pod));
    }
    by_reason.iter().try_for_each(|(reason, pods)| {
        writeln!(notes, "warning: no report from {}: {reason}", pods.join(", "))
    })
}
