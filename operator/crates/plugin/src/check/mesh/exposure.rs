//! Finds the ports that callers without an identity are meant to reach, but that Strict mode closes.

use crds::{
    mesh::MeshCapture,
    names::{ADMIN_PORT, MESH_TUNNEL_PORT},
};
use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;
use operator_diagnosis::traffic::{MeshSurvey, SurveyedPod};
use operator_injection::inject::services::ServicePortInfo;

use super::pods::group_by_problem;
use crate::finding::{Finding, Severity};

/// Checks the meshed `pods` of a namespace.
pub(super) fn check_exposed_ports(
    survey: &MeshSurvey,
    pods: &[&SurveyedPod],
    ingresses: &[Ingress],
) -> Vec<Finding> {
    let problems = group_by_problem(pods, |pod| {
        let host_ports = pod.host_ports.iter().map(|port| (*port, Severity::Error, "a hostPort".to_owned()));
        let mut exposed: Vec<_> = host_ports.collect();
        for (service, info) in survey.pod_services(pod) {
            let name = service.rsplit('/').next().unwrap_or_default();
            for port in &info.ports {
                let (severity, cause) = if let Some(setting) = survey.exposed_services.get(service) {
                    (Severity::Error, (*setting).to_owned())
                } else if pod.excludes(service) {
                    (Severity::Note, "in mesh.exclude".to_owned())
                } else if let Some(ingress) = ingresses.iter().find(|ingress| leads_to(ingress, name, port)) {
                    (
                        Severity::Note,
                        format!("behind Ingress {}, unless its controller is meshed", ingress.name_any()),
                    )
                } else {
                    continue;
                };
                exposed.extend(
                    pod.target_port(port).map(|port| (port, severity, format!("Service {name} ({cause})"))),
                );
            }
        }
        exposed.retain(|(port, ..)| is_closed(pod, *port));
        exposed
    });
    let findings = problems.map(|((port, severity, entry), pods)| {
        let text = format!(
            "Strict mode rejects the plaintext callers of {entry} at port {port} of {pods}: add {port} to \
             mesh.open, or admit the callers with `networks` in mesh.allow"
        );
        Finding::new(severity, text)
    });
    findings.collect()
}

/// Returns `true` if the pod rejects all plaintext to `port`, or will once it is recreated.
pub(super) fn is_closed(pod: &SurveyedPod, port: u16) -> bool {
    let redirects = pod.mesh.capture.is_some_and(MeshCapture::redirects)
        || pod.policy.as_ref().is_some_and(|policy| policy.spec.redirects());
    let is_skipped = pod.mesh_spec().is_some_and(|mesh| mesh.skip_ports.contains(&port))
        && (pod.mesh.capture != Some(MeshCapture::Transparent) || pod.mesh.skip_ports.contains(&port));
    redirects
        && pod.is_strict()
        && !is_skipped
        && !(ADMIN_PORT..=MESH_TUNNEL_PORT).contains(&port)
        && !pod.admits_plaintext(port)
}

fn leads_to(ingress: &Ingress, service: &str, port: &ServicePortInfo) -> bool {
    let Some(spec) = &ingress.spec else { return false };
    let paths = spec.rules.iter().flatten().flat_map(|rule| &rule.http).flat_map(|http| &http.paths);
    let backends =
        paths.map(|path| &path.backend).chain(&spec.default_backend).flat_map(|backend| &backend.service);
    let mut ports = backends.filter(|backend| backend.name == service).flat_map(|backend| &backend.port);
    ports.any(|listed| listed.number == Some(port.number.into()) || listed.name.as_ref() == Some(&port.name))
}
