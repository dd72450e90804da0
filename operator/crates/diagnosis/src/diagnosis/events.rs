//! Turns a problem's start and end into Kubernetes Events, and those Events back into notes.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1,
    jiff::{SignedDuration, Timestamp},
};
use kube::runtime::events::{Event, EventType};
use operator_injection::sidecar_report::{sanitize, sanitize_within};
use serde::Serialize;

use super::{Problem, format_names};

/// The Events' `reportingComponent`, by which they can be listed.
pub const EVENT_REPORTER: &str = "sidecar-diagnosis";
const ENDED_REASON: &str = "ProblemEnded";
/// The API's limit.
const MAX_NOTE_BYTES: usize = 1024;
const HISTORY: SignedDuration = SignedDuration::from_hours(1);
const MAX_PAST_PROBLEMS: usize = 20;

/// A problem of the last hour that is no longer reported.
#[derive(Debug, Clone, Serialize)]
pub struct PastProblem {
    pub namespace: String,
    /// When it ended or, if its end was not published, began.
    pub time: Timestamp,
    pub message: String,
}

impl Problem {
    /// Returns the Event of its start or, given how long it lasted, of its end. Both have the whole text, because
    /// either may expire first.
    pub fn to_event(&self, lasted: Option<SignedDuration>) -> Event {
        let (type_, reason, ending) = match lasted {
            None => (EventType::Warning, format!("{:?}", self.code), String::new()),
            Some(lasted) => (EventType::Normal, ENDED_REASON.to_owned(), format!(" Ended after {lasted:#}.")),
        };
        // An Event is read long after that minute.
        let detail = self.detail.replace("in the last minute", "within a minute");
        let mut note = format!("{}.{ending} {detail} Fix: {}", self.title, self.fix);
        note.truncate(note.floor_char_boundary(MAX_NOTE_BYTES));
        Event { type_, reason, note: Some(note), action: "Diagnose".to_owned(), secondary: None }
    }
}

/// Returns the latest problems in `events` that are not `current`, each once for all of its workloads.
pub fn past_problems(mut events: Vec<v1::Event>, current: &[Problem], now: Timestamp) -> Vec<PastProblem> {
    events.sort_by_key(|event| event.event_time.clone());
    let mut by_title = BTreeMap::new();
    let mut workloads = BTreeMap::<_, Vec<String>>::new();
    for v1::Event { metadata, event_time, message, reason, involved_object, .. } in events {
        let (Some(namespace), Some(time), Some(message)) = (metadata.namespace, event_time, message) else {
            continue;
        };
        let message = sanitize_within(&message, MAX_NOTE_BYTES);
        let title = message.split(". ").next().unwrap_or_default().to_owned();
        let ending = (reason.as_deref() == Some(ENDED_REASON)).then(|| message.clone());
        by_title.remove(&(namespace.clone(), title.clone(), None));
        let is_current = |problem: &Problem| problem.title == title && problem.affects_namespace(&namespace);
        if now.duration_since(time.0) <= HISTORY && (ending.is_some() || !current.iter().any(is_current)) {
            let key = (namespace.clone(), title, ending);
            let workload = involved_object.kind.zip(involved_object.name);
            let workload = workload.map(|(kind, name)| sanitize(&format!("{kind} {name}")));
            workloads.entry(key.clone()).or_default().extend(workload);
            by_title.insert(key, PastProblem { namespace, time: time.0, message });
        }
    }
    // The text names no caller of a Service without endpoints, and only the account of a Job that has ended.
    for (key, problem) in &mut by_title {
        problem.message.extend(format_names(&workloads[key]).map(|names| format!(" Affected: {names}.")));
    }
    let mut past: Vec<_> = by_title.into_values().collect();
    past.sort_by_key(|problem| problem.time);
    past.split_off(past.len().saturating_sub(MAX_PAST_PROBLEMS))
}
