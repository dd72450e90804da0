//! Decides how a pod joins its policy's mesh. [`captured`] turns the decision into hosts file entries or
//! redirect rules.

use crds::{
    config::Transport,
    mesh::{
        ACCOUNT_ENV_VAR, MESH_ENV_VAR, MeshCapture, POD_UID_ENV_VAR, PORT_NAMES_ENV_VAR,
        SERVED_PORTS_ENV_VAR, STRICT_GENERATION_ENV_VAR, ServedPort,
    },
    names::{MESH_REDIRECT_PORT, MESH_TUNNEL_PORT, SIDECAR_CONTAINER, annotations::REWRITE_PROBES},
    policy::{SidecarPolicy, SidecarPolicySpec},
    settings::MeshMode,
};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::{
    InjectError, InjectRequest, InjectSettings, captured, conflict,
    mesh::{PodMesh, desired_capture, members, probes::ProbeRewrite, requires_mesh},
    patch::{self, PatchOperation, field_ref_env},
    placement::SidecarPlacement,
    pod::{PodView, is_redirect_container, name, named_tcp_port},
    user::SidecarUser,
};

/// Names of the proxy containers that other meshes inject.
pub(super) const OTHER_MESH_PROXIES: [&str; 5] =
    ["istio-proxy", "linkerd-proxy", "kuma-sidecar", "consul-dataplane", "envoy-sidecar"];

/// The changes that join one pod to the mesh.
#[derive(Debug, Default)]
pub(super) struct MeshPlan {
    pub(super) record: PodMesh,
    served_ports: Vec<ServedPort>,
    port_names: Vec<String>,
    strict_generation: Option<i64>,
    probes: ProbeRewrite,
    /// Whether the pod asks to keep a probe that Strict mode would reject.
    cannot_keep_probes: bool,
}

impl MeshPlan {
    /// Plans for a pod that has no sidecar yet. Fails if the pod cannot be meshed as the policy says.
    pub(super) fn for_new_pod(
        request: &InjectRequest<'_>,
        policy: &SidecarPolicy,
        placement: SidecarPlacement,
        user: SidecarUser,
        settings: &InjectSettings,
    ) -> Result<Self, InjectError> {
        let Some(desired) = desired_capture(&policy.spec) else { return Ok(Self::default()) };
        let pod = PodView::new(request.pod);
        if let Some(why) = find_obstacle(&pod, placement) {
            if requires_mesh(&policy.spec) {
                return Err(InjectError::CannotMesh { policy: policy.name_any(), why });
            }
            return Ok(Self::new(request, policy, user, PodMesh { why: Some(why), ..PodMesh::default() }));
        }
        if desired.redirects() {
            captured::choose_installer(&pod, request.namespace, request.services, settings)
                .map_err(|why| InjectError::CaptureUnavailable { policy: policy.name_any(), why })?;
        }
        Ok(Self::new(request, policy, user, PodMesh { capture: Some(desired), ..PodMesh::default() }))
    }

    /// Plans for a pod that already has its sidecar, and therefore keeps its capture.
    pub(super) fn for_injected_pod(
        request: &InjectRequest<'_>,
        policy: &SidecarPolicy,
        user: SidecarUser,
    ) -> Self {
        let pod = PodView::new(request.pod);
        let capture = injected_capture(&pod);
        let why = PodMesh::from_annotations(&pod.annotations().unwrap_or_default()).why;
        Self::new(request, policy, user, PodMesh { capture, why, ..PodMesh::default() })
    }

    fn new(request: &InjectRequest<'_>, policy: &SidecarPolicy, user: SidecarUser, record: PodMesh) -> Self {
        let pod = PodView::new(request.pod);
        let mut plan = Self { record, ..Self::default() };
        let Some(capture) = plan.record.capture else { return plan };
        plan.served_ports = members::served_ports(request);
        plan.port_names = port_names(&pod);
        let Some(mesh) = policy.spec.mesh.as_ref().filter(|_| capture.redirects()) else { return plan };
        let open = mesh.access.open_ports(request.namespace, pod.service_account());
        plan.record = PodMesh::transparent(mesh, &request.services.networks());
        let keeps_probes = pod.annotation(REWRITE_PROBES).is_some_and(|value| value == "false");
        let is_strict = mesh.access.mode() == MeshMode::Strict;
        let is_direct = |port: u16| {
            let accepts_plaintext = !is_strict || open.contains(&port);
            mesh.skip_ports.contains(&port) || keeps_probes && accepts_plaintext
        };
        plan.probes = ProbeRewrite::new(&pod, is_direct, request.uid);
        plan.cannot_keep_probes = keeps_probes && !plan.probes.patch.is_empty();
        plan.record.exempt = user.exempt_containers(&pod);
        plan.record.network_admins = network_admins(&pod);
        // A patch cannot remove the variable from a copied pod, but every generation is greater than zero.
        plan.strict_generation = match is_strict {
            true => policy.metadata.generation,
            false => pod.sidecar_env(STRICT_GENERATION_ENV_VAR).map(|_| 0),
        };
        plan
    }

