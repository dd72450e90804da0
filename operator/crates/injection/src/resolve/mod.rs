//! Resolves a policy against the cluster index into a `SidecarConfig`. Performs no I/O.
//!
//! An unresolvable reference becomes a placeholder backend, so the sidecar still starts and responds with 503
//! and the reason. It is also reported in the `ResolvedRefs` condition.

pub mod deleted;
mod files;
pub mod ineffective;
pub mod last_applied;
pub mod looked_up;
pub mod mesh;
pub mod routes;
pub mod service;
pub mod validate;

use std::collections::BTreeSet;

use crds::{
    config::{
        self, AddressFamily, Authentication, BackendProtocol, BackendSource, BalanceAlgorithm, DnsBackend,
        DnsRecordType, HttpListener, KvIdentity, KvPeers, KvStore, L4BalanceAlgorithm, PolicyReference,
        RateLimitScope, ServiceBackend, SidecarConfig, Site, SnapshotDirectory, TcpListener, Transport,
        UdpListener, UnresolvedBackend, WeightedSource,
    },
    listener::ListenerView,
    names::{self, KV_PEERS_PORT, KV_PEERS_PORT_NAME, annotations},
    policy::{
        BackendReference, CapturedName, CapturedNames, HttpListenerSpec, ServicePort, ServiceReference,
        SidecarPolicy, SidecarPolicySpec, TcpListenerSpec, UdpListenerSpec,
    },
    settings::CaptureFields,
    units::{AddressPattern, ValueError},
};
use kube::ResourceExt;

use crate::{
    index::{EffectiveMesh, Index, ObjectKey, ParentRef, ServiceInfo, ServicePortInfo},
    inject::{
        captured::names::{is_captured_service_alias, service_fqdn, uses_tls},
        kv_group,
        services::{ServiceInfoSource, TargetPorts},
    },
    listeners::{ListenerConverter, cache_name},
};
use routes::{RouteReport, RouteResolutionState, RouteResolver};

/// The result of resolving a policy.
#[derive(Debug, Clone, PartialEq)]
pub struct ResolvedPolicy {
    pub config: SidecarConfig,
    /// Unresolved references, without duplicates, in policy order.
    pub problems: Vec<ResolveError>,
    /// Warnings about settings that work but may be unintended.
    pub warnings: Vec<String>,
    /// Namespaces whose EndpointSlices the policy's pods must read.
    pub endpoint_slice_namespaces: BTreeSet<String>,
    /// The status of each Gateway API route, with one entry per parent reference. Covers the routes attached
    /// to Services whose traffic the sidecar handles.
    pub routes: Vec<(ParentRef, RouteReport)>,
    /// The mesh from which the configuration's directory was built.
    pub mesh: Option<EffectiveMesh>,
}

/// A reference that does not resolve.
#[derive(Debug, Clone, PartialEq, Eq, derive_ctor::ctor)]
pub struct ResolveError {
    /// The reason for the `ResolvedRefs` condition.
    pub reason: &'static str,
    /// The unresolved object, such as `Service storage/minio`.
    pub unresolved_object: String,
    /// The cause and how to fix it.
    pub message: String,
}

/// Resolves every listener of `policy`. `domain` is the cluster's DNS domain.
pub fn resolve(key: &ObjectKey, policy: &SidecarPolicy, index: &Index, domain: &str) -> ResolvedPolicy {
    let spec = policy.spec.with_default_backends();
    let mut resolver = PolicyResolver::new(&key.namespace, &key.name, &policy.spec, index, domain);
    let mut routes = RouteResolutionState::default();
    let mut http: Vec<_> =
        spec.http.iter().filter_map(|listener| resolver.resolve_http(listener, &mut routes)).collect();
    resolver.name_caches(policy, &mut http);
    resolver.add_cache_groups(&kv_group::cache_service_owner(policy), &mut http);
    let tcp = spec.tcp.iter().filter_map(|listener| resolver.resolve_tcp(listener, &mut routes)).collect();
    let udp = spec.udp.iter().filter_map(|listener| resolver.resolve_udp(listener, &mut routes)).collect();
    let mesh = index.effective_mesh(key, &policy.spec);
    let directory = mesh.as_ref().map(|mesh| resolver.resolve_mesh(mesh, &mut routes));
    let main = names::first_policy_name(&key.name);
    let kv = resolver.resolve_kv(policy, &ObjectKey::new(&key.namespace, main));
    let credentials = policy.spec.aws_credentials.as_ref();
    let aws_credentials = credentials.map(|spec| resolver.converter.convert_aws_credentials(spec));
    let config = SidecarConfig {
        policy: Some(PolicyReference {
            namespace: key.namespace.clone(),
            name: main.to_owned(),
            generation: policy.metadata.generation.unwrap_or_default(),
        }),
        drain_timeout: policy.spec.injection.drain_timeout,
        identity: None,
        http,
        tcp,
        udp,
        mesh: directory,
        kv,
        files: policy.spec.files.as_ref().map(files::resolve_files),
        aws_credentials,
    };
    let PolicyResolver { problems, warnings, endpoint_slice_namespaces, .. } = resolver;
    ResolvedPolicy { config, problems, warnings, endpoint_slice_namespaces, routes: routes.reports, mesh }
}

