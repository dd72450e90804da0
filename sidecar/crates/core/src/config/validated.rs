//! Validated configuration types. Code that uses them does not need to check values again.
//!
//! This module also assigns each listener for a captured Service the local address that the Service's traffic
//! is redirected to.

use std::{
    mem::{self, discriminant},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crds::{
    captured::CapturedPort,
    config::{
        Acme, AwsCredentials, BackendSource, CacheGroup, ClientCaMode, DnsBackend, Files, HttpListener,
        Identity, KvStore, ListenerTls, Mesh, PolicyReference, SidecarConfig, TcpListener, TcpTimeouts,
        Transport, UdpListener, WeightedSource,
    },
    listener::ListenerView,
    units::{Address, ListenAddress},
};
use sidecar_net::{ListenerEndpoint, wildcard_address};

use super::{KvSocket, unknown_fields::BlockedParts};

/// A configuration that passed validation. Only [`load`](super::load) constructs one.
#[derive(Debug, Clone, PartialEq, getset::CopyGetters, getset::Getters)]
pub struct RuntimeConfig {
    policy: Option<PolicyReference>,
    #[getset(get_copy = "pub")]
    drain_timeout: Duration,
    pub(super) identity: Option<Identity>,
    /// Whether a configured feature cannot work without an identity.
    #[getset(get_copy = "pub")]
    pub(super) needs_identity: bool,
    /// The HTTP, TCP, UDP and key-value store listeners, in that order. Listeners of one kind are in file order.
    #[getset(get = "pub")]
    pub(super) listeners: Vec<ValidatedListener>,
    pub(super) mesh: Option<Arc<Mesh>>,
    kv: Option<KvStore>,
    pub(super) files: Option<Files>,
    pub(super) aws_credentials: Option<AwsCredentials>,
    pub(super) blocked: BlockedParts,
}

/// A validated listener with a unique name and address. The settings are large and shared by everything that
/// serves the listener, so they are reference-counted.
#[derive(Debug, Clone, PartialEq)]
pub enum ValidatedListener {
    Http(Arc<HttpListener>),
    Tcp(Arc<TcpListener>),
    Udp(Arc<UdpListener>),
    Kv(KvSocket),
    MeshEntry(MeshEntry),
}

/// A captured port that has no listener of its own and belongs to a Service of the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshEntry {
    pub name: String,
    pub address: SocketAddr,
}

impl RuntimeConfig {
    /// Wraps a configuration that has passed validation.
    pub(super) fn new(config: SidecarConfig, blocked: BlockedParts) -> Self {
        let needs_identity = config.needs_identity();
        let http = config.http.into_iter().map(|listener| ValidatedListener::Http(Arc::new(listener)));
        let tcp = config.tcp.into_iter().map(|listener| ValidatedListener::Tcp(Arc::new(listener)));
        let udp = config.udp.into_iter().map(|listener| ValidatedListener::Udp(Arc::new(listener)));
        let kv = config.kv.iter().flat_map(KvSocket::for_store).map(ValidatedListener::Kv);
        Self {
            policy: config.policy,
            drain_timeout: config.drain_timeout.as_std(),
            identity: config.identity,
            needs_identity,
            listeners: http.chain(tcp).chain(udp).chain(kv).collect(),
            mesh: config.mesh.map(Arc::new),
            kv: config.kv,
            files: config.files,
            aws_credentials: config.aws_credentials,
            blocked,
        }
    }

    /// Returns a copy that shares only the listeners. The original is scattered over the parser's memory pages, and
    /// its mesh directory has spare capacity in every list.
    #[must_use]
    pub fn compacted(&self) -> Self {
        Self { mesh: self.mesh.as_deref().cloned().map(Arc::new), ..self.clone() }
    }

    /// Returns the configuration with wildcard addresses that work in this pod, so that one policy suits every
    /// cluster. `wildcard` is the [address that binds to all interfaces](sidecar_net::wildcard_address).
    ///
    /// `0.0.0.0` becomes `::` if the pod's primary IP is IPv6, because Services and probes use that IP. `::`
    /// becomes `0.0.0.0` if the kernel has no IPv6 support.
    #[must_use]
    pub fn with_usable_wildcards(mut self, wildcard: IpAddr, pod_ip: Option<IpAddr>) -> Self {
        let is_ipv6_pod = pod_ip.is_some_and(|ip| ip.is_ipv6());
        for listener in &mut self.listeners {
            let ip = listener.socket_address().ip().map(|address| address.ip());
            if ip.is_some_and(|ip| ip.is_unspecified() && (ip.is_ipv6() || is_ipv6_pod)) {
                listener.set_listen_address(ListenAddress::Ip(wildcard));
            }
        }
        self
    }

