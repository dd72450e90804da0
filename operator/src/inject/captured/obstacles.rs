//! Why a name is left out of one pod. Its clients there call it directly then, and nothing fails to start.

use std::collections::BTreeSet;

use crds::{
    config::Transport,
    names::{ADMIN_PORT, CONTAINER, KV_PEERS_PORT, annotations},
    policy::SidecarPolicySpec,
};
use serde_json::Value;

use super::{
    LeftOut, Reason, Services,
    names::Name,
    present::{UNPRIVILEGED_PORTS, host_aliases, is_own_alias, sysctl},
};
use crate::inject::{
    clash,
    placement::Placement,
    pod::{Pod, name},
};

/// What in a pod keeps names from being captured.
pub(super) struct Obstacles<'a> {
    is_native: bool,
    /// Ports that something else in the pod listens on at all addresses, and what that is.
    taken: Vec<(u16, Transport, String)>,
    /// Names that the pod's hosts file leads elsewhere.
    hosts: BTreeSet<&'a str>,
    /// Headless Services that the pod itself is behind.
    memberships: Vec<String>,
    namespace: &'a str,
    /// The lowest port that the sidecar may open, if the pod says so.
    lowest_port: Option<u32>,
}

impl<'a> Obstacles<'a> {
    pub(super) fn new(
        pod: &Pod<'a>,
        spec: &SidecarPolicySpec,
        placement: Placement,
        namespace: &'a str,
        services: &dyn Services,
    ) -> Self {
        let labels = pod.labels();
        let mut own_services = services.of_namespace(namespace);
        own_services.retain(|(_, service)| service.selects(&labels));
        own_services.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut taken = of_sidecar(spec);
        if pod.annotation(annotations::LISTENS_ON).is_none() {
            let containers = clash::ports(pod, placement);
            taken.extend(containers.map(|(name, port, transport)| (port, transport, container(name, port))));
            taken.extend(probed(pod));
            for (service, port) in own_services
                .iter()
                .flat_map(|(name, service)| service.ports.iter().map(move |port| (name, port)))
            {
                if let (Some(target), Some(transport)) = (port.target, port.transport) {
                    taken.push((
                        target,
                        transport,
                        format!("Service {service} leads to port {target} of the pod"),
                    ));
                }
            }
        }
        let memberships =
            own_services.into_iter().filter(|(_, service)| service.headless).map(|(name, _)| name);
        Self {
            is_native: placement == Placement::Native,
            taken,
            hosts: hosts(pod),
            memberships: memberships.collect(),
            namespace,
            lowest_port: sysctl(pod).and_then(|value| value.parse().ok()),
        }
    }

    /// Whether something in the pod uses the port, by whatever protocol.
    pub(super) fn is_taken(&self, port: u16) -> bool {
        self.taken.iter().any(|(taken, _, _)| *taken == port)
    }

    /// Returns `true` if the pod forbids the sidecar to open this port.
    pub(super) fn is_privileged(&self, port: u16) -> bool {
        self.lowest_port.is_some_and(|lowest| u32::from(port) < lowest)
    }

    /// Why a name is left out whatever would lead to the sidecar, if it is.
    pub(super) fn of_all_ways(&self, name: &Name<'_>) -> Option<LeftOut> {
        let left_out = |reason, why: String| LeftOut { name: name.short.clone(), reason, why };
        if !self.is_native {
            let why = "the sidecar is an ordinary container, and others could start before it";
            return Some(left_out(Reason::NotNative, why.to_owned()));
        }
        let (reason, why) = name.obstacle.as_ref()?;
        Some(left_out(*reason, why.clone()))
    }

