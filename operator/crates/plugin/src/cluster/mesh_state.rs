//! One pod's part in the mesh, as `status` and `explain` report it.

use std::fmt;

use crds::{
    mesh::{MeshCapture, MeshReport},
    settings::{MeshAccess, MeshMode, names_account},
    units::IpNetwork,
};
use operator_diagnosis::traffic::{MeshSurvey, SurveyedPod};
use operator_injection::sidecar_report::{MeshSummary, sanitize};
use serde::Serialize;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodMeshState {
    /// `None` if the pod is not meshed.
    capture: Option<MeshCapture>,
    /// The mode that the sidecar enforces, if it reported one.
    mode: Option<MeshMode>,
    open_ports: Vec<u16>,
    /// The networks that `allow` admits without an identity.
    open_networks: Vec<IpNetwork>,
    skip_ports: Vec<u16>,
    skip_networks: Vec<IpNetwork>,
    /// The containers whose calls are not redirected, because they run with the sidecar's group.
    exempt_containers: Vec<String>,
    /// Why the pod is not meshed, or not as its policy requests, or why the mode is unknown.
    problem: Option<String>,
    /// The recent plaintext traffic, if the sidecar reported it.
    pub(crate) plaintext: Option<Vec<String>>,
    /// The recently rejected plaintext connections.
    pub(crate) rejected: Vec<String>,
}

impl PodMeshState {
    /// Describes a pod of `survey`. `access` is from the applied configuration. Returns `None` if
    /// neither the pod nor that configuration has a mesh.
    pub(crate) fn new(
        survey: &MeshSurvey,
        surveyed: &SurveyedPod,
        access: Option<&MeshAccess>,
    ) -> Option<Self> {
        let pod = surveyed.mesh.clone();
        let why = pod.why.as_deref().map(sanitize);
        if pod.capture.is_none() {
            let predates_mesh = || access.map(|_| "the pod was created without it".to_owned());
            return Some(Self { problem: Some(why.or_else(predates_mesh)?), ..Self::default() });
        }
        let state = Self {
            capture: pod.capture,
            skip_ports: pod.skip_ports,
            skip_networks: pod.skip_networks,
            exempt_containers: pod.exempt.iter().map(|name| sanitize(name)).collect(),
            ..Self::default()
        };
        if let Some(report) = &surveyed.report {
            return Some(
                Self { problem: why, ..state }.with_report(report, access.unwrap_or(&MeshAccess::default())),
            );
        }
        let mut unreachable = survey.unreachable.iter();
        let missing =
            unreachable.find(|pod| pod.pod == surveyed.name && pod.namespace == surveyed.namespace());
        let reason = missing.map_or("the pod has not started", |pod| &pod.reason);
        Some(Self { problem: Some(format!("mode unknown: {reason}")), ..state })
    }

    fn with_report(mut self, report: &MeshReport, access: &MeshAccess) -> Self {
        let MeshSummary { mode, plaintext, rejected, .. } = MeshSummary::new(report, access);
        if self.capture == Some(MeshCapture::Transparent) && mode == MeshMode::Strict {
            let account =
                report.account.as_deref().and_then(|account| account.split_once('/')).unwrap_or_default();
            let rules = access.allow.iter().filter(|rule| names_account(&rule.to, account));
            self.open_networks = rules.flat_map(|rule| &rule.networks).copied().collect();
            self.open_ports = access.open_ports(account.0, account.1);
        }
        Self { mode: Some(mode), plaintext: Some(plaintext), rejected, ..self }
    }
}

impl fmt::Display for PodMeshState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(mode) = self.mode {
            write!(f, "{mode:?}, ")?;
        }
        f.write_str(match self.capture {
            None => "not meshed",
            Some(MeshCapture::HostsFile) => "HostsFile",
            Some(MeshCapture::Transparent) if self.mode == Some(MeshMode::Strict) => {
                "Redirect, plaintext ports closed"
            }
            Some(MeshCapture::Transparent) => "Redirect",
        })?;
        write_list(f, " except", &self.open_ports)?;
        write_list(f, ", admits plaintext from", &self.open_networks)?;
        write_list(f, ", skips port", &self.skip_ports)?;
        write_list(f, ", skips network", &self.skip_networks)?;
        write_list(f, ", bypassed by container", &self.exempt_containers)?;
        if self.plaintext.is_some() && self.capture != Some(MeshCapture::Transparent) {
            f.write_str(", plaintext only sampled")?;
        }
        if !self.rejected.is_empty() {
            f.write_str(", callers rejected")?;
        }
        if self.plaintext.as_ref().is_some_and(|calls| !calls.is_empty()) {
            f.write_str(", plaintext seen")?;
        }
        self.problem.iter().try_for_each(|problem| write!(f, " ({problem})"))
    }
}

fn write_list(f: &mut fmt::Formatter<'_>, label: &str, items: &[impl ToString]) -> fmt::Result {
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    if items.is_empty() { Ok(()) } else { write!(f, "{label} {}", items.join(", ")) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn closed_ports_follow_mode_only_in_transparent_pods() {
        let access = json!({"open": [{"to": ["shop/web"], "ports": [9090]}], "allow": [{"to": ["web"], "networks": ["10.8.0.0/16"]}]});
        let access = serde_json::from_value(access).unwrap();
        for (capture, mode, expected) in [
            (MeshCapture::Transparent, "Permissive", "Redirect"),
            (
                MeshCapture::Transparent,
                "Strict",
                "Redirect, plaintext ports closed except 9090, admits plaintext from 10.8.0.0/16",
            ),
            (MeshCapture::HostsFile, "Strict", "HostsFile, plaintext only sampled"),
        ] {
            let report = serde_json::from_value(json!({"mode": mode, "account": "shop/web"})).unwrap();
            let state = PodMeshState { capture: Some(capture), ..PodMeshState::default() };
            assert_eq!(state.with_report(&report, &access).to_string(), format!("{mode}, {expected}"));
        }
    }
}
