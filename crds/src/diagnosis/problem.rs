//! A problem that a part of the sidecar reports in `/status`.

use serde::{Deserialize, Serialize};

use super::Code;

/// `kubectl sidecar check` fails if any problem is an error.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// A policy or a sidecar makes calls fail, or will as soon as one is made.
    Error,
    /// Calls still succeed, or the application's own errors make them fail.
    #[default]
    #[serde(other)]
    Warning,
}

/// A fault of the sidecar that a listener cannot tell from a fault of its backends or clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnFault {
    CpuThrottled,
    Overloaded,
    CertificateExpired,
}

/// Anyone who reaches the admin port can read this, so it never has a request's path, headers or credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{message}; {fix}")]
#[serde(rename_all = "camelCase", default)]
pub struct SidecarProblem {
    pub code: Code,
    pub severity: Severity,
    /// The affected part, such as `listener catalog` or `the key-value store`. The operator combines the
    /// problems of several pods that have the same code and subject.
    pub subject: String,
    /// The cause, in lowercase and without a final period.
    pub message: String,
    /// The remedy, in the same form.
    pub fix: String,
    /// The calls that this problem made fail in about the last minute.
    pub failed_calls: u64,
    /// All calls of the subject in that time, or zero if they are not counted.
    pub calls: u64,
    /// The address of the backend that is most to blame, as `IP:PORT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    /// The called Service as `NAMESPACE/NAME`, if the subject leads to exactly one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The name of the listener whose calls or backends have the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// If the sidecar has this fault, it reports that instead.
    #[serde(skip)]
    pub explained_by: Option<OwnFault>,
}

impl SidecarProblem {
    /// Creates a problem with the usual severity of its code.
    pub fn new(
        code: Code,
        subject: impl Into<String>,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        let (subject, message, fix) = (subject.into(), message.into(), fix.into());
        Self { code, severity: code.severity(), subject, message, fix, ..Self::default() }
    }
}