    /// Returns the policy and generation that this configuration was generated from, or `None` for a
    /// handwritten file.
    pub fn policy(&self) -> Option<&PolicyReference> {
        self.policy.as_ref()
    }

    /// Returns the settings for obtaining the sidecar's identity.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// Returns the HTTP, TCP and UDP listeners, each with a protocol-independent view that includes its
    /// position in the configuration file.
    pub fn listeners_with_views(
        &self,
    ) -> impl Iterator<Item = (ListenerView<'_, WeightedSource>, &ValidatedListener)> {
        self.listeners.iter().enumerate().filter_map(|(position, listener)| {
            let preceding = self.listeners[..position].iter();
            let index = preceding.filter(|other| discriminant(*other) == discriminant(listener)).count();
            Some((listener.protocol_independent_view(index)?, listener))
        })
    }

    pub fn mesh(&self) -> Option<&Arc<Mesh>> {
        self.mesh.as_ref()
    }

    /// Returns the configuration without its mesh, for a pod that was created before the policy had one.
    #[must_use]
    pub fn without_mesh(self) -> Self {
        Self { mesh: None, ..self }
    }

    /// Returns the key-value store settings, if the store is enabled.
    pub fn kv(&self) -> Option<&KvStore> {
        self.kv.as_ref()
    }

    /// Returns the configuration files to write for the application. Each has a unique path and exactly one
    /// source.
    pub fn files(&self) -> Option<&Files> {
        self.files.as_ref()
    }

    /// Returns the settings for serving AWS credentials to the application.
    pub fn aws_credentials(&self) -> Option<&AwsCredentials> {
        self.aws_credentials.as_ref()
    }

    /// Returns the ACME settings of all listeners that use ACME.
    pub fn acme(&self) -> impl Iterator<Item = &Acme> {
        self.listeners.iter().filter_map(ValidatedListener::acme)
    }

    /// Returns the backend sources of all listeners, cache groups and key-value peers, including duplicates.
    pub fn backend_sources(&self) -> impl Iterator<Item = &BackendSource> {
        let listeners = self.listeners.iter().flat_map(ValidatedListener::backend_sources).flatten();
        let groups = self.listeners.iter().filter_map(ValidatedListener::cache_group);
        listeners
            .chain(groups.flat_map(|group| &group.members))
            .chain(self.kv.iter().flat_map(KvStore::peer_sources))
            .map(|weighted| &weighted.source)
    }
}

impl ValidatedListener {
    pub fn name(&self) -> &str {
        match self {
            Self::Http(http) => &http.name,
            Self::Tcp(tcp) => &tcp.name,
            Self::Udp(udp) => &udp.name,
            Self::Kv(socket) => socket.name(),
            Self::MeshEntry(entry) => &entry.name,
        }
    }

    pub fn socket_address(&self) -> Address {
        match self {
            Self::Http(http) => http.socket_address(),
            Self::Tcp(tcp) => tcp.socket_address(),
            Self::Udp(udp) => udp.socket_address(),
            Self::Kv(socket) => socket.address(),
            Self::MeshEntry(entry) => entry.address.into(),
        }
    }

