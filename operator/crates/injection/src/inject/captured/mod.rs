//! Hostname capture: routes a pod's traffic for selected hostnames through its sidecar.
//!
//! The pod's hosts file maps each captured hostname to a loopback address, where the sidecar listens on the
//! original ports. Applications keep their URLs, and no privileges are needed. With `capture: Redirect`, the
//! nftables rules in [`redirect`] are used instead. So they are for a name whose calls would otherwise miss a
//! listener's TLS.
//!
//! [`names`] lists the hostnames, [`blockers`] excludes those that cannot work in this pod, and
//! [`HostCapturePlan`] builds the patch.
//!
//! The captured ports are fixed at pod creation and passed to the sidecar in an environment variable. A
//! listener opened later could take the port of a running application.

mod blockers;
mod detect;
mod mesh;
pub mod names;
mod redirect;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, net::Ipv4Addr};

use crds::{
    captured::{CapturedPort, INTERCEPTED_PORTS_ENV_VAR, RedirectRule},
    json_pointer,
    mesh::MeshCapture,
    names::annotations,
    policy::{CaptureMode, SidecarPolicySpec},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(super) use self::detect::{host_aliases, injected_alias_matcher, injected_sysctl_path};
pub(super) use self::redirect::choose_installer;
pub use self::redirect::{RedirectedServices, allows_net_admin, net_admin_denied_message};
use self::{
    blockers::PodCaptureConstraints,
    detect::{
        SECURITY_CONTEXT_PATH, SYSCTLS_PATH, UNPRIVILEGED_PORT_SYSCTL, find_capture_env,
        unprivileged_port_start,
    },
    names::CapturedHost,
    redirect::{RedirectPortAllocator, RuleInstaller, redirect_fallback_warning},
};
use super::{
    InjectError, InjectRequest, InjectSettings,
    mesh::PodMesh,
    patch::{PatchOperation, add},
    placement::SidecarPlacement,
    pod::{PodView, is_redirect_container},
    services::ServiceInfoSource,
};

/// By default, binding this port or a higher one needs no privileges.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Suffix for the warning about a hostname that bypasses the sidecar, added if the sidecar would have
/// originated TLS for it. Only the pods of that Service are admitted with it.
pub const TLS_BYPASS_WARNING_SUFFIX: &str = "; its calls bypass the TLS of the policy";

/// Describes which hostnames are routed through the sidecar in one pod, how they are routed, and which are
/// skipped.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct HostCapturePlan {
    /// Addresses on which the sidecar accepts the traffic for captured hostnames.
    ports: Vec<CapturedPort>,
    /// Hosts file entries.
    host_aliases: Vec<(Ipv4Addr, Vec<String>)>,
    /// The nftables rules that the init container installs to redirect Service IPs to the sidecar.
    redirect_rules: Vec<RedirectRule>,
    redirected_services: RedirectedServices,
    installer: RuleInstaller,
    mesh: PodMesh,
    /// Whether a regular listener or the key-value store uses a port below 1024.
    uses_privileged_ports: bool,
    /// Whether the pod already captures a Service that does not exist yet, as during a restore from a backup.
    /// Its hosts file is then left unchanged, or it would bypass the sidecar for as long as it runs.
    awaits_service: bool,
    pub(super) skipped_hosts: Vec<BypassedHostname>,
    /// Whether a listener adds TLS to calls that only redirect rules bring to it.
    pub(super) redirects_for_tls: bool,
    /// The first name whose calls would miss a listener's TLS, with the remedy. Such a pod must not start.
    tls_bypass: Option<(BypassedHostname, &'static str)>,
    /// Admission warnings for the pod's creator.
    pub(super) warnings: Vec<String>,
}

/// A hostname that the policy routes through the sidecar, but that bypasses the sidecar in this pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BypassedHostname {
    /// The hostname, followed by the conflicting port if there is one.
    pub name: String,
    pub reason: SkipReason,
    pub why: String,
}

