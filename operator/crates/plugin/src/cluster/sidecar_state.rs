//! The state of one running sidecar, as `status` and `explain` report it.

use std::fmt;

use kube::Client;
use operator_diagnosis::traffic::{MeshSurvey, SurveyedPod};
use operator_injection::sidecar_report::{ReportedConfigState, SidecarReport};
use serde::Serialize;

use super::{
    applied_config::AppliedConfig,
    health::{UnhealthyListener, fetch_unhealthy_listeners},
    mesh_state::PodMeshState,
    pod_proxy::PodProxy,
};

/// A sidecar's state. Fields are `None` if the sidecar did not report them.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SidecarState {
    pub(crate) version: Option<String>,
    pub(crate) generation: Option<i64>,
    pub(crate) configuration: ConfigStatus,
    pub(crate) degraded: Option<String>,
    pub(crate) unhealthy_listeners: Option<Vec<UnhealthyListener>>,
    /// `None` if neither the pod nor its policy has a mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mesh: Option<PodMeshState>,
}

impl SidecarState {
    /// Describes a pod of `survey` whose sidecar has been queried. `applied` is its policy's configuration, or the
    /// reason why that is unavailable.
    pub(crate) async fn fetch(
        client: &Client,
        survey: &MeshSurvey,
        pod: &SurveyedPod,
        applied: Result<&AppliedConfig, &str>,
    ) -> Self {
        let status =
            pod.status.as_ref().map_or(Err("no response"), |status| status.as_ref().map_err(String::as_str));
        let configuration = match status {
            Ok(report) => ConfigStatus::new(report, applied),
            Err(reason) => ConfigStatus { state: ConfigState::Unknown, reason: Some(reason.to_owned()) },
        };
        let report = status.ok();
        let sidecar = PodProxy::new(client, pod.namespace(), &pod.name);
        Self {
            version: report.and_then(SidecarReport::version),
            generation: report.and_then(SidecarReport::generation),
            configuration,
            degraded: report.and_then(SidecarReport::impairment).map(|impairment| impairment.text),
            unhealthy_listeners: match report {
                Some(_) => fetch_unhealthy_listeners(&sidecar, applied.ok()).await,
                None => None,
            },
            mesh: PodMeshState::new(survey, pod, applied.ok().and_then(|applied| applied.mesh.as_ref())),
        }
    }
}

/// Whether a sidecar runs its policy's current configuration.
#[derive(Debug, Serialize)]
pub(crate) struct ConfigStatus {
    state: ConfigState,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
enum ConfigState {
    Current,
    Behind,
    Rejected,
    Unknown,
}

impl ConfigStatus {
    fn new(report: &SidecarReport, applied: Result<&AppliedConfig, &str>) -> Self {
        let AppliedConfig { desired, unapplied_generation, deleted_policies, .. } = match applied {
            Ok(applied) => applied,
            Err(reason) => return Self { state: ConfigState::Unknown, reason: Some(reason.to_owned()) },
        };
        let (state, reason) = match (report.sync_state(desired), unapplied_generation) {
            (ReportedConfigState::Current, Some(generation)) => (
                ConfigState::Behind,
                Some(format!("generation {generation} of the policy is not applied, see its conditions")),
            ),
            (ReportedConfigState::Current, None) if deleted_policies.is_empty() => {
                (ConfigState::Current, None)
            }
            (ReportedConfigState::Current, None) => (
                ConfigState::Current,
                Some(format!("retaining the configuration of deleted {}", deleted_policies.join(" and "))),
            ),
            (ReportedConfigState::Stale, _) => (ConfigState::Behind, None),
            (ReportedConfigState::Rejected(reason), _) => (ConfigState::Rejected, Some(reason)),
        };
        Self { state, reason }
    }
}

impl fmt::Display for ConfigStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, separator) = match self.state {
            ConfigState::Current => ("current", ", "),
            ConfigState::Behind => ("behind", ": "),
            ConfigState::Rejected => ("rejected", ": "),
            ConfigState::Unknown => ("unknown", ": "),
        };
        match &self.reason {
            Some(reason) => write!(f, "{state}{separator}{reason}"),
            None => f.write_str(state),
        }
    }
}

#[cfg(test)]
mod tests {
    use crds::admin::{SidecarStatus, configuration_hash};
    use operator_injection::sidecar_report::DesiredConfig;

    use super::*;

    #[test]
    fn status_shows_unapplied_and_deleted_policies() {
        let report =
            SidecarReport(SidecarStatus { hash: Some(configuration_hash("new")), ..Default::default() });
        let describe = |unapplied_generation: Option<i64>, deleted_policies: &[&str]| {
            let applied = AppliedConfig {
                desired: DesiredConfig::new(2, "new"),
                unapplied_generation,
                deleted_policies: deleted_policies.iter().map(|name| (*name).to_owned()).collect(),
                forwarding_listeners: None,
                mesh: None,
                listeners: Vec::new(),
            };
            ConfigStatus::new(&report, Ok(&applied)).to_string()
        };
        assert_eq!(describe(None, &[]), "current");
        assert!(describe(Some(3), &[]).starts_with("behind: generation 3 of the policy is not applied"));
        assert_eq!(describe(None, &["storage"]), "current, retaining the configuration of deleted storage");
    }
}
