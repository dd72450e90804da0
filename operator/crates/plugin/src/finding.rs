//! The results of `kubectl sidecar check`, printed one per line.

use operator_diagnosis::{diagnosis::Problem, errors::format_error_chain};
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, derive_more::Display)]
#[serde(rename_all = "camelCase")]
pub(super) enum Severity {
    #[display("ok  ")]
    Ok,
    #[display("note")]
    Note,
    #[display("warn")]
    Warning,
    #[display("BAD ")]
    Error,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, derive_ctor::ctor, derive_more::Display)]
#[display("{severity}  {text}")]
pub(super) struct Finding {
    pub(super) severity: Severity,
    #[serde(rename = "message")]
    #[ctor(into)]
    pub(super) text: String,
    /// Whether calls would fail, which `--allow outage` permits.
    #[serde(skip)]
    #[ctor(default)]
    pub(super) is_outage: bool,
}

impl Finding {
    pub(super) fn ok(text: impl Into<String>) -> Self {
        Self::new(Severity::Ok, text)
    }

    pub(super) fn note(text: impl Into<String>) -> Self {
        Self::new(Severity::Note, text)
    }

    pub(super) fn error(text: impl Into<String>) -> Self {
        Self::new(Severity::Error, text)
    }

    pub(super) fn from_problem(problem: &Problem) -> Self {
        let Problem { namespace, title, detail, .. } = problem;
        let place = if namespace.is_empty() { String::new() } else { format!("[{namespace}] ") };
        let severity = if problem.is_error() { Severity::Error } else { Severity::Warning };
        Self::new(severity, format!("{place}{title}. {detail}"))
    }

    pub(super) fn prefixed(&self, prefix: &str) -> Self {
        Self { text: format!("{prefix}{}", self.text), ..*self }
    }

    /// Creates a note that `subject` could not be checked because an API request failed.
    pub(super) fn unknown(subject: &str, error: &kube::Error) -> Self {
        Self::note(format!("{subject}: unknown ({})", format_error_chain(error)))
    }
}
