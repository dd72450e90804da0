//! A problem as every view shows it.

use std::collections::BTreeSet;

use crds::diagnosis::{Code, Severity};
use serde::Serialize;

use crate::traffic::{Peer, SurveyedPod};

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    pub code: Code,
    pub severity: Severity,
    /// Empty for a ClusterSidecarPolicy.
    pub namespace: String,
    /// A workload, `svc/NAME`, `policy/NAME` or an address. For a problem with calls, this is the callee.
    pub subject: String,
    /// The calling workload, if there is exactly one.
    pub caller: Option<String>,
    pub title: String,
    pub detail: String,
    pub fix: String,
    /// A command that helps with the fix, without the flags for the cluster and the namespace.
    pub command: Option<String>,
    /// The calls that failed in about the last minute, as far as they were counted.
    pub failed_calls: u64,
    pub manual: String,
    /// The affected workloads. Empty if the problem is not about particular ones.
    #[serde(skip)]
    pub workloads: BTreeSet<Peer>,
}

impl Problem {
    /// Creates a problem whose title is the subject's name and the code's predicate.
    pub fn new(code: Code, subject: &Peer, detail: impl AsRef<str>, fix: impl AsRef<str>) -> Self {
        Self {
            code,
            severity: code.severity(),
            namespace: subject.namespace.clone(),
            subject: subject.name.clone(),
            caller: None,
            title: format!("{} {}", short_name(subject), code.predicate()),
            detail: to_sentence(detail.as_ref()),
            fix: to_sentence(fix.as_ref()),
            command: None,
            failed_calls: 0,
            manual: code.manual_section(),
            workloads: BTreeSet::new(),
        }
    }

    /// Puts `name` in front of the code's predicate.
    pub(super) fn titled(self, name: &str) -> Self {
        Self { title: format!("{} {}", capitalize(name), self.code.predicate()), ..self }
    }

    /// Records the callers. An address has no namespace, so it is listed in that of its first caller.
    pub(super) fn called_by(mut self, callers: &BTreeSet<&Peer>) -> Self {
        if let Some(first) = callers.first() {
            if self.namespace.is_empty() {
                self.namespace.clone_from(&first.namespace);
            }
            self.caller = (callers.len() == 1).then(|| first.display_name(Some(&self.namespace)));
        }
        self.workloads.extend(callers.iter().copied().cloned());
        self
    }

    pub(super) fn is_about(&self, subject: &Peer) -> bool {
        self.subject == subject.name && (subject.namespace.is_empty() || self.namespace == subject.namespace)
    }

    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    pub fn affects_namespace(&self, namespace: &str) -> bool {
        self.namespace == namespace || self.workloads.iter().any(|workload| workload.namespace == namespace)
    }

    /// Returns `true` if the problem can affect a pod.
    pub fn concerns(&self, pod: &SurveyedPod) -> bool {
        match self.workloads.is_empty() {
            true => self.namespace.is_empty() || self.namespace == pod.namespace(),
            false => self.workloads.contains(&pod.workload),
        }
    }
}

/// Returns a Service, given as `NAMESPACE/NAME`, as a subject.
pub(super) fn service_subject(service: &str) -> Peer {
    let (namespace, name) = service.split_once('/').unwrap_or(("", service));
    Peer { namespace: namespace.to_owned(), name: format!("svc/{name}"), account: None }
}

/// Removes the type from a name.
pub(super) fn short_name(peer: &Peer) -> &str {
    peer.name.split_once('/').map_or(&peer.name, |(_, name)| name)
}

/// Lists the first few distinct names in order, and counts the others. Returns `None` if there are none.
pub fn format_names(names: impl IntoIterator<Item = impl Into<String>>) -> Option<String> {
    const MAX_NAMES: usize = 5;
    let names: BTreeSet<String> = names.into_iter().map(Into::into).collect();
    let listed = names.iter().take(MAX_NAMES).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=MAX_NAMES => Some(listed),
        count => Some(format!("{listed} and {} more", count - MAX_NAMES)),
    }
}

pub(super) fn to_sentence(text: &str) -> String {
    // A field or annotation keeps its case.
    let starts_with_word = text.split(' ').next().is_some_and(|word| word.chars().all(char::is_lowercase));
    let text = if starts_with_word { capitalize(text) } else { text.to_owned() };
    if text.is_empty() || text.ends_with('.') { text } else { text + "." }
}

fn capitalize(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}
