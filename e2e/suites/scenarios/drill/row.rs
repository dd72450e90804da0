//! What a row of the drill does and expects.

use crds::diagnosis::{Code, Outcome, Severity};
use serde_json::Value;

use super::steps::Step;

#[derive(Default)]
pub(super) struct Row {
    /// Builds a shop that has no problem.
    pub(super) setup: Vec<Step>,
    pub(super) fault: Vec<Step>,
    /// How the fault ends the client's calls, or `None` if no client runs. `Success` allows no other outcome.
    pub(super) client_sees: Option<Outcome>,
    pub(super) counted: Counted,
    /// The calls that the client makes without logging them, as a Service and a field of its `outcomes`.
    pub(super) other_calls: &'static [(&'static str, &'static str)],
    /// Whether to compare the percentiles of the counted Service with the client's.
    pub(super) compares_latency: bool,
    /// A workload, and the fields that every line of its `tap` must have.
    pub(super) tap: Option<(&'static str, Value)>,
    /// `None` if no view may show a problem at any time.
    pub(super) diagnosis: Option<Diagnosis>,
    /// Does what the diagnosis advises.
    pub(super) fix: Vec<Step>,
}

/// Where the views count the client's calls.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Counted {
    /// No sidecar needs to count them.
    #[default]
    Nowhere,
    /// Only the problem counts the failures.
    InProblem,
    /// As calls to this Service.
    InService(&'static str),
    /// As calls to this Service, with the client's failures as denials.
    AsDenials(&'static str),
    /// As at least one refusal. The kernel refuses repeated connections without the sidecar.
    AsRefusal,
}

/// The problem that every view must show. Words are in lowercase.
#[derive(Default)]
pub(super) struct Diagnosis {
    /// The problem has one of these codes.
    pub(super) codes: &'static [Code],
    pub(super) severity: Severity,
    /// The problem has one of these subjects. Any will do if there are none.
    pub(super) subjects: &'static [&'static str],
    /// Words in the title, the detail or the fix.
    pub(super) words: &'static [&'static str],
    pub(super) fix_words: &'static [&'static str],
    /// The suggested command names the last pod of this Deployment, and none of its others.
    pub(super) blames_last_pod_of: Option<&'static str>,
    /// Wrong advice, which no view may print.
    pub(super) forbidden_words: &'static [&'static str],
    /// Other consequences of the fault. A problem with any further code fails the row.
    pub(super) related: &'static [Code],
    /// A word in the message of the `Healthy` condition, if that must turn False.
    pub(super) unhealthy: Option<&'static str>,
}

impl Diagnosis {
    pub(super) fn error(codes: &'static [Code], subjects: &'static [&'static str]) -> Self {
        Self { codes, severity: Severity::Error, subjects, ..Self::default() }
    }

    pub(super) fn warning(codes: &'static [Code], subjects: &'static [&'static str]) -> Self {
        Self { codes, severity: Severity::Warning, subjects, ..Self::default() }
    }
}
