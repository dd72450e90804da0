//! Lists the hostnames that a policy routes through the sidecar, each with its loopback address, aliases and
//! ports. Does no I/O.
//!
//! A hosts file entry applies to all ports, so the sidecar listens on every port of a Service, not only those
//! that the policy has listeners for.

use std::net::{IpAddr, Ipv4Addr};

use crds::{
    captured::CapturedPort,
    config::Transport,
    policy::{CapturedName, MeshSpec, ServiceReference, SidecarPolicySpec},
};

use super::{ServiceInfoSource, SkipReason};
use crate::inject::{
    mesh::{MeshMember, select_services},
    services::{NoServices, ServiceInfo, TargetPorts},
};

/// Maximum number of ports per hostname. Each port costs one socket in every pod.
const MAX_PORTS_PER_NAME: usize = 64;

/// A Service or hostname whose traffic a policy routes through the sidecar.
#[derive(Debug, Clone, PartialEq, derive_ctor::ctor)]
pub struct CapturedHost<'a> {
    /// The short form that clients use, such as `backend` or `backend.data`.
    pub short_name: String,
    /// Name and namespace of the Service, or `None` for a plain hostname.
    #[ctor(default)]
    pub service: Option<(&'a str, &'a str)>,
    pub(super) loopback_address: Ipv4Addr,
    /// All hostnames that the hosts file maps to the address. Reverse lookups return the first, which
    /// Kerberos relies on.
    pub(super) aliases: Vec<String>,
    #[ctor(default)]
    pub ports: Vec<(u16, Transport)>,
    /// The Service's cluster IPs. Empty for headless Services and plain hostnames.
    #[ctor(default)]
    pub cluster_ips: Vec<IpAddr>,
    /// Whether this is an ExternalName Service, which need not list its ports.
    #[ctor(default)]
    is_external_name: bool,
    /// Whether the Service has an IPv6 address. The injected hosts file entry is IPv4-only, so IPv6-only
    /// clients resolve the Service through DNS and bypass the sidecar.
    #[ctor(default)]
    pub has_ipv6: bool,
    /// The reason, if any, why this hostname cannot be routed through the sidecar in any pod.
    #[ctor(default)]
    pub(super) skip_reason: Option<(SkipReason, String)>,
    /// Whether the sidecar originates TLS for this hostname. If so, bypassing the sidecar would send
    /// plaintext.
    #[ctor(default)]
    pub(super) uses_tls: bool,
    /// The target ports of a headless Service, except those that are also Service ports or that the policy
    /// names. They do not count toward the limit on ports.
    #[ctor(default)]
    extra_target_ports: Vec<(u16, Transport)>,
    /// Whether this is a headless Service with a named target port that is not resolved yet.
    #[ctor(default)]
    pub(super) has_unresolved_port: bool,
    /// Whether the Service has an SCTP port, which the sidecar cannot forward.
    #[ctor(default)]
    pub(super) has_sctp: bool,
}

/// Returns the hostnames for which the sidecar adds TLS. Pods must not connect to them directly.
pub fn tls_originated_hosts<'a>(
    spec: &'a SidecarPolicySpec,
    namespace: &'a str,
    domain: &str,
) -> Vec<CapturedHost<'a>> {
    captured_hosts(spec, namespace, &NoServices, domain).into_iter().filter(|name| name.uses_tls).collect()
}

/// Returns `true` if the listener of this name adds TLS to the calls that it receives.
pub(crate) fn uses_tls(spec: &SidecarPolicySpec, listener: &str) -> bool {
    spec.http.iter().any(|http| http.name == listener && http.sites.iter().any(|site| site.tls.is_some()))
        || spec.tcp.iter().any(|tcp| tcp.name == listener && tcp.backend_tls.is_some())
}

/// Returns the fully qualified DNS name of a Service. Sidecar configurations and pods identify the Service by
/// this name.
pub(crate) fn service_fqdn(name: &str, namespace: &str, domain: &str) -> String {
    format!("{name}.{namespace}.svc.{domain}")
}