/// The reason why a hostname's traffic cannot be routed through a pod's sidecar.
#[crds::apply(crds::named_enum!)]
#[derive(Serialize, Deserialize)]
pub enum SkipReason {
    PortInUse,
    OwnService,
    HostsFile,
    NotNative,
    PrivilegedPort,
    ServiceNotFound,
    PortNotFound,
    TooManyPorts,
    UnsupportedProtocol,
    /// The Service could not be looked up, for example without access to a cluster.
    Unknown,
}

/// Returns `true` if some pods of the policy may need redirect rules.
pub fn may_redirect(spec: &SidecarPolicySpec) -> bool {
    spec.redirects() || spec.capturing_listeners().any(|listener| names::uses_tls(spec, listener.listener))
}

impl BypassedHostname {
    /// Parses the pod annotation that lists the hostnames that bypass the sidecar.
    pub fn parse_list(text: &str) -> Vec<Self> {
        serde_json::from_str(text).unwrap_or_default()
    }

    pub fn from_annotations(all: &BTreeMap<String, String>) -> Vec<Self> {
        all.get(annotations::NOT_INTERCEPTED_HOSTS).map(|text| Self::parse_list(text)).unwrap_or_default()
    }

    /// Formats the warning for the pod's creator.
    pub fn describe(&self) -> String {
        let Self { name, reason, why } = self;
        match reason {
            SkipReason::Unknown => format!("cannot determine whether {name} is captured: {why}"),
            _ => format!("{name} is called directly: {why}"),
        }
    }
}

impl HostCapturePlan {
    /// Plans which hostnames to route through one pod's sidecar.
    pub(super) fn new(
        request: &InjectRequest<'_>,
        spec: &SidecarPolicySpec,
        placement: SidecarPlacement,
        mesh: &PodMesh,
        settings: &InjectSettings,
    ) -> Self {
        let InjectRequest { namespace, services, .. } = *request;
        let pod = &PodView::new(request.pod);
        let domain = &settings.cluster_domain;
        let listeners = spec.listeners().filter(|listener| !listener.is_captured);
        let mut ports =
            listeners.map(|listener| listener.port).chain(spec.kv.iter().flat_map(|kv| kv.client_ports()));
        let uses_privileged_ports = ports.any(|port| (1..FIRST_UNPRIVILEGED_PORT).contains(&port));
        let installer = choose_installer(pod, namespace, services, settings);
        let mut plan = Self {
            uses_privileged_ports,
            installer: installer.clone().unwrap_or_default(),
            mesh: mesh.clone(),
            ..Self::default()
        };
        let names = names::captured_hosts(spec, namespace, services, domain);
        let hosts_file_mesh = spec.mesh.as_ref().filter(|_| mesh.capture == Some(MeshCapture::HostsFile));
        if names.is_empty() && hosts_file_mesh.is_none() {
            return plan;
        }
        let blockers = PodCaptureConstraints::new(pod, spec, placement, namespace, services);
        let may_redirect = installer.is_ok() && spec.capture != Some(CaptureMode::HostsFile);
        let mut port_allocator = may_redirect.then(|| RedirectPortAllocator::new(spec, &names, &blockers));
        if spec.redirects() && names.iter().any(|name| !name.cluster_ips.is_empty()) {
            plan.warnings.extend(installer.err().as_deref().map(redirect_fallback_warning));
        }
        for name in &names {
            let is_awaited = is_awaited_service(pod, name, namespace, services);
            plan.awaits_service |= is_awaited;
            let mut skipped = blockers.skip_reason_for_any_mode(name);
            if skipped.is_none() {
                skipped = blockers.skip_reason_for_hosts_file(name);
                let obstacle = skipped.as_ref().map(|skipped| skipped.reason);
                if port_allocator.as_mut().is_some_and(|ports| plan.redirect(name, obstacle, spec, ports)) {
                    continue;
                }
            }
            if let Some(mut skipped) = skipped {
                if skipped.name != name.short_name && name.ports.len() > 1 {
                    skipped.why = format!("{}, so no port of {} is captured", skipped.why, name.short_name);
                }
                if name.uses_tls && skipped.reason != SkipReason::Unknown {
                    // A policy that callers and servers share must not keep the servers from starting.
                    let is_tolerated = blockers.own_service(name).is_some()
                        || is_awaited && plan.keeps_previous_capture(pod);
                    if !is_tolerated {
                        let bypassed = BypassedHostname { name: name.short_name.clone(), ..skipped.clone() };
                        plan.tls_bypass.get_or_insert((bypassed, tls_remedy(skipped.reason, spec)));
                    }
                    skipped.why.push_str(TLS_BYPASS_WARNING_SUFFIX);
                }
                plan.warnings.push(skipped.describe());
                plan.skipped_hosts.push(skipped);
                continue;
            }
            if name.has_sctp {
                plan.warnings.push(format!(
                    "{} is captured for TLS, so its SCTP port is unreachable by name",
                    name.short_name
                ));
            }
            if name.has_ipv6 {
                plan.warnings.push(format!(
                    "{} also has an IPv6 address: IPv6-only clients call it directly",
                    name.short_name
                ));
            }
            plan.ports.extend(name.captured_ports());
            plan.host_aliases.push((name.loopback_address, name.aliases.clone()));
        }
        if let Some(mesh) = hosts_file_mesh {
            plan.add_mesh_services(request, mesh, &names, &blockers, domain);
        }
        plan
    }

