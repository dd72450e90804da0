//! Determines which hostnames cannot be routed through a pod's sidecar. Its clients connect to those hosts
//! directly, unless they would miss a listener's TLS.

use std::{collections::BTreeSet, sync::Arc};

use crds::{
    config::Transport,
    names::{ADMIN_PORT, KV_PEERS_PORT, MESH_REDIRECT_PORT, MESH_TUNNEL_PORT, annotations},
    policy::SidecarPolicySpec,
};
use serde_json::Value;

use super::{
    BypassedHostname, ServiceInfoSource, SkipReason,
    detect::{UNPRIVILEGED_PORT_SYSCTL, host_aliases, injected_alias_matcher, unprivileged_port_start},
    names::CapturedHost,
};
use crate::inject::{
    conflict,
    mesh::probes::declared_probes,
    placement::SidecarPlacement,
    pod::{PodView, name},
    services::ServiceInfo,
};

/// Properties of a pod that can prevent routing a hostname through its sidecar.
pub(super) struct PodCaptureConstraints<'a> {
    is_native_sidecar: bool,
    /// Ports that the pod already binds on all addresses, each with a description of what uses it.
    used_ports: Vec<(u16, Transport, String)>,
    /// Names that are already in the pod's hosts file.
    existing_hosts: BTreeSet<&'a str>,
    /// The Services that select this pod.
    own_services: Vec<(String, Arc<ServiceInfo>)>,
    namespace: &'a str,
    /// The pod's `ip_unprivileged_port_start` sysctl, if set. The sidecar cannot bind lower ports.
    unprivileged_port_start: Option<u32>,
}

impl<'a> PodCaptureConstraints<'a> {
    pub(super) fn new(
        pod: &PodView<'a>,
        spec: &SidecarPolicySpec,
        placement: SidecarPlacement,
        namespace: &'a str,
        services: &dyn ServiceInfoSource,
    ) -> Self {
        let labels = pod.labels();
        let mut selecting_services = services.list_in_namespace(namespace);
        selecting_services.retain(|(_, service)| service.selects(&labels));
        selecting_services.sort_by(|(a, _), (b, _)| a.cmp(b));
        let mut used_ports = sidecar_ports(spec);
        if pod.annotation(annotations::APP_LISTEN_ADDRESS).is_none() {
            let containers = conflict::container_ports(pod, placement);
            used_ports.extend(
                containers
                    .map(|(name, port, transport)| (port, transport, container_port_message(name, port))),
            );
            used_ports.extend(probe_ports(pod));
            for (service, port) in selecting_services
                .iter()
                .flat_map(|(name, service)| service.ports.iter().map(move |port| (name, port)))
            {
                if let (Some(target), Some(transport)) = (port.target_port, port.transport) {
                    used_ports.push((
                        target,
                        transport,
                        format!("Service {service} targets port {target} of the pod"),
                    ));
                }
            }
        }
        Self {
            is_native_sidecar: placement == SidecarPlacement::Native,
            used_ports,
            existing_hosts: user_hostnames(pod),
            own_services: selecting_services,
            namespace,
            unprivileged_port_start: unprivileged_port_start(pod).and_then(|value| value.parse().ok()),
        }
    }

    /// Returns `true` if the pod uses the port with any protocol.
    pub(super) fn is_port_in_use(&self, port: u16) -> bool {
        self.used_ports.iter().any(|(used, _, _)| *used == port)
    }

    /// Returns the host's Service if it selects this pod.
    pub(super) fn own_service(&self, host: &CapturedHost<'_>) -> Option<&ServiceInfo> {
        let (_, service) =
            self.own_services.iter().find(|(name, _)| host.service == Some((name, self.namespace)))?;
        Some(service)
    }

    /// Returns `true` if the pod's sysctl prevents the sidecar from binding this port.
    fn is_privileged_port(&self, port: u16) -> bool {
        self.unprivileged_port_start.is_some_and(|lowest| u32::from(port) < lowest)
    }

    /// Returns the reason, if any, why neither the hosts file nor redirect rules can route this hostname
    /// through the sidecar.
    pub(super) fn skip_reason_for_any_mode(&self, host: &CapturedHost<'_>) -> Option<BypassedHostname> {
        let skipped = |reason, why: String| BypassedHostname { name: host.short_name.clone(), reason, why };
        if !self.is_native_sidecar {
            let why = "the sidecar is a regular container, so other containers could start before it";
            return Some(skipped(SkipReason::NotNative, why.to_owned()));
        }
        let (reason, why) = host.skip_reason.as_ref()?;
        // The Service may come later, and its calls must not miss the TLS then. The policy's ports are enough.
        let is_early = host.uses_tls && *reason == SkipReason::ServiceNotFound && !host.ports.is_empty();
        (!is_early).then(|| skipped(*reason, why.clone()))
    }