/// Extracts the cluster domain from the search domains that the kubelet writes to `resolv.conf`.
pub fn parse_cluster_domain(resolv_conf: &str) -> Option<&str> {
    let mut searches = resolv_conf.lines().filter_map(|line| line.strip_prefix("search "));
    searches.find_map(|domains| domains.split_whitespace().find_map(|domain| domain.strip_prefix("svc.")))
}

/// Returns the hostnames that the policy routes through the sidecar, for use in the sidecar template hash.
/// Adding a hostname therefore marks existing pods as outdated.
///
/// The ports of a Service are not included, because the sidecar already listens on all of them.
pub(crate) fn hostnames_for_template_hash(spec: &SidecarPolicySpec) -> Vec<String> {
    let mut entries = Vec::new();
    for listener in spec.capturing_listeners() {
        let name = match listener.name {
            CapturedName::Service(ServiceReference { name, namespace, .. }) => {
                format!("{name}.{}", namespace.as_deref().unwrap_or_default())
            }
            CapturedName::Hostname(name, port) => format!("{name}:{port}/{}", listener.transport.name()),
        };
        if !entries.contains(&name) {
            entries.push(name);
        }
    }
    if spec.redirects() && !entries.is_empty() {
        entries.push("redirected".to_owned());
    }
    entries
}

/// Returns `true` if `name` is a DNS name of a Service whose traffic is routed through the sidecar. The hosts
/// file already maps that name to the Service's loopback address.
pub(crate) fn is_captured_service_alias(
    name: &str,
    spec: &SidecarPolicySpec,
    namespace: &str,
    domain: &str,
) -> bool {
    spec.capturing_listeners().any(|listener| match listener.name {
        CapturedName::Service(reference) => {
            let service_namespace = reference.namespace.as_deref().unwrap_or(namespace);
            service_aliases(&reference.name, service_namespace, namespace, domain)
                .iter()
                .any(|alias| alias == name)
        }
        CapturedName::Hostname(..) => false,
    })
}

/// Returns all DNS names of a Service as seen from `namespace`, starting with the FQDN.
fn service_aliases(name: &str, service_namespace: &str, namespace: &str, domain: &str) -> Vec<String> {
    let mut aliases = vec![
        service_fqdn(name, service_namespace, domain),
        format!("{name}.{service_namespace}.svc"),
        format!("{name}.{service_namespace}"),
    ];
    aliases.extend((service_namespace == namespace).then(|| name.to_owned()));
    aliases
}

/// Returns the hostnames that the policy routes through the sidecar for pods in `namespace`, in listener
/// order. Each hostname gets the same loopback address in every pod, even if a pod skips some of the others.
pub(super) fn captured_hosts<'a>(
    spec: &'a SidecarPolicySpec,
    namespace: &'a str,
    services: &dyn ServiceInfoSource,
    domain: &str,
) -> Vec<CapturedHost<'a>> {
    let mut names: Vec<CapturedHost<'a>> = Vec::new();
    for listener in spec.capturing_listeners() {
        let address = CapturedPort::loopback_address(u16::try_from(names.len()).unwrap_or(u16::MAX));
        match listener.name {
            CapturedName::Service(reference) => {
                let service_namespace = reference.namespace.as_deref().unwrap_or(namespace);
                let key = Some((reference.name.as_str(), service_namespace));
                let index = names.iter().position(|name| name.service == key).unwrap_or_else(|| {
                    names.push(captured_host_for_service(
                        reference,
                        service_namespace,
                        namespace,
                        address,
                        services,
                        domain,
                    ));
                    names.len() - 1
                });
                let name = &mut names[index];
                name.uses_tls |= uses_tls(spec, listener.listener);
                name.extra_target_ports.retain(|(port, _)| Some(*port) != reference.port.number());
                if let Some(port) = reference.port.number()
                    && (name.is_external_name || name.ports.is_empty())
                {
                    name.add_port(port, listener.transport);
                }
            }
            // Skip a hostname that is already an alias of a captured Service. The policy status reports this.
            CapturedName::Hostname(hostname, _)
                if is_captured_service_alias(hostname, spec, namespace, domain) => {}
            CapturedName::Hostname(hostname, port) => {
                let index = names.iter().position(|name| name.aliases == [hostname]).unwrap_or_else(|| {
                    names.push(CapturedHost::new(hostname.to_owned(), address, vec![hostname.to_owned()]));
                    names.len() - 1
                });
                names[index].add_port(port, listener.transport);
                names[index].uses_tls |= uses_tls(spec, listener.listener);
            }
        }
    }
    for name in &mut names {
        if name.ports.iter().filter(|port| !name.extra_target_ports.contains(port)).count()
            > MAX_PORTS_PER_NAME
        {
            name.skip_reason =
                Some((SkipReason::TooManyPorts, format!("it has more than {MAX_PORTS_PER_NAME} ports")));
        }
    }
    for name in names.iter_mut().filter(|name| name.ports.is_empty() && name.skip_reason.is_none()) {
        // Skip the host. Otherwise its hosts file entry would point to an address where nothing listens.
        let why = "the Service lists no ports, and the policy specifies no port number";
        name.skip_reason = Some((SkipReason::PortNotFound, why.to_owned()));
    }
    names
}