    /// Why the hosts file cannot lead a name to the sidecar, if it cannot.
    pub(super) fn of_hosts_file(&self, name: &Name<'_>) -> Option<LeftOut> {
        let left_out = |reason, why: String| LeftOut { name: name.short.clone(), reason, why };
        let is_member = |(service, owner): (&str, &str)| {
            owner == self.namespace && self.memberships.iter().any(|own| own == service)
        };
        if name.service.is_some_and(is_member) {
            let why = "the pod is one of its members, which find each other by it";
            return Some(left_out(Reason::OwnService, why.to_owned()));
        }
        if let Some(alias) = name.aliases.iter().find(|alias| self.hosts.contains(alias.as_str())) {
            let why = format!("the pod's hosts file has {alias} already, by hostname or hostAliases");
            return Some(left_out(Reason::HostsFile, why));
        }
        if name.has_sctp && !name.uses_tls {
            let why = "it has an SCTP port, which the sidecar cannot forward";
            return Some(left_out(Reason::UnsupportedProtocol, why.to_owned()));
        }
        if name.has_unresolved_port && !name.uses_tls {
            let why = "it is headless, and no pod gives its named targetPort a number yet";
            return Some(left_out(Reason::PortNotFound, why.to_owned()));
        }
        let is_taken = |(port, transport): &(u16, Transport)| {
            self.taken.iter().find(|(taken, of, _)| (taken, of) == (port, transport))
        };
        if let Some((port, _, why)) = name.ports.iter().find_map(is_taken) {
            return Some(LeftOut {
                name: format!("{}:{port}", name.short),
                ..left_out(Reason::PortInUse, why.clone())
            });
        }
        let lowest = self.lowest_port.unwrap_or_default();
        let (port, _) = name.ports.iter().find(|(port, _)| self.is_privileged(*port))?;
        let why = format!("the pod sets {UNPRIVILEGED_PORTS} to {lowest}");
        Some(LeftOut { name: format!("{}:{port}", name.short), ..left_out(Reason::PrivilegedPort, why) })
    }
}

fn container(name: &str, port: u16) -> String {
    format!("container {name} uses port {port} too")
}

/// What the sidecar itself listens on at all addresses.
fn of_sidecar(spec: &SidecarPolicySpec) -> Vec<(u16, Transport, String)> {
    let mut taken = vec![(ADMIN_PORT, Transport::Tcp, format!("the sidecar uses port {ADMIN_PORT} itself"))];
    if spec.kv.is_some() {
        taken.push((KV_PEERS_PORT, Transport::Tcp, "the key-value store uses the port".to_owned()));
    }
    let is_everywhere =
        |address: &crds::units::ListenAddress| address.ip().is_some_and(|ip| ip.is_unspecified());
    let listeners =
        spec.listeners().filter(|listener| !listener.is_captured && is_everywhere(listener.address));
    taken.extend(listeners.map(|listener| {
        let transport = if listener.is_udp() { Transport::Udp } else { Transport::Tcp };
        (listener.port, transport, format!("listener {} uses port {} too", listener.name, listener.port))
    }));
    taken
}

/// Ports that the kubelet asks containers at. By a name it is one that a container declares.
fn probed(pod: &Pod<'_>) -> Vec<(u16, Transport, String)> {
    let containers = pod.init_containers().iter().chain(pod.containers());
    let mut found = Vec::new();
    for other in containers.filter(|container| name(container) != CONTAINER) {
        for probe in
            ["startupProbe", "readinessProbe", "livenessProbe"].iter().filter_map(|probe| other.get(probe))
        {
            let ports = ["httpGet", "tcpSocket", "grpc"]
                .iter()
                .filter_map(|kind| probe.get(kind)?.get("port")?.as_u64());
            for port in ports.filter_map(|port| u16::try_from(port).ok()) {
                found.push((port, Transport::Tcp, container(name(other), port)));
            }
        }
    }
    found
}

/// What the hosts file of the pod has without us.
fn hosts<'a>(pod: &Pod<'a>) -> BTreeSet<&'a str> {
    let text = |key: &str| pod.spec?.get(key)?.as_str();
    let own = text("hostname").or_else(|| pod.metadata?.get("name")?.as_str());
    let is_ours = is_own_alias(pod);
    let aliases = host_aliases(pod).iter().filter(|alias| !is_ours(alias));
    let aliases =
        aliases.filter_map(|alias| alias.get("hostnames")?.as_array()).flatten().filter_map(Value::as_str);
    own.into_iter().chain(aliases).collect()
}