/// A hostname, port and transport whose traffic is routed to a listener. Only one listener may claim each
/// such endpoint.
#[derive(Debug, Clone, PartialEq)]
struct CapturedEndpoint {
    hostname: String,
    port: u16,
    transport: Transport,
}

/// Resolves the listeners of one policy and collects the problems. [`RouteResolver`] adds their routes.
struct PolicyResolver<'a> {
    converter: ListenerConverter<'a>,
    spec: &'a SidecarPolicySpec,
    /// The policy's namespace.
    namespace: &'a str,
    index: &'a Index,
    /// The cluster's DNS domain.
    domain: &'a str,
    /// The hostnames and ports claimed by the listeners resolved so far.
    captured_endpoints: Vec<CapturedEndpoint>,
    problems: Vec<ResolveError>,
    warnings: Vec<String>,
    endpoint_slice_namespaces: BTreeSet<String>,
}

impl<'a> PolicyResolver<'a> {
    fn new(
        namespace: &'a str,
        name: &'a str,
        spec: &'a SidecarPolicySpec,
        index: &'a Index,
        domain: &'a str,
    ) -> Self {
        Self {
            converter: ListenerConverter::new(namespace, name),
            spec,
            namespace,
            index,
            domain,
            captured_endpoints: Vec::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            endpoint_slice_namespaces: BTreeSet::new(),
        }
    }

    /// Resolves an HTTP listener. Returns `None` if the listener's Service or hostname cannot be routed
    /// through the sidecar.
    fn resolve_http(
        &mut self,
        spec: &'a HttpListenerSpec,
        routes: &mut RouteResolutionState,
    ) -> Option<HttpListener> {
        let mut listener = self.converter.convert_http(spec);
        if spec.names.is_captured() {
            let port = spec.port.unwrap_or_default();
            let (names, port) =
                self.resolve_captured_endpoint(&spec.name, &spec.names, port, Transport::Tcp)?;
            (listener.names, listener.port) = (names, Some(port));
        }
        let listener_view = spec.view(0);
        for (site, site_spec) in listener.sites.iter_mut().zip(&spec.sites) {
            site.backends = self.resolve_backends(&site_spec.backends, &listener_view);
            self.apply_app_protocol(&spec.name, site, &site_spec.backends);
        }
        RouteResolver::new(self, routes).add_routes(spec, &mut listener);
        for site in &mut listener.sites {
            // Sidecars treat Http1 like an unset protocol, so the configuration omits it.
            site.settings.protocol.take_if(|protocol| *protocol == BackendProtocol::Http1);
        }
        self.remove_per_user_limits_if_unauthenticated(&mut listener);
        let sets_balance =
            !matches!(listener.settings.balance, BalanceAlgorithm::Adaptive | BalanceAlgorithm::LeastRequest);
        for site in &mut listener.sites {
            self.apply_service_settings(&spec.name, &spec.names, sets_balance, &mut site.backends);
        }
        Some(listener)
    }

