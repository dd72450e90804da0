//! A policy -> its SidecarConfig, as far as it resolves in the cluster. Pure; no client required.
//!
//! What cannot be resolved becomes a backend that says why, so that the sidecar starts all the same and responds with 503 and
//! the reason, and a problem for the condition ResolvedRefs.

mod captured;
mod files;
pub(crate) mod former;
pub(crate) mod gone;
mod kv;
mod protocol;
pub(crate) mod routes;
pub(crate) mod service;
pub(crate) mod validate;

use std::collections::BTreeSet;

use crds::{
    config::{
        AddressFamily, Authentication, BackendSource, DnsBackend, HttpListener, PolicyReference, Protocol,
        RateLimitScope, ServiceBackend, SidecarConfig, TcpListener, Transport, UdpListener,
        UnresolvedBackend, WeightedSource,
    },
    listener::Listener,
    names::{self, annotations},
    policy::{
        BackendReference, HttpListenerSpec, ServicePort, ServiceReference, SidecarPolicy, SidecarPolicySpec,
        TcpListenerSpec, UdpListenerSpec,
    },
    settings::Names,
    units::{AddressPattern, UnitError},
};

use crate::{
    index::{Index, Key, ParentRef, PortFact, ServiceFact},
    listeners::Converter,
};
use routes::{LARGEST_ROUTES, RouteReport};

/// What a policy comes to in this cluster.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Resolution {
    pub config: SidecarConfig,
    /// Each once, in the order in which the policy names them.
    pub problems: Vec<Problem>,
    /// What its writer may not have meant, and works all the same.
    pub notes: Vec<String>,
    /// Namespaces whose EndpointSlices the policy's pods must read.
    pub slices_of: BTreeSet<String>,
    /// What there is to say about the routes of captured Services, by the parent that each is for.
    pub routes: Vec<(ParentRef, RouteReport)>,
}

/// A reference that does not resolve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// Reason of the condition.
    pub reason: &'static str,
    /// What is missing, as in `Service storage/minio`.
    pub what: String,
    /// Why, and what to do about it.
    pub message: String,
}

/// Resolves every listener of `policy`.
/// `domain` is that of the cluster.
pub(crate) fn resolve(key: &Key, policy: &SidecarPolicy, index: &Index, domain: &str) -> Resolution {
    let spec = policy.spec.with_backends();
    let mut resolver = Resolver {
        converter: Converter::new(&key.namespace, &key.name),
        spec: &policy.spec,
        namespace: &key.namespace,
        index,
        domain,
        taken: Vec::new(),
        problems: Vec::new(),
        notes: Vec::new(),
        slices_of: BTreeSet::new(),
        routes: Vec::new(),
        room_for_routes: LARGEST_ROUTES,
    };
    let http = spec.http.iter().filter_map(|listener| resolver.http(listener)).collect();
    let tcp = spec.tcp.iter().filter_map(|listener| resolver.tcp(listener)).collect();
    let udp = spec.udp.iter().filter_map(|listener| resolver.udp(listener)).collect();
    let uid = policy.metadata.uid.as_deref();
    // All pods of a policy are one group, whatever others add to some of them.
    let main = Key::new(&key.namespace, names::main_policy(&key.name));
    let kv = policy.spec.kv.as_ref().map(|store| resolver.kv(&main, uid, store));
    let credentials = policy.spec.aws_credentials.as_ref();
    let aws_credentials = credentials.map(|spec| resolver.converter.aws_credentials(spec));
    let config = SidecarConfig {
        policy: Some(PolicyReference {
            namespace: key.namespace.clone(),
            name: main.name,
            generation: policy.metadata.generation.unwrap_or_default(),
        }),
        drain_timeout: policy.spec.injection.drain_timeout,
        identity: None,
        http,
        tcp,
        udp,
        kv,
        files: policy.spec.files.as_ref().map(files::files),
        aws_credentials,
    };
    let Resolver { problems, notes, slices_of, routes, .. } = resolver;
    Resolution { config, problems, notes, slices_of, routes }
}

pub(super) struct Resolver<'a> {
    converter: Converter<'a>,
    spec: &'a SidecarPolicySpec,
    /// Of the policy.
    pub(crate) namespace: &'a str,
    pub(crate) index: &'a Index,
    /// Of the cluster.
    domain: &'a str,
    /// Names that a listener captures already.
    taken: Vec<captured::Taken>,
    problems: Vec<Problem>,
    notes: Vec<String>,
    pub(crate) slices_of: BTreeSet<String>,
    routes: Vec<(ParentRef, RouteReport)>,
    /// Bytes that routes may still take.
    room_for_routes: usize,
}

