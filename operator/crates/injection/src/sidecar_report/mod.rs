//! Determines from a sidecar's report whether it runs its policy's current configuration. Does no I/O.

mod mesh;

use crds::{
    admin::{MAX_REPORTED_ERRORS, SidecarStatus, configuration_hash},
    diagnosis::{Origin, Severity, SidecarProblem},
};

pub use self::mesh::MeshSummary;

/// Maximum length of text reported by a sidecar. The text is untrusted, because any process in the pod could
/// have served it.
const MAX_REASON_CHARS: usize = 300;

/// The configuration that a policy's sidecars should be running.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredConfig {
    /// Generation of the policy that the configuration was rendered from.
    pub generation: i64,
    /// `None` if the ConfigMap has no configuration.
    pub hash: Option<String>,
}

impl DesiredConfig {
    /// Hashes `text`, the configuration in the policy's ConfigMap.
    pub fn new(generation: i64, text: &str) -> Self {
        Self { generation, hash: Some(configuration_hash(text)) }
    }
}

/// The state reported by a running sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarReport(pub SidecarStatus);

/// The problems of a sidecar that make its policy unhealthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Impairment {
    pub text: String,
    /// Whether part of the configuration is not working because the sidecar has no identity.
    pub lacks_identity: bool,
}

/// How a sidecar's active configuration compares with the desired one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReportedConfigState {
    Current,
    /// The sidecar rejected the desired configuration for this reason and keeps the previous one.
    Rejected(String),
    /// The sidecar has not received the desired configuration yet.
    Stale,
}

impl SidecarReport {
    pub fn from_status(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok().map(Self)
    }

    pub fn sync_state(&self, desired: &DesiredConfig) -> ReportedConfigState {
        let is_desired = |hash: &String| desired.hash.as_ref() == Some(hash);
        if self.0.hash.as_ref().is_some_and(is_desired) {
            ReportedConfigState::Current
        } else if let Some(rejected) = self.0.refused.iter().find(|rejected| is_desired(&rejected.hash)) {
            ReportedConfigState::Rejected(sanitize(&rejected.problems.join("; ")))
        } else {
            ReportedConfigState::Stale
        }
    }

    /// Returns the policy generation of the active configuration.
    pub fn generation(&self) -> Option<i64> {
        self.0.generation
    }

    /// Returns the problems that the sidecar reports.
    pub fn problems(&self) -> Vec<SidecarProblem> {
        let problems = self.0.problems.iter().take(MAX_REPORTED_ERRORS).map(|problem| SidecarProblem {
            subject: sanitize(&problem.subject),
            message: sanitize(&problem.message),
            fix: sanitize(&problem.fix),
            service: problem.service.as_deref().map(sanitize),
            ..problem.clone()
        });
        problems.collect()
    }

    /// Returns what degrades the sidecar or makes its calls fail. A backend that nobody calls may still be starting.
    pub fn impairment(&self) -> Option<Impairment> {
        let Self(status) = self;
        let failing = status.problems.iter().filter(|problem| {
            problem.code.origin() == Origin::Backend
                && problem.severity == Severity::Error
                && problem.failed_calls > 0
        });
        let failing =
            failing.map(|problem| format!("{} {}: {problem}", problem.subject, problem.code.predicate()));
        let texts: Vec<String> = status.remarks.iter().cloned().chain(failing).collect();
        (!texts.is_empty())
            .then(|| Impairment { text: sanitize(&texts.join("; ")), lacks_identity: status.lacks_identity })
    }

    /// Returns `true` while the sidecar is still starting up.
    pub fn is_starting(&self) -> bool {
        self.0.starting
    }

    /// Returns the sidecar's version, if reported.
    pub fn version(&self) -> Option<String> {
        Some(sanitize(&self.0.version)).filter(|version| !version.is_empty())
    }
}

/// Replaces control characters with spaces and truncates the text.
pub fn sanitize(text: &str) -> String {
    sanitize_within(text, MAX_REASON_CHARS)
}

/// Like [`sanitize`], with another limit on the length.
pub fn sanitize_within(text: &str, max_chars: usize) -> String {
    let plain = text.chars().map(|character| if character.is_control() { ' ' } else { character });
    plain.take(max_chars).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn desired() -> DesiredConfig {
        DesiredConfig::new(7, "new")
    }

    fn status(in_use: &str, rejected: &str) -> SidecarReport {
        let rejected =
            json!([{"hash": configuration_hash(rejected), "problems": ["port 80 is taken\n\u{1b}[31m"]}]);
        let status = json!({"generation": 7, "hash": configuration_hash(in_use), "refused": rejected});
        SidecarReport::from_status(status.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn sync_state_uses_hash_not_generation() {
        for (in_use, rejected, expected) in [
            ("new", "old", ReportedConfigState::Current),
            ("old", "older", ReportedConfigState::Stale),
            ("old", "new", ReportedConfigState::Rejected("port 80 is taken  [31m".to_owned())),
        ] {
            assert_eq!(status(in_use, rejected).sync_state(&desired()), expected, "{in_use}, {rejected}");
        }
    }

    #[test]
    fn truncates_reported_text() {
        let long = json!({"refused": [{"hash": configuration_hash("new"), "problems": ["x".repeat(9999)]}]});
        let report = SidecarReport::from_status(long.to_string().as_bytes()).unwrap();
        assert_eq!(report.impairment(), None);
        assert_eq!(
            report.sync_state(&desired()),
            ReportedConfigState::Rejected("x".repeat(MAX_REASON_CHARS))
        );
    }
}