    /// Returns `true` if the two listeners cannot be bound at the same time. TCP and UDP ports never
    /// conflict.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let is_udp = |listener: &Self| matches!(listener, Self::Udp(_));
        is_udp(self) == is_udp(other) && self.socket_address().conflicts_with(&other.socket_address())
    }

    /// Returns `true` if both have the same kind, name and addresses, so that one can be updated in place to
    /// the other.
    pub fn can_update_in_place(&self, other: &Self) -> bool {
        discriminant(self) == discriminant(other)
            && self.name() == other.name()
            && self.socket_address() == other.socket_address()
            && self.cache_group_endpoint() == other.cache_group_endpoint()
    }

    /// Returns `true` if this listener has a guard that `previous` lacks, or other access rules. `previous` must
    /// then not stand in for it.
    pub fn adds_guard_to(&self, previous: &Self) -> bool {
        match (self, previous) {
            (Self::Http(new), Self::Http(old)) => {
                let changes_access = new.authentication.as_ref().is_some_and(|new| {
                    old.authentication
                        .as_ref()
                        .is_none_or(|old| new.allow != old.allow || new.public != old.public)
                });
                let encrypts_site = new
                    .sites
                    .iter()
                    .filter(|new| new.tls.is_some())
                    .any(|new| old.sites.iter().any(|old| old.name == new.name && old.tls.is_none()));
                changes_access
                    || encrypts_site
                    || tls_strength(new.tls.as_ref()) > tls_strength(old.tls.as_ref())
            }
            (Self::Tcp(new), Self::Tcp(old)) => {
                let strength =
                    |listener: &TcpListener| tls_strength(listener.tls.as_ref().map(|tls| &tls.settings));
                new.backend_tls.is_some() && old.backend_tls.is_none() || strength(new) > strength(old)
            }
            _ => false,
        }
    }

    fn cache_group(&self) -> Option<&CacheGroup> {
        let Self::Http(http) = self else { return None };
        http.cache_group()
    }

    /// Returns the listener's second socket, which serves the members of its cache group.
    pub fn cache_group_endpoint(&self) -> Option<ListenerEndpoint> {
        let Self::Http(http) = self else { return None };
        let group = http.served_cache_group()?;
        let address = group.address.clone().unwrap_or_else(|| ListenAddress::Ip(wildcard_address()));
        let name = format!("{} cache group", self.name()).into();
        Some(ListenerEndpoint { name, address: address.with_port(group.port), is_udp: false })
    }

    /// Returns the listener's ACME settings, if it uses ACME.
    pub fn acme(&self) -> Option<&Acme> {
        match self {
            Self::Http(http) => http.tls.as_ref()?.acme.as_ref(),
            Self::Tcp(tcp) => tcp.tls.as_ref()?.settings.acme.as_ref(),
            Self::Udp(_) | Self::Kv(_) | Self::MeshEntry(_) => None,
        }
    }

    /// Returns `true` if the listener belongs to the key-value store.
    pub fn is_kv(&self) -> bool {
        matches!(self, Self::Kv(_))
    }

    /// Returns the backend sources, grouped by backend set.
    pub fn backend_sources(&self) -> Vec<&[WeightedSource]> {
        self.protocol_independent_view(0).map(|listener| listener.backends).unwrap_or_default()
    }

    /// Returns a protocol-independent view of the listener, where `index` is its position among the listeners
    /// of its kind. Returns `None` for the key-value store.
    fn protocol_independent_view(&self, index: usize) -> Option<ListenerView<'_, WeightedSource>> {
        match self {
            Self::Http(http) => Some(http.view(index)),
            Self::Tcp(tcp) => Some(tcp.view(index)),
            Self::Udp(udp) => Some(udp.view(index)),
            Self::Kv(_) | Self::MeshEntry(_) => None,
        }
    }

    /// Returns the host name and port whose traffic is redirected to this listener, or `None` if the listener
    /// has an explicit address.
    pub fn captured_name_and_port(&self) -> Option<(&str, u16)> {
        let (names, port) = match self {
            Self::Http(http) => (&http.names, http.port.unwrap_or_default()),
            Self::Tcp(tcp) => (&tcp.names, tcp.port.unwrap_or_default()),
            Self::Udp(udp) => (&udp.names, udp.port),
            Self::Kv(_) | Self::MeshEntry(_) => return None,
        };
        Some((names.captured.as_deref()?, port))
    }

    /// Returns `true` if this listener can be opened before `other` is closed. This requires that both
    /// receive redirected Service traffic on the same address. UDP listeners can never overlap, because
    /// datagrams could go to either socket.
    pub fn can_open_before_closing(&self, other: &Self) -> bool {
        let both_tcp = ![self, other].iter().any(|listener| matches!(listener, Self::Udp(_)));
        let address = self.socket_address();
        both_tcp
            && address == other.socket_address()
            && address.ip().is_some_and(CapturedPort::is_valid_listen_addr)
    }

    fn serves_port(&self, port: &CapturedPort) -> bool {
        let transport = if matches!(self, Self::Udp(_)) { Transport::Udp } else { Transport::Tcp };
        let target_ports = match self {
            Self::Http(http) => &http.names.target_ports,
            Self::Tcp(tcp) => &tcp.names.target_ports,
            Self::Udp(udp) => &udp.names.target_ports,
            Self::Kv(_) | Self::MeshEntry(_) => return false,
        };
        transport == port.transport
            && self.captured_name_and_port().is_some_and(|(name, listener_port)| {
                name == port.name && (listener_port == port.port || target_ports.contains(&port.port))
            })
    }

    /// Replaces the listen address of an HTTP, TCP or UDP listener.
    fn set_listen_address(&mut self, address: ListenAddress) {
        match self {
            Self::Http(http) => Arc::make_mut(http).address = address,
            Self::Tcp(tcp) => Arc::make_mut(tcp).address = address,
            Self::Udp(udp) => Arc::make_mut(udp).address = address,
            Self::Kv(_) | Self::MeshEntry(_) => {}
        }
    }

    fn with_captured_listen_address(&self, port: &CapturedPort) -> Self {
        let mut listener = self.clone();
        listener.set_listen_address(ListenAddress::Ip(port.listen_addr.ip()));
        let port = port.listen_addr.port();
        match &mut listener {
            Self::Http(http) => Arc::make_mut(http).port = Some(port),
            Self::Tcp(tcp) => Arc::make_mut(tcp).port = Some(port),
            Self::Udp(udp) => Arc::make_mut(udp).port = port,
            Self::Kv(_) | Self::MeshEntry(_) => {}
        }
        listener
    }
}