/// Returns the Service ports that a new pod would route through its sidecar. Missing Services are ignored,
/// because they may be in the middle of being recreated.
pub fn captured_service_ports(
    spec: &SidecarPolicySpec,
    namespace: &str,
    services: &dyn ServiceInfoSource,
    domain: &str,
) -> Vec<CapturedPort> {
    let is_existing_service = |name: &&CapturedHost<'_>| {
        let is_missing = matches!(name.skip_reason, Some((SkipReason::ServiceNotFound, _)));
        name.service.is_some() && !is_missing
    };
    let names = captured_hosts(spec, namespace, services, domain);
    names.iter().filter(is_existing_service).flat_map(CapturedHost::captured_ports).collect()
}

/// Returns the hosts for the mesh's Services that have a cluster IP. Their loopback addresses start at
/// `first_index`.
pub(super) fn mesh_hosts<'a>(
    members: &'a [MeshMember],
    namespace: &str,
    first_index: usize,
    domain: &str,
) -> Vec<CapturedHost<'a>> {
    let to_host = |(member, index): (&'a MeshMember, usize)| {
        let MeshMember { namespace: owner, name, service } = member;
        let address = CapturedPort::loopback_address(u16::try_from(index).unwrap_or(u16::MAX));
        let mut host = CapturedHost::for_service(name, owner, namespace, address, domain);
        host.add_service_ports(service, &TargetPorts::new(&NoServices, owner, name, service));
        host
    };
    members.iter().filter(|member| !member.service.headless).zip(first_index..).map(to_host).collect()
}

/// Returns the short name and the ports of each Service that a mesh adds to the hosts file.
pub(crate) fn mesh_service_ports(
    mesh: &MeshSpec,
    namespace: &str,
    services: &dyn ServiceInfoSource,
    domain: &str,
) -> Vec<(String, Vec<CapturedPort>)> {
    let members = select_services(mesh, namespace, services);
    let hosts = mesh_hosts(&members, namespace, 0, domain);
    hosts.iter().map(|host| (host.short_name.clone(), host.captured_ports().collect())).collect()
}

fn captured_host_for_service<'a>(
    reference: &'a ServiceReference,
    service_namespace: &'a str,
    namespace: &str,
    address: Ipv4Addr,
    services: &dyn ServiceInfoSource,
    domain: &str,
) -> CapturedHost<'a> {
    let name = reference.name.as_str();
    let mut target = CapturedHost::for_service(name, service_namespace, namespace, address, domain);
    match services.find(namespace, service_namespace, name) {
        None => {
            target.skip_reason = Some(match services.inconclusive_lookup_reason(service_namespace) {
                Some(why) => (SkipReason::Unknown, format!("Service {service_namespace}/{name} {why}")),
                None => {
                    let why = format!(
                        "Service {name} in namespace {service_namespace} does not exist, or is not exported to {namespace}"
                    );
                    (SkipReason::ServiceNotFound, why)
                }
            });
        }
        Some(service) => {
            target.is_external_name = service.external_name.is_some();
            target.has_ipv6 = service.has_ipv6;
            target.cluster_ips.clone_from(&service.cluster_ips);
            target
                .add_service_ports(&service, &TargetPorts::new(services, service_namespace, name, &service));
        }
    }
    target
}