impl<'a> Resolver<'a> {
    /// None for a listener whose name cannot be captured.
    fn http(&mut self, spec: &'a HttpListenerSpec) -> Option<HttpListener> {
        let mut listener = self.converter.http(spec);
        if spec.names.are_any() {
            let port = spec.port.unwrap_or_default();
            let (names, port) = self.captured(&spec.name, &spec.names, port, Transport::Tcp)?;
            (listener.names, listener.port) = (names, Some(port));
        }
        let own = spec.at(0);
        for (site, site_spec) in listener.sites.iter_mut().zip(&spec.sites) {
            site.backends = self.backends(&site_spec.backends, &own);
            self.apply_app_protocol(&spec.name, site, &site_spec.backends);
        }
        self.add_routes(spec, &mut listener);
        for site in &mut listener.sites {
            // Sidecars treat Http1 like an unset protocol, so the configuration omits it.
            site.settings.protocol.take_if(|protocol| *protocol == Protocol::Http1);
        }
        self.leave_out_limits_of_users(&mut listener);
        self.apply_services_to_http(spec, &mut listener);
        Some(listener)
    }

    /// Where no client has a name, a limit of each user's requests lets all of them through. Listeners get such limits from the defaults of
    /// the cluster, and may have had them before API servers refused them.
    fn leave_out_limits_of_users(&mut self, listener: &mut HttpListener) {
        if listener.authentication.as_ref().is_some_and(Authentication::names_clients) {
            return;
        }
        let (notes, name) = (&mut self.notes, &listener.name);
        listener.settings.rate_limits.retain(|limit| {
            let is_of_users = limit.scope == RateLimitScope::User;
            if is_of_users {
                notes.push(format!(
                    "listener {name} does without the rate limit {}, since it knows no users: add authentication that names them",
                    limit.name
                ));
            }
            !is_of_users
        });
    }

    fn tcp(&mut self, spec: &'a TcpListenerSpec) -> Option<TcpListener> {
        let mut listener = self.converter.tcp(spec);
        if spec.names.are_any() {
            let port = spec.port.unwrap_or_default();
            let (names, port) = self.captured(&spec.name, &spec.names, port, Transport::Tcp)?;
            (listener.names, listener.port) = (names, Some(port));
            self.refuse_routes(&spec.names);
        }
        let own = spec.at(0);
        for (route, spec) in listener.routes.iter_mut().zip(&spec.routes) {
            route.backends = self.backends(&spec.backends, &own);
        }
        listener.backends = self.backends(&spec.backends, &own);
        self.apply_services_to_tcp(spec, &mut listener);
        Some(listener)
    }

    fn udp(&mut self, spec: &'a UdpListenerSpec) -> Option<UdpListener> {
        let mut listener = self.converter.udp(spec);
        if spec.names.are_any() {
            (listener.names, listener.port) =
                self.captured(&spec.name, &spec.names, spec.port, Transport::Udp)?;
            self.refuse_routes(&spec.names);
        }
        listener.backends = self.backends(&spec.backends, &spec.at(0));
        self.apply_services_to_udp(spec, &mut listener);
        Some(listener)
    }

    /// Of a listener of the policy.
    fn backends(
        &mut self,
        references: &[BackendReference],
        listener: &Listener<'_, BackendReference>,
    ) -> Vec<WeightedSource> {
        let sources = |reference: &BackendReference| {
            let weighted = |source| WeightedSource { source, weight: reference.weight };
            self.sources(reference, listener).into_iter().map(weighted).collect::<Vec<_>>()
        };
        references.iter().flat_map(sources).collect()
    }

    /// The schema lets through exactly one of the fields, so that there is never none.
    fn sources(
        &mut self,
        backend: &BackendReference,
        listener: &Listener<'_, BackendReference>,
    ) -> Vec<BackendSource> {
        let transport = if listener.is_udp() { Transport::Udp } else { Transport::Tcp };
        match (&backend.service, &backend.addresses) {
            (Some(service), _) => vec![self.service(service, transport)],
            (None, Some(addresses)) => self.addresses(addresses, listener),
            (None, None) => backend.dns.clone().map(BackendSource::Dns).into_iter().collect(),
        }
    }

    /// Those that the listener can send something to, and each of the others as one that does not resolve.
    fn addresses(
        &mut self,
        patterns: &[AddressPattern],
        listener: &Listener<'_, BackendReference>,
    ) -> Vec<BackendSource> {
        let (mut usable, mut sources) = (Vec::new(), Vec::new());
        for pattern in patterns {
            match listener.unusable(pattern) {
                None => usable.push(pattern.clone()),
                Some(UnitError { message, remedy }) => sources.push(self.unresolved(Problem {
                    reason: "AddressUnusable",
                    what: format!("address {pattern}"),
                    message: format!("listener {}: {message}: {remedy}", listener.name),
                })),
            }
        }
        if !usable.is_empty() {
            sources.push(BackendSource::Addresses(usable));
        }
        sources
    }

    fn service(&mut self, reference: &ServiceReference, transport: Transport) -> BackendSource {
        let namespace = reference.namespace.as_deref().unwrap_or(self.namespace);
        let found = self.find(reference, &Key::new(namespace, &reference.name), transport);
        found.unwrap_or_else(|problem| self.unresolved(problem))
    }