    /// Removes per-user rate limits from a listener that does not identify users, because they would allow
    /// every request. Such limits can come from cluster defaults, or from policies created before the CRD
    /// rejected them.
    fn remove_per_user_limits_if_unauthenticated(&mut self, listener: &mut HttpListener) {
        if listener.authentication.as_deref().is_some_and(Authentication::identifies_clients) {
            return;
        }
        let notes = &mut self.warnings;
        let name = &listener.name;
        listener.settings.rate_limits.retain(|limit| {
            let is_per_user = limit.scope == RateLimitScope::User;
            if is_per_user {
                notes.push(format!(
                    "listener {name} ignores rate limit {}, because it does not identify users: add authentication that does",
                    limit.name
                ));
            }
            !is_per_user
        });
    }

    fn resolve_tcp(
        &mut self,
        spec: &'a TcpListenerSpec,
        routes: &mut RouteResolutionState,
    ) -> Option<TcpListener> {
        let mut listener = self.converter.convert_tcp(spec);
        if spec.names.is_captured() {
            let port = spec.port.unwrap_or_default();
            let (names, port) =
                self.resolve_captured_endpoint(&spec.name, &spec.names, port, Transport::Tcp)?;
            (listener.names, listener.port) = (names, Some(port));
            RouteResolver::new(self, routes).reject_non_http_routes(&spec.names);
        }
        let listener_view = spec.view(0);
        for (route, spec) in listener.routes.iter_mut().zip(&spec.routes) {
            route.backends = self.resolve_backends(&spec.backends, &listener_view);
        }
        for (site, spec) in listener.sites.iter_mut().zip(&spec.sites) {
            site.backends = self.resolve_backends(&spec.backends, &listener_view);
        }
        listener.backends = self.resolve_backends(&spec.backends, &listener_view);
        self.apply_service_settings_to_tcp(spec, &mut listener);
        Some(listener)
    }

    fn resolve_udp(
        &mut self,
        spec: &'a UdpListenerSpec,
        routes: &mut RouteResolutionState,
    ) -> Option<UdpListener> {
        let mut listener = self.converter.convert_udp(spec);
        if spec.names.is_captured() {
            (listener.names, listener.port) =
                self.resolve_captured_endpoint(&spec.name, &spec.names, spec.port, Transport::Udp)?;
            RouteResolver::new(self, routes).reject_non_http_routes(&spec.names);
        }
        for (site, site_spec) in listener.sites.iter_mut().zip(&spec.sites) {
            site.backends = self.resolve_backends(&site_spec.backends, &spec.view(0));
        }
        listener.backends = self.resolve_backends(&spec.backends, &spec.view(0));
        let sets_balance = overrides_session_affinity(listener.settings.balance);
        for backends in listener.backend_sets_mut() {
            self.apply_service_settings(&spec.name, &spec.names, sets_balance, backends);
        }
        Some(listener)
    }

    /// Resolves the key-value store settings. The UID of the store's first policy becomes the key for its hashes,
    /// because outsiders cannot predict it.
    fn resolve_kv(&mut self, policy: &SidecarPolicy, main: &ObjectKey) -> Option<KvStore> {
        let settings = policy.spec.kv.as_ref()?;
        let store = ObjectKey::new(self.namespace, kv_group::store_name(policy)?);
        let is_added = kv_group::added_store(policy).is_some() || self.index.is_addition(main);
        let uid = || kv_group::owner_uid(policy).map(str::to_owned);
        let bucket = self.spec.kv.as_ref()?.snapshot_bucket.as_ref();
        let mut snapshot_bucket = bucket.map(|spec| self.converter.convert_kv_bucket(spec));
        if let Some(bucket) = snapshot_bucket.as_mut().filter(|bucket| bucket.settings.prefix.is_none()) {
            bucket.settings.prefix = self.index.cluster_id();
        }
        Some(KvStore {
            snapshot_bucket,
            settings: settings
                .map_snapshot_location(|mount| SnapshotDirectory { directory: mount.mount_path.clone() }),
            group: store.to_string(),
            digest_key: self.index.applied_digest_key(&store).or_else(uid),
            peers: Some(self.resolve_kv_peers(&store.name, is_added)),
            ..KvStore::default()
        })
    }