    /// Returns the admission warning if the pod gets less than its policy requests.
    pub(super) fn warning(&self) -> Option<String> {
        if self.cannot_keep_probes {
            return Some(format!(
                "probes are rewritten despite {REWRITE_PROBES}, as the mode is Strict: list their ports in mesh.open"
            ));
        }
        self.record.why.as_ref().map(|why| format!("the pod is not meshed: {why}"))
    }

    /// Returns the variables for a new sidecar.
    pub(super) fn env_vars(&self) -> Vec<Value> {
        let Some(capture) = self.record.capture else { return Vec::new() };
        let fixed = [
            json!({"name": MESH_ENV_VAR, "value": capture.name()}),
            field_ref_env(POD_UID_ENV_VAR, "metadata.uid"),
            field_ref_env(ACCOUNT_ENV_VAR, "spec.serviceAccountName"),
        ];
        let derived = self.derived_env_vars().map(|(name, value)| json!({"name": name, "value": value}));
        fixed.into_iter().chain(derived).collect()
    }

    /// Returns the variables that depend on the policy or the containers, and may differ in a second admission.
    fn derived_env_vars(&self) -> impl Iterator<Item = (&'static str, String)> {
        let ports: Vec<String> = self.served_ports.iter().map(ServedPort::to_string).collect();
        let ports = (!ports.is_empty()).then(|| (SERVED_PORTS_ENV_VAR, ports.join(",")));
        let names = (!self.port_names.is_empty()).then(|| (PORT_NAMES_ENV_VAR, self.port_names.join(",")));
        let strict =
            self.strict_generation.map(|generation| (STRICT_GENERATION_ENV_VAR, generation.to_string()));
        ports.into_iter().chain(names).chain(strict).chain(self.probes.env_var())
    }

    /// Returns the patch that rewrites the probes and updates the variables of an existing sidecar. The paths
    /// use current container indices, so apply this before inserting a container.
    pub(super) fn patch(&self, pod: &PodView<'_>) -> Vec<PatchOperation> {
        let variables =
            self.derived_env_vars().filter_map(|(name, value)| patch::set_sidecar_env(pod, name, value));
        self.probes.patch.iter().cloned().chain(variables).collect()
    }
}

/// Returns `true` if an injected pod cannot keep its capture. Its manifest may be older than the policy or the
/// operator, or another webhook may have added a container that rules out the mesh.
pub(super) fn needs_new_injection(pod: &PodView<'_>, spec: &SidecarPolicySpec) -> bool {
    let lacks_rules = !pod.init_containers().iter().any(is_redirect_container);
    let is_native = pod.init_containers().iter().any(|container| name(container) == SIDECAR_CONTAINER);
    let has_obstacle = || !is_native || find_obstacle(pod, SidecarPlacement::Native).is_some();
    match injected_capture(pod) {
        None => {
            requires_mesh(spec)
                || desired_capture(spec).is_some() && !has_obstacle()
                || pod.sidecar_env(MESH_ENV_VAR).is_some()
        }
        Some(MeshCapture::HostsFile) => {
            desired_capture(spec) == Some(MeshCapture::Transparent) || has_obstacle()
        }
        Some(MeshCapture::Transparent) => spec.mesh.is_none() || lacks_rules || has_obstacle(),
    }
}

fn injected_capture(pod: &PodView<'_>) -> Option<MeshCapture> {
    pod.sidecar_env(MESH_ENV_VAR)?.1.parse().ok()
}

/// Returns the names of the user's containers that are privileged or have `NET_ADMIN`.
fn network_admins(pod: &PodView<'_>) -> Vec<String> {
    let includes_net_admin = |capability: &str| {
        matches!(capability.to_ascii_uppercase().trim_start_matches("CAP_"), "NET_ADMIN" | "ALL")
    };
    let admins = pod.user_containers().filter(|(_, container)| {
        let context = &container["securityContext"];
        let added = context["capabilities"]["add"].as_array().into_iter().flatten();
        context["privileged"].as_bool().unwrap_or(false)
            || added.filter_map(Value::as_str).any(includes_net_admin)
    });
    admins.map(|(_, container)| name(container).to_owned()).collect()
}

/// Returns the named TCP ports of the user's containers, as `NAME=NUMBER`.
fn port_names(pod: &PodView<'_>) -> Vec<String> {
    let mut entries = Vec::new();
    for (_, container) in pod.user_containers() {
        let names = container["ports"].as_array().into_iter().flatten().map(name);
        for name in names.filter(|name| !name.is_empty()) {
            entries.extend(named_tcp_port(container, name).map(|port| format!("{name}={port}")));
        }
    }
    entries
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