/// Binds listeners to the local addresses that captured Service names are redirected to in this pod.
///
/// Every captured port needs a listener. Otherwise, an application that listens on all addresses would
/// receive its own outgoing calls. A port without a configured listener goes to the mesh, or else to the
/// address that DNS returns.
impl RuntimeConfig {
    /// Returns the configuration with one listener for each of the redirected `ports`. Listeners for Services
    /// that are not redirected in this pod are dropped.
    #[must_use]
    pub fn with_captured_ports(mut self, ports: &[CapturedPort]) -> Self {
        let (captured, mut listeners): (Vec<_>, Vec<_>) = mem::take(&mut self.listeners)
            .into_iter()
            .partition(|listener| listener.captured_name_and_port().is_some());
        for (index, port) in ports.iter().enumerate() {
            // A Service can have several local addresses (dual-stack, or the target ports of a headless
            // Service), but a listener has only one socket. Forward the additional addresses to the first
            // one.
            let find_listener = |port| captured.iter().position(|listener| listener.serves_port(port));
            let position = find_listener(port);
            let primary = ports[..index].iter().find(|primary| {
                port.listen_addr.is_ipv6() && is_same_port(primary, port)
                    || position.is_some() && find_listener(primary) == position
            });
            if let Some(primary) = primary {
                listeners.extend(local_passthrough(port, primary.listen_addr));
                continue;
            }
            let listener = position.map(|position| captured[position].with_captured_listen_address(port));
            listeners.extend(listener.or_else(|| self.mesh_entry(port)).or_else(|| dns_passthrough(port)));
        }
        self.listeners = listeners;
        self
    }

    fn mesh_entry(&self, port: &CapturedPort) -> Option<ValidatedListener> {
        port.find_in_mesh(self.mesh.as_ref()?)?;
        let name = format!("{}:{}", port.name, port.port);
        Some(ValidatedListener::MeshEntry(MeshEntry { name, address: port.listen_addr }))
    }
}

/// Returns `true` if both have the same name, port number and transport.
fn is_same_port(a: &CapturedPort, b: &CapturedPort) -> bool {
    (a.port, a.transport, &a.name) == (b.port, b.transport, &b.name)
}

/// Returns a listener that forwards a redirected port to its real destination, as resolved by DNS.
fn dns_passthrough(port: &CapturedPort) -> Option<ValidatedListener> {
    let host = port.name.parse().ok()?;
    let source = BackendSource::Dns(DnsBackend::new(host, port.port));
    Some(passthrough_listener(port, format!("{}:{}", port.name, port.port), source))
}

/// Returns a listener that forwards a redirected port to `target`, another listener in this process.
fn local_passthrough(port: &CapturedPort, target: SocketAddr) -> Option<ValidatedListener> {
    let source = BackendSource::Addresses(vec![target.to_string().parse().ok()?]);
    let family = if port.listen_addr.is_ipv6() { " by IPv6" } else { "" };
    Some(passthrough_listener(port, format!("{}:{}{family}", port.name, port.port), source))
}

/// Returns a listener that forwards traffic unmodified. For TCP, health checks and the idle timeout are
/// disabled.
fn passthrough_listener(port: &CapturedPort, name: String, source: BackendSource) -> ValidatedListener {
    let address = ListenAddress::Ip(port.listen_addr.ip());
    let listen_port = port.listen_addr.port();
    let backends = vec![WeightedSource::from(source)];
    match port.transport {
        Transport::Udp => ValidatedListener::Udp(Arc::new(UdpListener {
            address,
            ..UdpListener::new(name, listen_port, backends)
        })),
        Transport::Tcp => {
            let mut listener = TcpListener { address, ..TcpListener::new(name, listen_port, backends) };
            listener.health.enabled = false;
            listener.settings.timeouts =
                TcpTimeouts { idle: crds::units::Duration::from_secs(0), ..TcpTimeouts::default() };
            ValidatedListener::Tcp(Arc::new(listener))
        }
    }
}