    fn name_caches(&self, policy: &SidecarPolicy, listeners: &mut [HttpListener]) {
        for listener in listeners {
            let Some(cache) = &mut listener.cache else { continue };
            let spec = self.spec.http.iter().find(|spec| spec.name == listener.name);
            let own = spec
                .and_then(|spec| spec.cache.as_ref().filter(|cache| cache.group.is_none())?.name.as_ref());
            let name = match own {
                Some(name) => kv_group::qualify(&policy.name_any(), name),
                None => kv_group::main_group(policy),
            };
            cache.name = cache_name(self.namespace, &name);
        }
    }

    fn add_cache_groups(&mut self, policy: &str, listeners: &mut [HttpListener]) {
        for (name, group, port) in self.spec.cache_groups() {
            let listener = listeners.iter_mut().find(|listener| listener.name == name);
            if let Some(cache) = listener.and_then(|listener| listener.cache.as_mut()) {
                let owner = group.members.as_ref().map_or(policy, |members| &members.policy);
                cache.group = Some(Box::new(config::CacheGroup {
                    address: None,
                    port,
                    members: self.resolve_peer_services(kv_group::cache_service_name(owner), None),
                    certificate: None,
                    member_account: group
                        .members
                        .as_ref()
                        .and_then(|members| members.account_in(self.namespace)),
                    readers: group.readers.clone(),
                }));
            }
        }
    }

    /// Configures peer discovery through the headless Services that the controller creates. IPv4 is assumed
    /// until they exist, because the API server picks their IP family.
    fn resolve_peer_services(&mut self, own: String, added: Option<String>) -> Vec<WeightedSource> {
        let service = self.index.services.get(&ObjectKey::new(self.namespace, &own));
        let ipv6 = service.is_some_and(|service| service.is_ipv6_primary);
        self.endpoint_slice_namespaces.insert(self.namespace.to_owned());
        let to_source = |name| {
            BackendSource::Service(ServiceBackend {
                namespace: self.namespace.to_owned(),
                name,
                port_name: KV_PEERS_PORT_NAME.to_owned(),
                family: if ipv6 { AddressFamily::IPv6 } else { AddressFamily::IPv4 },
                transport: Transport::Tcp,
                ..ServiceBackend::default()
            })
        };
        [own].into_iter().chain(added).map(|name| to_source(name).into()).collect()
    }

    fn resolve_kv_peers(&mut self, store: &str, is_added: bool) -> KvPeers {
        let [own, added] = kv_group::service_names(store);
        // Another policy may add the same store to its pods.
        let has_added =
            is_added || self.index.services.get(&ObjectKey::new(self.namespace, &added)).is_some();
        KvPeers {
            address: None,
            port: KV_PEERS_PORT,
            backends: self.resolve_peer_services(own, has_added.then_some(added)),
            identity: Some(KvIdentity::default()),
            certificate: None,
            shared_key_file: None,
            plain_text: false,
            sync_timeout: None,
        }
    }

    /// Resolves the hostname and port whose traffic is routed to a listener. Returns `None` on failure. The
    /// listener is then omitted, and clients connect to the Service directly.
    fn resolve_captured_endpoint(
        &mut self,
        listener: &str,
        names: &CapturedNames,
        listener_port: u16,
        transport: Transport,
    ) -> Option<(config::CapturedName, u16)> {
        let captured_twice =
            |message| ResolveError::new("CapturedTwice", format!("listener {listener}"), message);
        let resolved = match names.captured_name(listener_port)? {
            CapturedName::Service(service) => {
                self.resolve_service_port(service, transport).or_else(|problem| {
                    let held = uses_tls(self.spec, listener).then(|| self.possible_ports(service)).flatten();
                    held.inspect(|_| self.record_problem(problem.clone())).ok_or(problem)
                })
            }
            CapturedName::Hostname(name, _)
                if is_captured_service_alias(name, self.spec, self.namespace, self.domain) =>
            {
                let message = format!(
                    "listener {listener} is omitted, because {name} is the name of a Service that \
                     another listener captures: use service instead of hostnames"
                );
                Err(captured_twice(message))
            }
            CapturedName::Hostname(name, port) => Ok((name.to_owned(), port, Vec::new())),
        };
        let (hostname, port, target_ports) = resolved.map_err(|problem| self.record_problem(problem)).ok()?;
        let key = CapturedEndpoint { hostname, port, transport };
        if self.captured_endpoints.contains(&key) {
            self.record_problem(captured_twice(format!(
                "listener {listener} is omitted, because another listener already captures {} on \
                 port {}: remove one of them",
                key.hostname, key.port
            )));
            return None;
        }
        self.captured_endpoints.push(key.clone());
        Some((config::CapturedName { captured: Some(key.hostname), target_ports }, key.port))
    }