impl<'a> CapturedHost<'a> {
    /// Creates the host, without ports, for a Service as seen from `namespace`.
    fn for_service(
        name: &'a str,
        service_namespace: &'a str,
        namespace: &str,
        address: Ipv4Addr,
        domain: &str,
    ) -> Self {
        let short_name = if service_namespace == namespace {
            name.to_owned()
        } else {
            format!("{name}.{service_namespace}")
        };
        let aliases = service_aliases(name, service_namespace, namespace, domain);
        Self { service: Some((name, service_namespace)), ..Self::new(short_name, address, aliases) }
    }

    fn add_service_ports(&mut self, service: &ServiceInfo, targets: &TargetPorts<'_>) {
        self.has_unresolved_port = targets.has_unresolved_named_port();
        for port in &service.ports {
            let Some(transport) = port.transport else {
                self.has_sctp = true;
                continue;
            };
            // Add the target ports before the Service port. A sidecar listener binds the first of its ports
            // in this list. Connections to its other ports are forwarded to that one.
            for target in targets.target_ports_for(port) {
                self.add_port(target, transport);
                self.extra_target_ports.push((target, transport));
            }
            self.add_port(port.number, transport);
        }
        self.extra_target_ports.retain(|(target, _)| service.ports.iter().all(|port| port.number != *target));
    }

    fn add_port(&mut self, port: u16, transport: Transport) {
        if !self.ports.contains(&(port, transport)) {
            self.ports.push((port, transport));
        }
    }

    /// Returns the addresses on which the sidecar listens for this host when the hosts file is used.
    pub(super) fn captured_ports(&self) -> impl Iterator<Item = CapturedPort> {
        let port = move |(port, transport): &(u16, Transport)| CapturedPort {
            listen_addr: (self.loopback_address, *port).into(),
            port: *port,
            transport: *transport,
            name: self.full_name().to_owned(),
        };
        self.ports.iter().map(port)
    }

    /// Returns the name under which a pod's annotation lists the captured ports.
    pub fn full_name(&self) -> &str {
        self.aliases.first().map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        super::tests::{capturing_policy, inject_pod, pod},
        *,
    };
    use crate::inject::PlatformInfo;

    #[test]
    fn parses_cluster_domain_from_search_list() {
        let search = "search ops.svc.corp.internal svc.corp.internal corp.internal";
        let resolv_conf = format!("nameserver 10.96.0.10\n{search}\noptions ndots:5\n");
        assert_eq!(parse_cluster_domain(&resolv_conf), Some("corp.internal"));
        assert_eq!(parse_cluster_domain("search example.com\n"), None);
    }

    #[test]
    fn service_alias_maps_to_one_address() {
        let policy = capturing_policy(
            json!([{"name": "a", "service": {"name": "backend", "port": 80}}]),
            json!([
                {"name": "b", "hostnames": ["backend.analytics"], "port": 5432},
                {"name": "c", "hostnames": ["db.example.com"], "port": 5432},
            ]),
        );
        let (pod, _) = inject_pod(&pod(json!({})), &policy, PlatformInfo::UNCONSTRAINED);
        let aliases = pod["spec"]["hostAliases"].as_array().unwrap();
        let names = |index: usize| aliases[index]["hostnames"].as_array().unwrap().len();
        assert_eq!((aliases.len(), names(0), &aliases[1]["hostnames"]), (2, 4, &json!(["db.example.com"])));
    }
}
