//! Tells from a pod's annotations whether its part in the mesh differs from that of a new pod. The sidecar
//! template's hash covers the rest: adding or removing the mesh, and changing the requested capture.

use std::collections::{BTreeMap, HashSet};

use crds::{captured::CapturedPort, mesh::MeshCapture, names::annotations, policy::SidecarPolicySpec};

use super::{
    InjectSettings,
    captured::{BypassedHostname, names::mesh_service_ports},
    mesh::{PodMesh, desired_capture},
    services::ServiceInfoSource,
};

/// The state of the mesh that a policy's pods are compared with.
pub struct MeshDrift {
    /// The record of a new pod with redirect rules, or `None` without a mesh.
    redirected: Option<PodMesh>,
    /// Whether new pods get the hosts file.
    uses_hosts_file: bool,
    /// The short name and ports of each Service for the hosts file.
    services: Vec<(String, Vec<CapturedPort>)>,
}

impl MeshDrift {
    pub fn new(
        spec: &SidecarPolicySpec,
        namespace: &str,
        services: &dyn ServiceInfoSource,
        settings: &InjectSettings,
    ) -> Self {
        let uses_hosts_file = desired_capture(spec) == Some(MeshCapture::HostsFile);
        let mesh = spec.mesh.as_ref();
        let redirected = mesh.map(|mesh| PodMesh::transparent(mesh, &services.networks()));
        let services = mesh
            .filter(|_| uses_hosts_file)
            .map(|mesh| mesh_service_ports(mesh, namespace, services, &settings.cluster_domain));
        Self { redirected, uses_hosts_file, services: services.unwrap_or_default() }
    }

    /// Returns `true` if a meshed pod has another capture or other kernel rules than a new pod would get, or if
    /// its hosts file lacks a newer Service or port.
    pub fn is_outdated(&self, annotations: &BTreeMap<String, String>) -> bool {
        let pod = PodMesh::from_annotations(annotations);
        match pod.capture {
            None => false,
            Some(MeshCapture::HostsFile) => !self.uses_hosts_file || self.misses_service(&pod, annotations),
            Some(MeshCapture::Transparent) => {
                self.redirected.as_ref().is_none_or(|new| !pod.has_rules_of(new))
            }
        }
    }

    /// Compares names rather than creation times, so it also notices a Service that is no longer excluded.
    fn misses_service(&self, pod: &PodMesh, annotations: &BTreeMap<String, String>) -> bool {
        let annotation = |name: &str| annotations.get(name).map_or("", String::as_str);
        let captured = CapturedPort::parse_list(annotation(annotations::INTERCEPTED_PORTS));
        let names: HashSet<&str> = captured.iter().map(|port| port.name.as_str()).collect();
        let ports: HashSet<_> = captured.iter().map(|port| (&port.name, port.port, port.transport)).collect();
        let bypassed = BypassedHostname::parse_list(annotation(annotations::NOT_INTERCEPTED_HOSTS));
        let bypassed: HashSet<&str> =
            bypassed.iter().filter_map(|host| host.name.split(':').next()).collect();
        self.services.iter().any(|(short_name, expected)| {
            if expected.iter().any(|port| names.contains(port.name.as_str())) {
                expected.iter().any(|port| !ports.contains(&(&port.name, port.port, port.transport)))
            } else {
                !pod.truncated && !bypassed.contains(short_name.as_str())
            }
        })
    }

    /// Returns a text that changes whenever replacing a pod could have another result, or `None` for a policy
    /// without a mesh.
    pub fn fingerprint(&self) -> Option<String> {
        let rules = serde_json::to_string(self.redirected.as_ref()?).unwrap_or_default();
        let ports: Vec<_> = self.services.iter().map(|(_, ports)| CapturedPort::format_list(ports)).collect();
        Some(format!("{rules} {} {}", self.uses_hosts_file, ports.join(",")))
    }
}