    /// Captures `host` with redirect rules if the policy asks for that, or if `obstacle` would let its calls miss a
    /// listener's TLS. Returns `false` if it does not.
    fn redirect(
        &mut self,
        host: &CapturedHost<'_>,
        obstacle: Option<SkipReason>,
        spec: &SidecarPolicySpec,
        ports: &mut RedirectPortAllocator,
    ) -> bool {
        let is_requested = spec.redirects() && !host.cluster_ips.is_empty();
        if !(is_requested || host.uses_tls && obstacle.is_some()) {
            return false;
        }
        // Redirecting the name's loopback address works without a cluster IP, and outlives one that changes.
        let keeps_name = spec.capture.is_none() && !host.has_ipv6 && !host.has_sctp;
        let uses_hosts_file = host.uses_tls
            && matches!(obstacle, None | Some(SkipReason::PortInUse | SkipReason::PrivilegedPort))
            && (host.cluster_ips.is_empty() || keeps_name);
        let mut addresses = host.cluster_ips.clone();
        addresses.extend(uses_hosts_file.then_some(std::net::IpAddr::V4(host.loopback_address)));
        let Some(redirected) = ports.allocate(host, &addresses) else { return false };
        for (port, rule) in redirected {
            if !self.ports.contains(&port) {
                self.ports.push(port);
            }
            self.redirect_rules.push(rule);
        }
        self.host_aliases.extend(uses_hosts_file.then(|| (host.loopback_address, host.aliases.clone())));
        self.redirected_services.add(host);
        self.redirects_for_tls |= host.uses_tls;
        true
    }

    /// Fails if the pod would send plaintext to a name for which a listener of `policy` adds TLS.
    pub(super) fn check_tls(&self, policy: &str) -> Result<(), InjectError> {
        let Some((BypassedHostname { name, why, .. }, remedy)) = self.tls_bypass.clone() else {
            return Ok(());
        };
        Err(InjectError::TlsBypassed { policy: policy.to_owned(), name, why, remedy })
    }