    /// Returns the Service's FQDN and the ports that an unresolved `reference` may mean. A listener with TLS holds them
    /// all, because the sidecar passes a port without a listener through, in plaintext.
    fn possible_ports(&self, reference: &ServiceReference) -> Option<(String, u16, Vec<u16>)> {
        let namespace = reference.namespace.as_deref().unwrap_or(self.namespace);
        let has_listener = |port: &&ServicePortInfo| {
            self.spec.capturing_listeners().any(|listener| {
                matches!(listener.name, CapturedName::Service(other) if other != reference
                    && (&other.name, &other.namespace) == (&reference.name, &reference.namespace)
                    && other.port.matches(port.number, &port.name))
            })
        };
        let ports: Vec<u16> = match reference.port.number() {
            Some(number) => vec![number],
            None => {
                let service = self.index.services.get(&ObjectKey::new(namespace, &reference.name))?;
                let tcp = service.ports.iter().filter(|port| port.transport == Some(Transport::Tcp));
                tcp.filter(|port| !has_listener(port)).map(|port| port.number).collect()
            }
        };
        let (first, others) = ports.split_first()?;
        Some((service_fqdn(&reference.name, namespace, self.domain), *first, others.to_vec()))
    }

    /// Returns the Service's FQDN, the port that the listener binds, and the additional target ports that it
    /// serves.
    fn resolve_service_port(
        &self,
        reference: &ServiceReference,
        transport: Transport,
    ) -> Result<(String, u16, Vec<u16>), ResolveError> {
        let namespace = reference.namespace.as_deref().unwrap_or(self.namespace);
        let key = ObjectKey::new(namespace, &reference.name);
        self.check_exported(&key)?;
        let service = self.index.services.get(&key);
        let mut targets = Vec::new();
        let number = match (service, reference.port.number()) {
            // Accept a port number without checking it. The Service may be in the middle of being recreated,
            // and an ExternalName Service need not list its ports.
            (None, Some(number)) => number,
            (Some(service), Some(number)) if service.external_name.is_some() => number,
            (Some(service), _) => {
                let port = find_service_port(&key, &service, &reference.port, transport)?;
                let all_targets = TargetPorts::new(self.index, namespace, &key.name, &service);
                targets = all_targets.target_ports_for(port);
                // Clients of a headless Service connect directly to target ports. If this port's number is
                // the `targetPort` of another port, that number belongs to the other port. In that case,
                // listen on this port's own target port.
                let is_shadowed = all_targets.is_target_port(port) && !targets.contains(&port.number);
                let number = targets.first().copied().filter(|_| is_shadowed).unwrap_or(port.number);
                targets.retain(|target| *target != number);
                number
            }
            (None, None) => return Err(service_not_found(&key)),
        };
        Ok((service_fqdn(&key.name, &key.namespace, self.domain), number, targets))
    }

    /// Resolves a listener's backend references to weighted sources.
    fn resolve_backends(
        &mut self,
        references: &[BackendReference],
        listener: &ListenerView<'_, BackendReference>,
    ) -> Vec<WeightedSource> {
        let sources = |reference: &BackendReference| {
            let weighted = |source| WeightedSource { source, weight: reference.weight };
            self.resolve_sources(reference, listener).into_iter().map(weighted).collect::<Vec<_>>()
        };
        references.iter().flat_map(sources).collect()
    }

    /// Resolves one backend reference. The schema ensures that exactly one of its fields is set.
    fn resolve_sources(
        &mut self,
        backend: &BackendReference,
        listener: &ListenerView<'_, BackendReference>,
    ) -> Vec<BackendSource> {
        let transport = if listener.is_udp() { Transport::Udp } else { Transport::Tcp };
        match (&backend.service, &backend.addresses) {
            (Some(service), _) => {
                let result = self.resolve_service(service, transport);
                vec![result.unwrap_or_else(|problem| self.record_problem_and_make_placeholder(problem))]
            }
            (None, Some(addresses)) => self.resolve_addresses(addresses, listener),
            (None, None) => backend.dns.clone().map(BackendSource::Dns).into_iter().collect(),
        }
    }