    /// Returns the reason, if any, why the hosts file cannot route this hostname through the sidecar.
    pub(super) fn skip_reason_for_hosts_file(&self, host: &CapturedHost<'_>) -> Option<BypassedHostname> {
        let skipped = |reason, why: String| BypassedHostname { name: host.short_name.clone(), reason, why };
        let skipped_for_port = |port: &u16, reason, why| BypassedHostname {
            name: format!("{}:{port}", host.short_name),
            reason,
            why,
        };
        if self.own_service(host).is_some_and(|service| service.headless) {
            let why = "the pod is a member of this headless Service, which is used for peer discovery";
            return Some(skipped(SkipReason::OwnService, why.to_owned()));
        }
        if let Some(alias) = host.aliases.iter().find(|alias| self.existing_hosts.contains(alias.as_str())) {
            let why = format!("{alias} is already in the pod's hosts file, from hostname or hostAliases");
            return Some(skipped(SkipReason::HostsFile, why));
        }
        if host.has_sctp && !host.uses_tls {
            let why = "it has an SCTP port, which the sidecar cannot forward";
            return Some(skipped(SkipReason::UnsupportedProtocol, why.to_owned()));
        }
        if host.has_unresolved_port && !host.uses_tls {
            let why = "it is headless, and no pod resolves its named targetPort yet";
            return Some(skipped(SkipReason::PortNotFound, why.to_owned()));
        }
        let find_conflict = |(port, transport): &(u16, Transport)| {
            self.used_ports
                .iter()
                .find(|(used, used_transport, _)| (used, used_transport) == (port, transport))
        };
        if let Some((port, _, why)) = host.ports.iter().find_map(find_conflict) {
            return Some(skipped_for_port(port, SkipReason::PortInUse, why.clone()));
        }
        let lowest = self.unprivileged_port_start.unwrap_or_default();
        let (port, _) = host.ports.iter().find(|(port, _)| self.is_privileged_port(*port))?;
        let why = format!("the pod sets {UNPRIVILEGED_PORT_SYSCTL} to {lowest}");
        Some(skipped_for_port(port, SkipReason::PrivilegedPort, why))
    }
}

fn container_port_message(name: &str, port: u16) -> String {
    format!("container {name} uses port {port} too")
}

/// Returns the ports that the sidecar itself binds on all addresses.
fn sidecar_ports(spec: &SidecarPolicySpec) -> Vec<(u16, Transport, String)> {
    let mut used_ports =
        vec![(ADMIN_PORT, Transport::Tcp, format!("the sidecar uses port {ADMIN_PORT} itself"))];
    if spec.kv.is_some() {
        used_ports.push((KV_PEERS_PORT, Transport::Tcp, "the key-value store uses the port".to_owned()));
    }
    used_ports.extend(
        spec.cache_group_ports()
            .map(|(_, port)| (port, Transport::Tcp, "a cache group uses the port".to_owned())),
    );
    if spec.mesh.is_some() {
        let ports = [MESH_TUNNEL_PORT, MESH_REDIRECT_PORT];
        used_ports.extend(ports.map(|port| (port, Transport::Tcp, "the mesh uses the port".to_owned())));
    }
    let is_wildcard =
        |address: &crds::units::ListenAddress| address.ip().is_some_and(|ip| ip.is_unspecified());
    let listeners =
        spec.listeners().filter(|listener| !listener.is_captured && is_wildcard(listener.address));
    used_ports.extend(listeners.map(|listener| {
        let transport = if listener.is_udp() { Transport::Udp } else { Transport::Tcp };
        (listener.port, transport, format!("listener {} uses port {} too", listener.name, listener.port))
    }));
    used_ports
}

/// Returns the numeric ports of the containers' probes. Named ports are already covered by `containerPort`.
fn probe_ports(pod: &PodView<'_>) -> Vec<(u16, Transport, String)> {
    let mut probed = Vec::new();
    for other in pod.containers_besides_sidecar() {
        for probe in
            ["startupProbe", "readinessProbe", "livenessProbe"].iter().filter_map(|probe| other.get(probe))
        {
            let ports = ["httpGet", "tcpSocket", "grpc"]
                .iter()
                .filter_map(|kind| probe.get(kind)?.get("port")?.as_u64());
            for port in ports.filter_map(|port| u16::try_from(port).ok()) {
                probed.push((port, Transport::Tcp, container_port_message(name(other), port)));
            }
        }
    }
    for probe in declared_probes(pod).iter().filter(|probe| probe.timeout_seconds.is_some()) {
        let container = probe.path.split('/').nth(2).unwrap_or_default();
        probed.push((probe.port, Transport::Tcp, container_port_message(container, probe.port)));
    }
    probed
}

/// Returns the names in the pod's hosts file that injection did not add.
fn user_hostnames<'a>(pod: &PodView<'a>) -> BTreeSet<&'a str> {
    let spec_str = |key: &str| pod.spec?.get(key)?.as_str();
    let hostname = spec_str("hostname").or_else(|| pod.metadata?.get("name")?.as_str());
    let is_injected = injected_alias_matcher(pod);
    let aliases = host_aliases(pod).iter().filter(|alias| !is_injected(alias));
    let aliases =
        aliases.filter_map(|alias| alias.get("hostnames")?.as_array()).flatten().filter_map(Value::as_str);
    hostname.into_iter().chain(aliases).collect()
}
