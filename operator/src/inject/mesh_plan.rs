//! Decides how a pod joins its policy's mesh. [`captured`] turns the decision into hosts file entries or
//! redirect rules.

use crds::{
    config::Transport,
    mesh::{MESH_ENV_VAR, MeshCapture, POD_UID_ENV_VAR, SERVED_PORTS_ENV_VAR, ServedPort},
    names::{MESH_REDIRECT_PORT, MESH_TUNNEL_PORT},
    policy::{SidecarPolicy, SidecarPolicySpec},
};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::{
    InjectError, InjectRequest, InjectSettings, captured, conflict,
    mesh::{PodMesh, desired_capture, members, probes::ProbeRewrite},
    patch::{self, PatchOperation, field_ref_env},
    placement::SidecarPlacement,
    pod::{PodView, is_redirect_container, name},
};

/// Names of the proxy containers that other meshes inject.
const OTHER_MESH_PROXIES: [&str; 5] =
    ["istio-proxy", "linkerd-proxy", "kuma-sidecar", "consul-dataplane", "envoy-sidecar"];

/// The changes that join one pod to the mesh.
#[derive(Debug, Default)]
pub(super) struct MeshPlan {
    pub(super) record: PodMesh,
    served_ports: Vec<ServedPort>,
    probes: ProbeRewrite,
}

impl MeshPlan {
    /// Plans for a pod that has no sidecar yet. Fails if the policy requires the inbound filter and the pod
    /// cannot have it.
    pub(super) fn for_new_pod(
        request: &InjectRequest<'_>,
        policy: &SidecarPolicy,
        placement: SidecarPlacement,
        settings: &InjectSettings,
    ) -> Result<Self, InjectError> {
        let Some(desired) = desired_capture(&policy.spec) else { return Ok(Self::default()) };
        let pod = PodView::new(request.pod);
        let redirect_problem = || {
            let installer = captured::choose_installer(&pod, request.namespace, request.services, settings);
            installer.err().filter(|_| desired.redirects())
        };
        let (capture, why) = match find_obstacle(&pod, placement) {
            Some(why) => (None, Some(why)),
            None => match redirect_problem() {
                Some(why) => (Some(MeshCapture::HostsFile), Some(why)),
                None => (Some(desired), None),
            },
        };
        match why {
            Some(why) if desired == MeshCapture::Filtered => {
                Err(InjectError::FilterUnavailable { policy: policy.name_any(), why })
            }
            why => Ok(Self::new(request, &policy.spec, PodMesh { capture, why, ..PodMesh::default() })),
        }
    }

    /// Plans for a pod that already has its sidecar, and therefore keeps its capture.
    pub(super) fn for_injected_pod(request: &InjectRequest<'_>, spec: &SidecarPolicySpec) -> Self {
        let pod = PodView::new(request.pod);
        let capture = pod.sidecar_env(MESH_ENV_VAR).and_then(|(_, value)| value.parse().ok());
        let why = PodMesh::from_annotations(&pod.annotations().unwrap_or_default()).why;
        Self::new(request, spec, PodMesh { capture, why, ..PodMesh::default() })
    }

    fn new(request: &InjectRequest<'_>, spec: &SidecarPolicySpec, mut record: PodMesh) -> Self {
        let pod = PodView::new(request.pod);
        let mut probes = ProbeRewrite::default();
        if record.capture == Some(MeshCapture::Filtered) {
            record.open = match &spec.mesh {
                Some(mesh) => mesh.access.open_ports("", pod.service_account()),
                None => captured::filter_open_ports(&pod),
            };
            probes = ProbeRewrite::new(&pod, &record.open, request.uid);
        }
        let served_ports = record.capture.map(|_| members::served_ports(request)).unwrap_or_default();
        Self { record, served_ports, probes }
    }

    /// Returns the admission warning if the pod gets less than its policy requests.
    pub(super) fn warning(&self) -> Option<String> {
        let why = self.record.why.as_ref()?;
        Some(match self.record.capture {
            None => format!("the pod is not meshed: {why}"),
            Some(_) => captured::redirect_fallback_warning(why),
        })
    }

    /// Returns the variables for a new sidecar.
    pub(super) fn env_vars(&self) -> Vec<Value> {
        let Some(capture) = self.record.capture else { return Vec::new() };
        let fixed = [
            json!({"name": MESH_ENV_VAR, "value": capture.as_str()}),
            field_ref_env(POD_UID_ENV_VAR, "metadata.uid"),
        ];
        let derived = self.derived_env_vars().map(|(name, value)| json!({"name": name, "value": value}));
        fixed.into_iter().chain(derived).collect()
    }

    /// Returns the variables that depend on the pod's containers, which another webhook may change.
    fn derived_env_vars(&self) -> impl Iterator<Item = (&'static str, String)> {
        let ports: Vec<String> = self.served_ports.iter().map(ServedPort::to_string).collect();
        let ports = (!ports.is_empty()).then(|| (SERVED_PORTS_ENV_VAR, ports.join(",")));
        ports.into_iter().chain(self.probes.env_var())
    }

    /// Returns the patch that rewrites the probes and updates the variables of an existing sidecar. The paths
    /// use current container indices, so apply this before inserting a container.
    pub(super) fn patch(&self, pod: &PodView<'_>) -> Vec<PatchOperation> {
        let variables =
            self.derived_env_vars().filter_map(|(name, value)| patch::set_sidecar_env(pod, name, value));
        self.probes.patch.iter().cloned().chain(variables).collect()
    }
}

/// Returns `true` if a meshed pod has since received a container that rules out the mesh.
pub(super) fn has_new_obstacle(pod: &PodView<'_>) -> bool {
    pod.sidecar_env(MESH_ENV_VAR).is_some() && find_obstacle(pod, SidecarPlacement::Native).is_some()
}

/// Returns `true` if an injected pod has no inbound filter although its policy requires one, for example
/// because its manifest is older than Strict mode.
pub(super) fn lacks_required_filter(pod: &PodView<'_>, spec: &SidecarPolicySpec) -> bool {
    let has_filter =
        pod.sidecar_env(MESH_ENV_VAR).is_some_and(|(_, value)| value == MeshCapture::Filtered.as_str())
            && pod.init_containers().iter().any(is_redirect_container);
    desired_capture(spec) == Some(MeshCapture::Filtered) && !has_filter
}

/// Returns the reason, if any, why the pod cannot be meshed, with the remedy.
fn find_obstacle(pod: &PodView<'_>, placement: SidecarPlacement) -> Option<String> {
    if placement != SidecarPlacement::Native {
        return Some(
            "the mesh needs a native sidecar; use mode Native, on Kubernetes 1.29 or newer".to_owned(),
        );
    }
    let mut names = pod.user_containers().map(|(_, container)| name(container));
    if let Some(proxy) = names.find(|name| OTHER_MESH_PROXIES.contains(name)) {
        return Some(format!(
            "container {proxy} belongs to another mesh; disable one of the two for this pod"
        ));
    }
    let (_, port, _) = conflict::container_ports(pod, placement).find(|(_, port, transport)| {
        [MESH_TUNNEL_PORT, MESH_REDIRECT_PORT].contains(port) && *transport == Transport::Tcp
    })?;
    Some(format!("a container uses port {port}, which the mesh needs; give it another port"))
}