    /// Converts literal backend addresses. The usable ones are grouped into one backend source. Each unusable
    /// one becomes an `Unresolved` source.
    fn resolve_addresses(
        &mut self,
        patterns: &[AddressPattern],
        listener: &ListenerView<'_, BackendReference>,
    ) -> Vec<BackendSource> {
        let mut usable = Vec::new();
        let mut sources = Vec::new();
        for pattern in patterns {
            match listener.check_backend_addresses(pattern) {
                None => usable.push(pattern.clone()),
                Some(ValueError { message, remedy }) => {
                    let message = format!("listener {}: {message}: {remedy}", listener.name);
                    let problem = ResolveError::new("AddressUnusable", format!("address {pattern}"), message);
                    sources.push(self.record_problem_and_make_placeholder(problem))
                }
            }
        }
        if !usable.is_empty() {
            sources.push(BackendSource::Addresses(usable));
        }
        sources
    }

    fn resolve_service(
        &mut self,
        reference: &ServiceReference,
        transport: Transport,
    ) -> Result<BackendSource, ResolveError> {
        let key = &ObjectKey::new(reference.namespace.as_deref().unwrap_or(self.namespace), &reference.name);
        self.check_exported(key)?;
        // RBAC cannot limit access to the EndpointSlices of one Service. If a ReferenceGrant covers only this
        // Service, the pods therefore get no Role in its namespace.
        let readable_namespace =
            self.index.allows_service_access(&key.namespace, self.namespace).then(|| key.namespace.clone());
        let Some(service) = self.index.services.get(key) else {
            // Grant EndpointSlice access even though the Service is missing, because it may be in the middle
            // of being recreated. Access depends only on the namespace's export annotation.
            self.endpoint_slice_namespaces.extend(readable_namespace);
            return Err(service_not_found(key));
        };
        if let Some(host) = &service.external_name {
            return resolve_external_name(key, host, &service, &reference.port, transport);
        }
        self.endpoint_slice_namespaces.extend(readable_namespace);
        let port = find_service_port(key, &service, &reference.port, transport)?;
        Ok(BackendSource::Service(self.service_backend(key, &service, port)))
    }

    fn service_backend(
        &self,
        key: &ObjectKey,
        service: &ServiceInfo,
        port: &ServicePortInfo,
    ) -> ServiceBackend {
        ServiceBackend {
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            port_name: port.name.clone(),
            family: if service.is_ipv6_primary { AddressFamily::IPv6 } else { AddressFamily::IPv4 },
            transport: port.transport.unwrap_or_default(),
            node_local: service.has_local_traffic_policy,
            session_affinity_timeout: None,
            cluster_address: service.cluster_ips.first().map(|ip| (*ip, port.number).into()),
            headless_dns: self.headless_service_dns_backend(key, service, port),
            endpoints_optional: !self.index.allows_service_access(&key.namespace, self.namespace),
        }
    }

    /// Checks that the Service's namespace lets the policy's namespace use it. The error does not
    /// reveal whether the Service exists.
    fn check_exported(&self, key: &ObjectKey) -> Result<(), ResolveError> {
        let owner = &key.namespace;
        let consumer = self.namespace;
        if self.index.allows_access_to(key, consumer) {
            return Ok(());
        }
        let export_to = annotations::EXPORT_TO;
        if self.index.namespaces.get(&ObjectKey::new("", owner)).is_none() {
            let message = format!(
                "Namespace {owner} does not exist: create it with the annotation {export_to}={consumer}, or \
                 correct its name in the policy"
            );
            return Err(ResolveError::new("NamespaceNotFound", format!("Service {key}"), message));
        }
        let message = format!(
            "Namespace {owner} does not export its Services to namespace {consumer}: its owner must add \
             {consumer} to the annotation {export_to} of Namespace {owner} (a comma-separated list, or *)"
        );
        Err(ResolveError::new("RefNotPermitted", format!("Service {key}"), message))
    }