    fn unresolved(&mut self, problem: Problem) -> BackendSource {
        let (what, message) = (problem.what.clone(), problem.message.clone());
        self.report(problem);
        BackendSource::Unresolved(UnresolvedBackend { what, message, invalid: false })
    }

    fn report(&mut self, problem: Problem) {
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    fn find(
        &mut self,
        reference: &ServiceReference,
        key: &Key,
        transport: Transport,
    ) -> Result<BackendSource, Problem> {
        self.check_consent(key)?;
        let Some(service) = self.index.services.get(key) else {
            // The right is granted all the same: it hangs on consent, and a Service that is replaced is gone for a moment.
            self.slices_of.insert(key.namespace.clone());
            return Err(service_not_found(key));
        };
        if let Some(host) = &service.external_name {
            return external(key, host, &service, &reference.port, transport);
        }
        self.slices_of.insert(key.namespace.clone());
        let port = port(key, &service, &reference.port, transport)?;
        Ok(BackendSource::Service(ServiceBackend {
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            port_name: port.name.clone(),
            family: if service.ipv6 { AddressFamily::IPv6 } else { AddressFamily::IPv4 },
            transport,
            node_local: service.node_local,
            session_affinity_timeout: None,
            cluster_address: service.cluster_ips.first().map(|ip| (*ip, port.number).into()),
            headless_dns: self.headless_dns(key, &service, port),
        }))
    }

    /// A Service of another namespace is used only with that namespace's consent; whether the Service exists is not
    /// revealed without it.
    fn check_consent(&self, key: &Key) -> Result<(), Problem> {
        let (owner, user) = (&key.namespace, self.namespace);
        if consents(self.index, owner, user) {
            return Ok(());
        }
        match self.index.namespaces.get(&Key::new("", owner)) {
            Some(_) => Err(Problem {
                reason: "RefNotPermitted",
                what: format!("Service {key}"),
                message: format!(
                    "Namespace {owner} does not export its Services to namespace {user}: its owner must name {user} in the \
                     annotation {} of Namespace {owner} (namespaces with commas between, or *)",
                    annotations::EXPORT_TO
                ),
            }),
            None => Err(Problem {
                reason: "NamespaceNotFound",
                what: format!("Service {key}"),
                message: format!(
                    "Namespace {owner} does not exist: create it with the annotation {}={user}, or correct its name in the policy",
                    annotations::EXPORT_TO
                ),
            }),
        }
    }
}

fn service_not_found(key: &Key) -> Problem {
    Problem {
        reason: "ServiceNotFound",
        what: format!("Service {key}"),
        message: format!("Service {key} does not exist: create it, or correct its name in the policy"),
    }
}

/// Whether policies of namespace `user` may use the Services of `owner`.
pub(crate) fn consents(index: &Index, owner: &str, user: &str) -> bool {
    index.consents(owner, user)
}

fn port<'a>(
    key: &Key,
    service: &'a ServiceFact,
    wanted: &ServicePort,
    transport: Transport,
) -> Result<&'a PortFact, Problem> {
    let is_wanted = |port: &&PortFact| {
        let has_name = matches!(wanted, ServicePort::Name(name) if *name == port.name);
        has_name || wanted.number() == Some(port.number)
    };
    let ports = || service.ports.iter().filter(|port| port.transport == Some(transport));
    // Clients of a headless Service know it by its target port.
    let is_target =
        |port: &&PortFact| service.headless && port.target.is_some() && port.target == wanted.number();
    ports().find(is_wanted).or_else(|| ports().find(is_target)).ok_or_else(|| {
        let ports: Vec<String> = ports().map(describe).collect();
        let existing = if ports.is_empty() { "none".to_owned() } else { ports.join(", ") };
        Problem {
            reason: "PortNotFound",
            what: format!("Service {key} port {wanted}"),
            message: format!(
                "Service {key} has no {} port {wanted}; it has {existing}: correct the port in the policy or in the Service",
                transport.as_str(),
            ),
        }
    })
}

fn describe(port: &PortFact) -> String {
    if port.name.is_empty() { port.number.to_string() } else { format!("{} ({})", port.number, port.name) }
}

/// A Service of type ExternalName has no endpoints: its name is asked of DNS. Its ports may be left out, and then a
/// number stands for itself. The name is absolute, whatever it looks like: no search domain completes it.
fn external(
    key: &Key,
    host: &str,
    service: &ServiceFact,
    wanted: &ServicePort,
    transport: Transport,
) -> Result<BackendSource, Problem> {
    let port = match wanted.number() {
        Some(number) => number,
        None => port(key, service, wanted, transport)?.number,
    };
    let host = format!("{}.", host.trim_end_matches('.')).parse().map_err(|error| Problem {
        reason: "ExternalNameInvalid",
        what: format!("Service {key}"),
        message: format!("externalName of Service {key}: {error}"),
    })?;
    Ok(BackendSource::Dns(DnsBackend::new(host, port)))
}

#[cfg(test)]
mod tests;