impl From<&ValidatedListener> for ListenerEndpoint {
    fn from(listener: &ValidatedListener) -> Self {
        Self {
            name: listener.name().into(),
            address: listener.socket_address(),
            is_udp: matches!(listener, ValidatedListener::Udp(_)),
        }
    }
}

/// Orders a listener's TLS settings: plaintext, then TLS for every client, then required client certificates.
fn tls_strength(tls: Option<&ListenerTls>) -> Option<bool> {
    let settings = &tls?.settings;
    Some(
        settings.identity.is_some()
            || settings.client_ca.as_ref().is_some_and(|ca| ca.mode == ClientCaMode::Required),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load;

    #[test]
    fn wildcards_follow_pod_and_kernel() {
        let text = "
tcp:
- {name: four, address: 0.0.0.0, port: 1, backends: [{addresses: ['192.0.2.1:80']}]}
- {name: six, address: '::', port: 2, backends: [{addresses: ['192.0.2.1:80']}]}
- {name: local, port: 3, backends: [{addresses: ['192.0.2.1:80']}]}
";
        for (wildcard, pod_ip, expected) in [
            ("::", None, ["0.0.0.0:1", "[::]:2", "127.0.0.1:3"]),
            ("::", Some("10.0.0.1"), ["0.0.0.0:1", "[::]:2", "127.0.0.1:3"]),
            ("::", Some("fd00::1"), ["[::]:1", "[::]:2", "127.0.0.1:3"]),
            ("0.0.0.0", Some("10.0.0.1"), ["0.0.0.0:1", "0.0.0.0:2", "127.0.0.1:3"]),
        ] {
            let config = load(text.as_bytes(), "0.0.0.0:15470".parse().unwrap()).unwrap().config;
            let config =
                config.with_usable_wildcards(wildcard.parse().unwrap(), pod_ip.map(|ip| ip.parse().unwrap()));
            let addresses: Vec<String> =
                config.listeners().iter().map(|listener| listener.socket_address().to_string()).collect();
            assert_eq!(addresses, expected, "{wildcard} {pod_ip:?}");
        }
    }

    #[test]
    fn one_listener_per_captured_port() {
        let text = "
policy: {namespace: shop, name: web, generation: 1}
http:
- {name: plain, port: 9000, sites: [{name: main, backends: [{addresses: ['10.0.0.1:80']}]}]}
- {name: backend, captured: backend.shop.svc.cluster.local, port: 80, sites: [{name: main, backends: [{addresses: ['10.0.0.1:80']}]}]}
- {name: newer, captured: newer.shop.svc.cluster.local, port: 80, sites: [{name: main, backends: [{addresses: ['10.0.0.1:80']}]}]}
tcp:
- {name: db, captured: db.example.com, port: 5432, backends: [{addresses: ['10.0.0.2:5432']}]}
";
        let config = load(text.as_bytes(), "0.0.0.0:15470".parse().unwrap()).unwrap().config;
        let ports = "127.80.0.1:80=backend.shop.svc.cluster.local,127.80.0.1:9090=backend.shop.svc.cluster.local,\
                     127.80.0.2:5432=db.example.com,127.80.0.3:80=removed.shop.svc.cluster.local,127.80.0.4:53/UDP=dns.example.com,\
                     127.80.0.5:15480=newer.shop.svc.cluster.local:80,[::1]:15480=newer.shop.svc.cluster.local:80,\
                     [::1]:15481=newer.shop.svc.cluster.local:81";
        let bound = config.with_captured_ports(&CapturedPort::parse_list(ports));
        let listeners: Vec<String> = bound
            .listeners()
            .iter()
            .map(|listener| format!("{} {}", listener.name(), listener.socket_address()))
            .collect();
        let expected = [
            "plain 127.0.0.1:9000",
            "backend 127.80.0.1:80",
            "backend.shop.svc.cluster.local:9090 127.80.0.1:9090",
            "db 127.80.0.2:5432",
            "removed.shop.svc.cluster.local:80 127.80.0.3:80",
            "dns.example.com:53 127.80.0.4:53",
            "newer 127.80.0.5:15480",
            "newer.shop.svc.cluster.local:80 by IPv6 [::1]:15480",
            "newer.shop.svc.cluster.local:81 [::1]:15481",
        ];
        assert_eq!(listeners, expected);
        let ValidatedListener::Tcp(passthrough) = &bound.listeners()[2] else { panic!("not TCP") };
        assert!(
            !passthrough.health.enabled
                && passthrough.settings.timeouts.idle == crds::units::Duration::from_secs(0)
        );
    }
}