    /// Returns a backend that uses DNS to discover the pods behind one port of a headless Service.
    fn headless_service_dns_backend(
        &self,
        key: &ObjectKey,
        service: &ServiceInfo,
        port: &ServicePortInfo,
    ) -> Option<DnsBackend> {
        if !service.headless {
            return None;
        }
        let host = format!("{}.", service_fqdn(&key.name, &key.namespace, self.domain));
        if port.target_port.is_none() && !port.name.is_empty() {
            let protocol = port.transport?.name().to_ascii_lowercase();
            let host = format!("_{}._{protocol}.{host}", port.name).parse().ok()?;
            return Some(DnsBackend { record: DnsRecordType::Srv, ..DnsBackend::new(host, 0) });
        }
        match TargetPorts::new(self.index, &key.namespace, &key.name, service).target_ports_for(port)[..] {
            [target] => Some(DnsBackend::new(host.parse().ok()?, target)),
            _ => None,
        }
    }

    /// Enables HTTP/2 for a site that sets no protocol, if all of its backends declare HTTP/2 in
    /// `appProtocol`.
    fn apply_app_protocol(&mut self, listener: &str, site: &mut Site, backends: &[BackendReference]) {
        if site.settings.protocol.is_some() {
            return;
        }
        let declared: Vec<bool> =
            backends.iter().filter_map(|backend| self.declares_http2(backend)).collect();
        if !declared.contains(&true) {
            return;
        }
        if declared.contains(&false) {
            self.warnings.push(format!(
                "site {} of listener {listener} ignores appProtocol, because only some of its backends declare HTTP/2: \
                 set protocol, or split the site",
                site.name
            ));
            return;
        }
        // With TLS, use `Auto` so that a backend that does not negotiate h2 can fall back to HTTP/1.1.
        site.settings.protocol =
            Some(if site.tls.is_some() { BackendProtocol::Auto } else { BackendProtocol::Http2 });
    }

    /// Returns whether the backend's Service port declares HTTP/2 in `appProtocol`. Returns `None` if the
    /// port does not resolve, so that callers can ignore this backend.
    fn declares_http2(&self, backend: &BackendReference) -> Option<bool> {
        let Some(reference) = &backend.service else { return Some(false) };
        let key = ObjectKey::new(reference.namespace.as_deref().unwrap_or(self.namespace), &reference.name);
        let service = self.index.find(self.namespace, &key.namespace, &key.name)?;
        match find_service_port(&key, &service, &reference.port, Transport::Tcp) {
            Ok(port) => Some(port.declares_http2),
            // An ExternalName Service need not list its ports, so an unlisted port is valid but does not
            // declare HTTP/2.
            Err(_) => service.external_name.is_some().then_some(false),
        }
    }

    fn apply_service_settings_to_tcp(&mut self, spec: &TcpListenerSpec, listener: &mut TcpListener) {
        let sets_balance = overrides_session_affinity(listener.settings.balance);
        let health = &listener.health;
        let checks_role = health.enabled
            && (health.postgres.as_ref().is_some_and(|check| check.role.is_some())
                || health.redis.as_ref().is_some_and(|check| check.role.is_some())
                // Assume that an HTTP check on a separate port also tests for a database role. For example,
                // Patroni's status endpoint distinguishes the primary from replicas.
                || health.http.is_some() && health.schedule.port.is_some());
        for backends in listener.backend_sets_mut() {
            self.apply_service_settings(&spec.name, &spec.names, sets_balance, backends);
            if checks_role {
                // The health check tests for a database role, so do not fall back to the cluster IP. Through
                // that IP, the check could reach the primary while the next connection reaches a replica.
                let services = backends.iter_mut().filter_map(WeightedSource::service_mut);
                services.for_each(|service| service.cluster_address = None);
            }
        }
    }