    /// Returns the pod annotations that record which hostnames are routed through the sidecar. An annotation
    /// whose value is `None` is not set.
    pub(super) fn to_annotations(&self) -> [(&'static str, Option<String>); 4] {
        let skipped = (!self.skipped_hosts.is_empty()).then(|| serde_json::to_string(&self.skipped_hosts));
        let redirected =
            (!self.redirect_rules.is_empty()).then(|| serde_json::to_string(&self.redirected_services));
        let mesh = (self.mesh != PodMesh::default()).then(|| serde_json::to_string(&self.mesh));
        [
            (annotations::INTERCEPTED_PORTS, (!self.ports.is_empty()).then(|| self.format_captured_ports())),
            (annotations::NOT_INTERCEPTED_HOSTS, skipped.map(Result::unwrap_or_default)),
            (annotations::REDIRECTED_SERVICES, redirected.map(Result::unwrap_or_default)),
            (annotations::MESH, mesh.map(Result::unwrap_or_default)),
        ]
    }

    /// Returns `true` if the pod is meshed, or claims to be, and its annotations differ from this plan.
    pub(super) fn has_stale_mesh_record(&self, pod: &PodView<'_>) -> bool {
        let recorded = |key: &str| pod.annotation(key).and_then(Value::as_str).unwrap_or_default();
        let differs = |(key, value): (&str, Option<String>)| recorded(key) != value.unwrap_or_default();
        (self.mesh.capture.is_some() || !recorded(annotations::MESH).is_empty())
            && self.to_annotations().into_iter().any(differs)
    }

    /// Returns `true` if the pod needs the redirect init container.
    pub(super) fn has_redirect_rules(&self) -> bool {
        !self.redirect_rules.is_empty() || self.mesh.capture.is_some_and(MeshCapture::redirects)
    }

    fn format_captured_ports(&self) -> String {
        CapturedPort::format_list(&self.ports)
    }

    /// Returns the pod-level changes (host aliases and sysctl) for a first injection.
    pub(super) fn host_aliases_and_sysctl_patch(&self, pod: &PodView<'_>) -> Vec<PatchOperation> {
        let mut patch = match pod.spec.and_then(|spec| spec.get("hostAliases")) {
            Some(Value::Array(_)) => {
                self.host_alias_entries().map(|alias| add("/spec/hostAliases/-", alias)).collect()
            }
            _ if self.host_aliases.is_empty() => Vec::new(),
            _ => vec![add("/spec/hostAliases", self.host_alias_entries().collect())],
        };
        patch.extend(self.privileged_ports_patch(pod));
        patch
    }

    /// Returns the environment variable that tells the sidecar which ports to listen on for captured
    /// hostnames. A meshed pod gets it even if it is empty, so that the webhook can add the Services that
    /// `operator inject` did not know.
    pub(super) fn captured_ports_env_var(&self) -> Option<Value> {
        (!self.ports.is_empty() || self.mesh.capture.is_some())
            .then(|| json!({"name": INTERCEPTED_PORTS_ENV_VAR, "value": self.format_captured_ports()}))
    }

    /// Returns the patch that inserts the redirect init container before the sidecar. The sidecar must
    /// already be the first init container.
    pub(super) fn redirect_container_patch(&self, sidecar: &Value) -> Option<PatchOperation> {
        self.has_redirect_rules().then(|| add("/spec/initContainers/0", self.redirect_container(sidecar)))
    }

    /// Updates the host aliases and redirect rules of an already injected pod, for example after another
    /// webhook added a container.
    pub(super) fn reinjection_patch(&self, pod: &PodView<'_>) -> Vec<PatchOperation> {
        let Some((path, previous)) = find_capture_env(pod) else { return self.privileged_ports_patch(pod) };
        if self.keeps_previous_capture(pod) {
            return self.privileged_ports_patch(pod);
        }
        let is_injected = injected_alias_matcher(pod);
        let mut patch = Vec::new();
        if previous != self.format_captured_ports() {
            patch.push(add(&path, self.format_captured_ports().into()));
        }
        let aliases: Vec<&Value> = host_aliases(pod).iter().filter(|alias| is_injected(alias)).collect();
        if !aliases.iter().copied().eq(self.host_alias_entries().collect::<Vec<_>>().iter()) {
            let user_aliases = host_aliases(pod).iter().filter(|alias| !is_injected(alias)).cloned();
            patch.push(add("/spec/hostAliases", user_aliases.chain(self.host_alias_entries()).collect()));
        }
        let mut init_containers = pod.init_containers().iter().enumerate();
        if let Some((index, container)) =
            init_containers.find(|(_, container)| is_redirect_container(container))
        {
            let arguments = self.updated_redirect_args(container);
            let has_changed = container.get("args") != Some(&arguments);
            patch.extend(has_changed.then(|| add(&format!("/spec/initContainers/{index}/args"), arguments)));
        }
        patch.extend(self.privileged_ports_patch(pod));
        patch
    }

    /// Returns `true` if an injected pod keeps its captured hostnames, because a Service is not restored yet.
    /// Redirect rules are always updated, because a recreated Service gets another cluster IP.
    pub(super) fn keeps_previous_capture(&self, pod: &PodView<'_>) -> bool {
        self.awaits_service && !pod.init_containers().iter().any(is_redirect_container)
    }

    fn host_alias_entries(&self) -> impl Iterator<Item = Value> {
        self.host_aliases.iter().map(|(address, names)| json!({"ip": address, "hostnames": names}))
    }

    /// Adds the sysctl that allows binding ports below 1024, because its default varies by container runtime.
    /// It is added only if the sidecar needs such a port and the pod does not set the sysctl itself.
    ///
    /// The pod must already have an annotations map.
    fn privileged_ports_patch(&self, pod: &PodView<'_>) -> Vec<PatchOperation> {
        let needs_sysctl = self.uses_privileged_ports
            || self.ports.iter().any(|port| port.listen_addr.port() < FIRST_UNPRIVILEGED_PORT);
        if !needs_sysctl || unprivileged_port_start(pod).is_some() {
            return Vec::new();
        }
        let sysctl = json!({"name": UNPRIVILEGED_PORT_SYSCTL, "value": "0"});
        let context =
            pod.spec.and_then(|spec| spec.get("securityContext")).filter(|context| context.is_object());
        let sysctl_patch = match context.map(|context| context.get("sysctls")) {
            None => add(SECURITY_CONTEXT_PATH, json!({"sysctls": [sysctl]})),
            Some(Some(Value::Array(_))) => add(&format!("{SYSCTLS_PATH}/-"), sysctl),
            Some(_) => add(SYSCTLS_PATH, json!([sysctl])),
        };
        let annotation_path =
            format!("/metadata/annotations/{}", json_pointer::escape(annotations::ADDED_SYSCTL));
        vec![add(&annotation_path, sysctl_patch.path.as_str().into()), sysctl_patch]
    }
}

/// Returns how to bring a name's calls to its listener after all.
fn tls_remedy(reason: SkipReason, spec: &SidecarPolicySpec) -> &'static str {
    match reason {
        SkipReason::PortInUse | SkipReason::PrivilegedPort
            if spec.capture == Some(CaptureMode::HostsFile) =>
        {
            "Change the port, remove capture: HostsFile"
        }
        SkipReason::PortInUse | SkipReason::PrivilegedPort => {
            "Change the port, install the node agent (Helm value nodeAgent.enabled), allow NET_ADMIN"
        }
        SkipReason::NotNative => "Use injection.mode: Native",
        SkipReason::ServiceNotFound | SkipReason::PortNotFound => {
            "Create the Service, give its port by number"
        }
        _ => "Remove that cause",
    }
}

/// Returns `true` if `host` is a missing Service for which the pod already has an injected hosts file entry.
fn is_awaited_service(
    pod: &PodView<'_>,
    host: &CapturedHost<'_>,
    namespace: &str,
    services: &dyn ServiceInfoSource,
) -> bool {
    let (Some((_, owner)), Some((SkipReason::ServiceNotFound, _))) = (host.service, &host.skip_reason) else {
        return false;
    };
    let is_injected = injected_alias_matcher(pod);
    let is_for_host =
        |alias: &Value| alias["hostnames"][0].as_str() == host.aliases.first().map(String::as_str);
    services.may_use(namespace, owner)
        && host_aliases(pod).iter().any(|alias| is_injected(alias) && is_for_host(alias))
}