    /// Applies the backend Services' session affinity and traffic policy, so that a Service routed through
    /// the sidecar behaves as it does for direct connections.
    fn apply_service_settings(
        &mut self,
        listener: &str,
        names: &CapturedNames,
        sets_balance: bool,
        backends: &mut [WeightedSource],
    ) {
        let is_captured = names.service.is_some();
        let ignore_reason = if !is_captured {
            Some("it does not capture a Service")
        } else if sets_balance {
            Some("it sets balance")
        } else {
            (backends.len() > 1).then_some("it balances over additional backends")
        };
        for backend in backends.iter_mut().filter_map(WeightedSource::service_mut) {
            let key = ObjectKey::new(&backend.namespace, &backend.name);
            let Some(service) = self.index.services.get(&key) else { continue };
            if is_captured && service.headless {
                // Ignore `internalTrafficPolicy`, because DNS returns all pods of a headless Service
                // regardless of it.
                backend.node_local = false;
            }
            match (service.affinity_timeout, ignore_reason) {
                (Some(_), Some(reason)) => {
                    let note = format!(
                        "listener {listener} ignores sessionAffinity of Service {key}, because {reason}"
                    );
                    if !self.warnings.contains(&note) {
                        self.warnings.push(note);
                    }
                }
                (timeout, _) => backend.session_affinity_timeout = timeout,
            }
        }
    }

    fn record_problem_and_make_placeholder(&mut self, problem: ResolveError) -> BackendSource {
        let what = problem.unresolved_object.clone();
        let message = problem.message.clone();
        self.record_problem(problem);
        BackendSource::Unresolved(UnresolvedBackend { what, message, invalid: false })
    }

    fn record_problem(&mut self, problem: ResolveError) {
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}

/// Returns `true` if the `balance` algorithm takes precedence over the Service's session affinity.
///
/// `SourceHash` does not. It also asks for affinity, but cannot provide it because all clients share one
/// loopback address.
fn overrides_session_affinity(balance: L4BalanceAlgorithm) -> bool {
    ![L4BalanceAlgorithm::default(), L4BalanceAlgorithm::SourceHash].contains(&balance)
}

fn service_not_found(key: &ObjectKey) -> ResolveError {
    let message = format!("Service {key} does not exist: create it, or correct its name in the policy");
    ResolveError::new("ServiceNotFound", format!("Service {key}"), message)
}

fn find_service_port<'a>(
    key: &ObjectKey,
    service: &'a ServiceInfo,
    requested: &ServicePort,
    transport: Transport,
) -> Result<&'a ServicePortInfo, ResolveError> {
    let ports = || service.ports.iter().filter(|port| port.transport == Some(transport));
    let is_omitted = *requested == ServicePort::Omitted;
    let is_requested = |port: &&ServicePortInfo| {
        requested.matches(port.number, &port.name) && (!is_omitted || ports().count() == 1)
    };
    // Clients of a headless Service connect to its target port.
    let is_target = |port: &&ServicePortInfo| {
        service.headless && port.target_port.is_some() && port.target_port == requested.number()
    };
    ports().find(is_requested).or_else(|| ports().find(is_target)).ok_or_else(|| {
        let ports: Vec<String> = ports().map(describe_port).collect();
        let existing = if ports.is_empty() { "none".to_owned() } else { ports.join(", ") };
        let transport = transport.name();
        let message = match is_omitted {
            true => format!(
                "Service {key} does not have exactly one {transport} port; it has {existing}: set port in the policy"
            ),
            false => format!(
                "Service {key} has no {transport} port {requested}; it has {existing}: correct the port in the policy or in the Service"
            ),
        };
        ResolveError { reason: "PortNotFound", unresolved_object: format!("Service {key} port {requested}"), message }
    })
}

fn describe_port(port: &ServicePortInfo) -> String {
    if port.name.is_empty() { port.number.to_string() } else { format!("{} ({})", port.number, port.name) }
}

/// Resolves an ExternalName Service to a DNS backend. A numeric port is used as is, since such a Service need
/// not list its ports. The name is always absolute, so search domains do not apply.
fn resolve_external_name(
    key: &ObjectKey,
    host: &str,
    service: &ServiceInfo,
    requested: &ServicePort,
    transport: Transport,
) -> Result<BackendSource, ResolveError> {
    let port = match requested.number() {
        Some(number) => number,
        None => find_service_port(key, service, requested, transport)?.number,
    };
    let host = format!("{}.", host.trim_end_matches('.')).parse().map_err(|error| {
        let message = format!("externalName of Service {key}: {error}");
        ResolveError::new("ExternalNameInvalid", format!("Service {key}"), message)
    })?;
    Ok(BackendSource::Dns(DnsBackend::new(host, port)))
}

#[cfg(test)]
mod tests;
