//! Translates Gateway API routes into listener rules and per-route status, for Services whose traffic is
//! routed through the sidecar. Performs no I/O.
//!
//! Routes in the client's namespace (consumer routes) override those in the Service's namespace (producer
//! routes). A rule that cannot be served as written returns 500, so the Service never receives requests that
//! a route diverts from it.

mod attached;
mod rules;
mod sites;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc};

use crds::{
    config::{self, HttpListener, HttpRoute, MirrorRef, ShadowedMatchDetector, Site, Transport},
    policy::{
        BackendReference, CapturedNames, HttpListenerSpec, ServicePort, ServiceReference, SiteSpec,
        routed_service, service_for_mirror_ref,
    },
};

use self::{
    attached::{AttachedRoute, CapturedServicePort},
    rules::{json_size, merge_backend_ref},
    sites::SiteSetBuilder,
};
use super::{PolicyResolver, ResolveError};
use crate::index::{BackendRef, ObjectKey, ParentRef, RouteId, RouteInfo, RouteKind, RouteRule};

const MAX_RULES_PER_LISTENER: usize = 256;

/// Size limit for all routes of one policy, measured as JSON. Kubernetes accepts single routes that are
/// larger than this.
const MAX_ROUTES_BYTES: usize = 256 * 1024;

/// Reason for rejecting a route whose port or protocol does not match a listener. Another listener may still
/// accept it.
pub const NO_MATCHING_PARENT: &str = "NoMatchingParent";

/// The status of a route as seen by one listener.
#[derive(Debug, Clone, PartialEq, derive_ctor::ctor)]
pub struct RouteReport {
    pub route: RouteId,
    pub accepted: Result<(), RouteError>,
    /// Backend references that do not resolve.
    #[ctor(default)]
    pub unresolved_refs: Vec<RouteError>,
    /// One message per unusable rule, with the cause and the effect on its requests.
    #[ctor(default)]
    pub dropped_rules: Vec<String>,
    /// Whether at least one rule is usable.
    #[ctor(default)]
    pub has_usable_rule: bool,
    /// Additional warnings about the route.
    #[ctor(default)]
    pub warnings: Vec<String>,
}

/// A Gateway API condition reason and message for a rejected route or reference.
#[derive(Debug, Clone, PartialEq, Eq, derive_ctor::ctor)]
pub struct RouteError {
    pub reason: &'static str,
    #[ctor(into)]
    pub message: String,
}

impl RouteReport {
    fn rejected(route: &RouteInfo, error: RouteError) -> Self {
        Self::new(route.id.clone(), Err(error))
    }
}

/// The route state that all listeners of a policy share.
#[derive(educe::Educe)]
#[educe(Default)]
pub(super) struct RouteResolutionState {
    pub(super) reports: Vec<(ParentRef, RouteReport)>,
    /// How many bytes of the [`MAX_ROUTES_BYTES`] budget are left for further routes.
    #[educe(Default = MAX_ROUTES_BYTES)]
    remaining_route_budget_bytes: usize,
    /// The routes of each namespace that was searched, by Service. A mesh looks up every Service.
    routes_by_namespace: HashMap<String, HashMap<ObjectKey, Vec<Arc<RouteInfo>>>>,
}

/// The parts of an HTTP listener or a mesh port that attached routes change.
pub(super) struct RouteTarget<'t> {
    pub(super) name: &'t str,
    /// The site whose settings are inherited by the sites that routes add.
    pub(super) first_site: Option<&'t SiteSpec>,
    pub(super) has_inline_routes: bool,
    pub(super) sites: &'t mut Vec<Site>,
    pub(super) routes: &'t mut Vec<HttpRoute>,
}

/// Resolves the routes of one listener. It uses the policy's [`PolicyResolver`] for the Services that they
/// name.
#[derive(derive_ctor::ctor)]
pub(super) struct RouteResolver<'r, 'a> {
    resolver: &'r mut PolicyResolver<'a>,
    state: &'r mut RouteResolutionState,
}

impl<'r, 'a> RouteResolver<'r, 'a> {
    /// Adds routing to a listener. If the policy defines routes inline, adds the sites (groups of backends)
    /// that they reference. Otherwise, adds the rules of the Gateway API routes attached to the listener's
    /// Service.
    pub(super) fn add_routes(&mut self, spec: &HttpListenerSpec, listener: &mut HttpListener) {
        let captured = spec.names.service.as_ref().map(|service| {
            let namespace = service.namespace.as_deref().unwrap_or(self.resolver.namespace);
            (ObjectKey::new(namespace, &service.name), listener.port.unwrap_or_default())
        });
        let mut target = RouteTarget {
            name: &spec.name,
            first_site: spec.sites.first(),
            has_inline_routes: !spec.routes.is_empty(),
            sites: &mut listener.sites,
            routes: &mut listener.routes,
        };
        if let Some((service, port)) = &captured
            && self.add_attached_routes(service, *port, &mut target)
        {
            return;
        }
        let mut first_matches = ShadowedMatchDetector::default();
        for route in &listener.routes {
            let shadowed = shadowed_match_warnings(route, &mut first_matches).into_iter();
            self.resolver.warnings.extend(shadowed.map(|note| format!("in listener {}, {note}", spec.name)));
        }
        self.add_service_sites(spec, captured, listener);
    }

    /// Adds the rules of the Gateway API routes attached to a Service port. Returns `false` if there are none.
    pub(super) fn add_attached_routes(
        &mut self,
        service: &ObjectKey,
        port: u16,
        target: &mut RouteTarget<'_>,
    ) -> bool {
        let captured = CapturedServicePort { service, port, info: self.resolver.index.services.get(service) };
        let mut has_routes = false;
        for namespace in self.route_namespaces(service) {
            let routes = self.eligible_routes(&namespace, &captured, target.has_inline_routes);
            has_routes |= !routes.is_empty();
            if self.add_rules(routes, &captured, target) {
                break;
            }
        }
        if has_routes && target.routes.is_empty() {
            add_catch_all_500_rule(service, target);
        }
        has_routes
    }

    /// Rejects the Gateway API routes attached to a mesh port whose `appProtocol` is not HTTP.
    pub(super) fn reject_opaque_port_routes(&mut self, service: &ObjectKey, port: u16) {
        let captured = CapturedServicePort { service, port, info: self.resolver.index.services.get(service) };
        for namespace in self.route_namespaces(service) {
            let routes = self.attached_routes(&namespace, &captured);
            let message = format!("the appProtocol of port {port} of Service {service} is not HTTP");
            self.reject_routes(routes, &RouteError::new(NO_MATCHING_PARENT, message));
        }
    }

    /// Returns the routes in `namespace` that name `service` as a parent.
    fn routes_for_service(&mut self, namespace: &str, service: &ObjectKey) -> Vec<Arc<RouteInfo>> {
        let index = self.resolver.index;
        let entry = self.state.routes_by_namespace.entry(namespace.to_owned());
        entry.or_insert_with(|| index.routes_by_service(namespace)).get(service).cloned().unwrap_or_default()
    }

    /// Rejects the Gateway API routes attached to a Service that is served by a TCP or UDP listener, since
    /// routes require an HTTP listener.
    pub(super) fn reject_non_http_routes(&mut self, names: &CapturedNames) {
        let Some(service) = &names.service else { return };
        let service =
            ObjectKey::new(service.namespace.as_deref().unwrap_or(self.resolver.namespace), &service.name);
        for namespace in self.route_namespaces(&service) {
            for route in self.routes_for_service(&namespace, &service) {
                let parents = route
                    .parents
                    .iter()
                    .filter(|parent| parent.service_key(&namespace).as_ref() == Some(&service));
                let message = format!("no HTTP listener of a policy captures Service {service}");
                let report = RouteReport::rejected(&route, RouteError::new(NO_MATCHING_PARENT, message));
                self.report_route(report, parents.cloned().collect());
            }
        }
    }

    /// Returns the namespaces whose routes apply to this policy's pods, in order of precedence.
    fn route_namespaces(&self, service: &ObjectKey) -> Vec<String> {
        let mut namespaces = vec![self.resolver.namespace.to_owned(), service.namespace.clone()];
        namespaces.dedup();
        namespaces
    }

    /// Returns the eligible routes in a namespace for this port, in order of precedence.
    fn eligible_routes(
        &mut self,
        namespace: &str,
        captured: &CapturedServicePort<'_>,
        has_inline_routes: bool,
    ) -> Vec<AttachedRoute> {
        let mut routes = self.attached_routes(namespace, captured);
        if has_inline_routes {
            let message =
                format!("a listener for Service {} defines its own routes in its policy", captured.service);
            self.reject_routes(routes, &RouteError::new("NotAllowedByListeners", message));
            return Vec::new();
        }
        let is_grpc = |attached: &AttachedRoute| attached.route.id.kind == RouteKind::Grpc;
        if routes.iter().any(is_grpc) {
            let (grpc, http) = routes.into_iter().partition(is_grpc);
            let port = captured.port;
            let service = captured.service;
            let message = format!("port {port} of Service {service} has a GRPCRoute, which takes precedence");
            self.reject_routes(http, &RouteError::new("Conflicted", message));
            routes = grpc;
        }
        routes.sort_by(|AttachedRoute { route: a, .. }, AttachedRoute { route: b, .. }| {
            (a.created_at, &a.id.key).cmp(&(b.created_at, &b.id.key))
        });
        routes
    }

    /// Returns the routes in a namespace that attach to this port, unordered.
    fn attached_routes(&mut self, namespace: &str, captured: &CapturedServicePort<'_>) -> Vec<AttachedRoute> {
        let mut routes = Vec::new();
        for route in self.routes_for_service(namespace, captured.service) {
            let mut parents = Vec::new();
            for parent in &route.parents {
                if parent.service_key(namespace).as_ref() != Some(captured.service) {
                    continue;
                }
                match captured.check_parent(parent) {
                    Ok(()) => parents.push(parent.clone()),
                    Err(error) => {
                        self.report_route(RouteReport::rejected(&route, error), vec![parent.clone()]);
                    }
                }
            }
            if !parents.is_empty() {
                routes.push(AttachedRoute { route, parents });
            }
        }
        routes
    }

    /// Adds the rules of `routes` to the listener. Returns `false` if no route was accepted, in which case
    /// the caller tries the routes of the next namespace.
    fn add_rules(
        &mut self,
        routes: Vec<AttachedRoute>,
        CapturedServicePort { service, port, .. }: &CapturedServicePort<'_>,
        listener: &mut RouteTarget<'_>,
    ) -> bool {
        let captured = Some(((*service).clone(), *port));
        let mut sites =
            SiteSetBuilder::new(listener.name, listener.first_site, captured, std::mem::take(listener.sites));
        let mut first_matches = ShadowedMatchDetector::default();
        let mut any_accepted = false;
        for AttachedRoute { route, parents } in routes {
            let mut report = RouteReport::new(route.id.clone(), Ok(()));
            let site_count = sites.routed_sites.len();
            let rules = self.convert_rules(&route, &mut sites, &mut report);
            let size = json_size(&rules) + json_size(&sites.routed_sites[site_count..]);
            if listener.routes.len() + rules.len() > MAX_RULES_PER_LISTENER
                || size > self.state.remaining_route_budget_bytes
            {
                sites.routed_sites.truncate(site_count);
                let message = format!(
                    "sidecars support at most {MAX_RULES_PER_LISTENER} rules per Service and {} KiB of \
                     routes: this route exceeds a limit, alone or together with the others",
                    MAX_ROUTES_BYTES / 1024
                );
                report = RouteReport::rejected(&route, RouteError::new("TooLarge", message));
            } else {
                any_accepted = true;
                self.state.remaining_route_budget_bytes -= size;
                report
                    .warnings
                    .extend(rules.iter().flat_map(|rule| shadowed_match_warnings(rule, &mut first_matches)));
                listener.routes.extend(rules);
            }
            self.report_route(report, parents);
        }
        *listener.sites = sites.into_sites();
        any_accepted
    }

    /// Converts the rules of a route to listener rules.
    fn convert_rules(
        &mut self,
        route: &RouteInfo,
        sites: &mut SiteSetBuilder<'_>,
        report: &mut RouteReport,
    ) -> Vec<HttpRoute> {
        let mut rules: Vec<HttpRoute> = Vec::new();
        for (number, rule) in (1..).zip(&route.rules) {
            let rule = match rule {
                Ok(rule) => rule,
                Err(error) => {
                    report.dropped_rules.push(format!("rule {number} matches no requests, because {error}"));
                    continue;
                }
            };
            let mut name = match rule.route.name.as_str() {
                "" => format!("{}#{number}", route.id.key.name),
                name => format!("{}/{name}", route.id.key.name),
            };
            // Gateway API allows duplicate rule names, but sidecars reject them.
            if rules.iter().any(|other| other.name == name) {
                name = format!("{name}#{number}");
                report.warnings.push(format!("rule {number} has a duplicate name and is renamed to {name}"));
            }
            report
                .warnings
                .extend(rule.warnings.iter().map(|warning| format!("in rule {number}, {warning}")));
            let placeholder_site = format!("({name})");
            let rule = &self.resolve_mirrors(route, rule, sites, report);
            let backend_refs = match &rule.unsupported_reason {
                Some(reason) => {
                    report
                        .dropped_rules
                        .push(format!("requests matching rule {number} get 500, because {reason}"));
                    vec![config::BackendRef::for_site(
                        sites.add_placeholder(&placeholder_site, &name, reason.clone()),
                        1,
                    )]
                }
                None if rule.backends.is_empty() && !rule.is_redirect() => {
                    report.has_usable_rule = true;
                    report
                        .warnings
                        .push(format!("rule {number} has no backendRefs, so its requests get 500"));
                    vec![config::BackendRef::for_site(
                        sites.add_placeholder(&placeholder_site, &name, "it has no backendRefs".to_owned()),
                        1,
                    )]
                }
                None => {
                    report.has_usable_rule |= rule.backends.is_empty()
                        || rule.backends.iter().any(|backend| backend.unsupported_reason.is_none());
                    match &rule.backends[..] {
                        // The rule forwards requests unchanged to the Service that the listener handles. Use
                        // the policy's backends for it, with their normal failover.
                        [only] if sites.forwards_unchanged_to_own_service(route, only) => {
                            sites.uses_policy_site_failover = true;
                            Vec::new()
                        }
                        _ => self.resolve_weighted_backend_refs(route, (number, rule), sites, report),
                    }
                }
            };
            let filters =
                if rule.unsupported_reason.is_some() { Vec::new() } else { rule.route.filters.clone() };
            rules.push(HttpRoute { name, backend_refs, filters, ..rule.route.clone() });
        }
        rules
    }

    /// Returns a copy of the rule in which each mirror names a site.
    fn resolve_mirrors(
        &mut self,
        route: &RouteInfo,
        rule: &RouteRule,
        sites: &mut SiteSetBuilder<'_>,
        report: &mut RouteReport,
    ) -> RouteRule {
        let mut resolved = rule.clone();
        if rule.unsupported_reason.is_some() {
            return resolved;
        }
        let of_backends = resolved.backends.iter_mut().flat_map(|backend| &mut backend.filters);
        let filters = resolved.route.filters.iter_mut().chain(of_backends);
        for (mirror, backend) in
            filters.filter_map(|filter| filter.request_mirror.as_mut()).zip(&rule.mirrors)
        {
            let name = self.site_or_placeholder(route, backend, sites, report);
            mirror.backend_ref = MirrorRef { name, port: None, namespace: None };
        }
        resolved
    }

    fn resolve_weighted_backend_refs(
        &mut self,
        route: &RouteInfo,
        (number, rule): (usize, &RouteRule),
        sites: &mut SiteSetBuilder<'_>,
        report: &mut RouteReport,
    ) -> Vec<config::BackendRef> {
        let mut refs: Vec<config::BackendRef> = Vec::new();
        for backend in &rule.backends {
            let name = &backend.name;
            let site = match &backend.unsupported_reason {
                None => self.site_or_placeholder(route, backend, sites, report),
                Some(reason) => {
                    report
                        .dropped_rules
                        .push(format!("requests of rule {number} for {name} get 500, because {reason}"));
                    sites.add_placeholder(
                        &format!("({}#{number}:{name})", route.id.key.name),
                        name,
                        reason.clone(),
                    )
                }
            };
            let filters = backend.filters.clone();
            merge_backend_ref(
                &mut refs,
                config::BackendRef { filters, ..config::BackendRef::for_site(site, backend.weight) },
            );
        }
        refs
    }

    /// Returns the name of the site (group of backends) for a route's backend. If the backend does not
    /// resolve, adds a placeholder site and records the problem in `report`.
    fn site_or_placeholder(
        &mut self,
        route: &RouteInfo,
        backend: &BackendRef,
        sites: &mut SiteSetBuilder<'_>,
        report: &mut RouteReport,
    ) -> String {
        self.resolve_backend_site(route, backend, sites).unwrap_or_else(|(site, error)| {
            let site = sites.add_placeholder(&site, &backend.name, error.message.clone());
            if !report.unresolved_refs.contains(&error) {
                report.unresolved_refs.push(error);
            }
            site
        })
    }

    /// Returns the site name for a backend, adding the site if necessary. An error comes with the name of
    /// the placeholder site that gets the requests instead.
    fn resolve_backend_site(
        &mut self,
        route: &RouteInfo,
        backend: &BackendRef,
        sites: &mut SiteSetBuilder<'_>,
    ) -> Result<String, (String, RouteError)> {
        let invalid = |reason, site: String, message: String| Err((site, RouteError::new(reason, message)));
        let Some(service) = backend.service_key(&route.id.key.namespace) else {
            let BackendRef { group, kind, name, .. } = backend;
            let message = format!("{kind} {name} in group {group:?} is not a Service");
            return invalid("InvalidKind", format!("{kind}:{name}"), message);
        };
        let Some(port) = backend.port else {
            let message = format!("a reference to Service {service} has no port");
            return invalid("BackendNotFound", format!("{service}:"), message);
        };
        self.resolve_service_site(&service, port, route.id.kind, sites).or_else(|(site, problem)| {
            let ResolveError { reason, message, .. } = problem;
            invalid(if reason == "RefNotPermitted" { reason } else { "BackendNotFound" }, site, message)
        })
    }

    /// Adds a site for each Service that the listener's inline routes reference.
    fn add_service_sites(
        &mut self,
        spec: &HttpListenerSpec,
        captured: Option<(ObjectKey, u16)>,
        listener: &mut HttpListener,
    ) {
        let references_service =
            |route: &HttpRoute| route.backend_refs.iter().any(|backend| backend.port.is_some());
        if !listener.routes.iter().any(|route| references_service(route) || route.mirrors().next().is_some())
        {
            return;
        }
        let mut sites = SiteSetBuilder::new(
            &spec.name,
            spec.sites.first(),
            captured,
            std::mem::take(&mut listener.sites),
        );
        sites.uses_policy_site_failover = true;
        for route in &mut listener.routes {
            let mut refs = Vec::new();
            for backend in std::mem::take(&mut route.backend_refs) {
                let name = match routed_service(spec, &backend) {
                    None => backend.name.clone(),
                    Some(service) => self.service_site_or_placeholder(service, &mut sites),
                };
                merge_backend_ref(
                    &mut refs,
                    config::BackendRef { name, port: None, namespace: None, ..backend },
                );
            }
            route.backend_refs = refs;
            for mirror in route.mirrors_mut() {
                let name = match service_for_mirror_ref(spec, &mirror.backend_ref) {
                    Some(service) => self.service_site_or_placeholder(service, &mut sites),
                    None if sites.has_policy_site(&mirror.backend_ref.name) => continue,
                    None => self.add_missing_mirror_site(&mirror.backend_ref.name, &mut sites),
                };
                mirror.backend_ref = MirrorRef { name, port: None, namespace: None };
            }
        }
        listener.sites = sites.into_sites();
    }

    /// Returns the name of the site (group of backends) for a Service. If the Service does not resolve, adds
    /// a placeholder site and records the problem for the policy's status.
    fn service_site_or_placeholder(
        &mut self,
        service: ServiceReference,
        sites: &mut SiteSetBuilder<'_>,
    ) -> String {
        let ServicePort::Number(port) = service.port else { return service.name };
        let namespace = service.namespace.as_deref().unwrap_or(self.resolver.namespace);
        let service = ObjectKey::new(namespace, service.name);
        self.resolve_service_site(&service, port, RouteKind::Http, sites).unwrap_or_else(|(site, problem)| {
            let site = sites.add_placeholder(&site, &problem.unresolved_object, problem.message.clone());
            self.resolver.record_problem(problem);
            site
        })
    }

    /// Handles a request mirror that names an unknown site (group of backends), by adding a placeholder site
    /// that drops the mirrored requests. The CRD cannot reject such names because of the CEL cost limit.
    fn add_missing_mirror_site(&mut self, name: &str, sites: &mut SiteSetBuilder<'_>) -> String {
        let message = format!(
            "a requestMirror references {name}, which is not a site of the listener: correct the name, \
             or add a port to reference a Service"
        );
        let problem = ResolveError::new("SiteNotFound", format!("site {name}"), message);
        let site = sites.add_placeholder(name, &problem.unresolved_object, problem.message.clone());
        self.resolver.record_problem(problem);
        site
    }

    /// Returns the site name for a Service port, adding the site if necessary. On failure, returns the name
    /// along with the error.
    fn resolve_service_site(
        &mut self,
        service: &ObjectKey,
        port: u16,
        kind: RouteKind,
        sites: &mut SiteSetBuilder<'_>,
    ) -> Result<String, (String, ResolveError)> {
        if let Some(primary) = sites.captured_service_site(service, port, kind) {
            return Ok(primary);
        }
        let is_same_namespace = service.namespace == self.resolver.namespace;
        let name = if is_same_namespace {
            &service.name
        } else {
            &format!("{}.{}", service.name, service.namespace)
        };
        let site = format!("{name}:{port}");
        if sites.has_site_for_routes(&site) {
            return Ok(site);
        }
        let reference = ServiceReference {
            name: service.name.clone(),
            namespace: Some(service.namespace.clone()),
            port: ServicePort::Number(port),
        };
        match self.resolver.resolve_service(&reference, Transport::Tcp) {
            Ok(source) => {
                let backend =
                    BackendReference { service: Some(reference), addresses: None, dns: None, weight: 1 };
                let mut new_site = sites.derive_site(&site, backend.clone(), source);
                self.resolver.apply_app_protocol(sites.listener, &mut new_site, &[backend]);
                sites.add(new_site, kind);
                Ok(site)
            }
            Err(problem) => Err((site, problem)),
        }
    }

    fn reject_routes(&mut self, routes: Vec<AttachedRoute>, error: &RouteError) {
        for AttachedRoute { route, parents } in routes {
            self.report_route(RouteReport::rejected(&route, error.clone()), parents);
        }
    }

    fn report_route(&mut self, report: RouteReport, parents: Vec<ParentRef>) {
        self.state.reports.extend(parents.into_iter().map(|parent| (parent, report.clone())));
    }
}

/// Adds a catch-all rule that returns 500, for a Service whose routes have no usable rule. Otherwise,
/// requests would go to the Service.
fn add_catch_all_500_rule(service: &ObjectKey, listener: &mut RouteTarget<'_>) {
    let mut sites =
        SiteSetBuilder::new(listener.name, listener.first_site, None, std::mem::take(listener.sites));
    let message = "its routes have no usable rule: see their status".to_owned();
    let site = sites.add_placeholder("(none)", &format!("Service {service}"), message);
    let backend_refs = vec![config::BackendRef::for_site(site, 1)];
    listener.routes.push(HttpRoute { name: "none".to_owned(), backend_refs, ..HttpRoute::default() });
    *listener.sites = sites.into_sites();
}

/// Returns a warning for each match of `rule` that is unreachable because an earlier rule has an identical
/// match.
fn shadowed_match_warnings(rule: &HttpRoute, first_matches: &mut ShadowedMatchDetector) -> Vec<String> {
    let shadowed = first_matches.add_route(rule).into_iter();
    let note = |(index, earlier_rule)| {
        format!(
            "match {} of {} is unreachable, because {earlier_rule} has the same match and takes precedence",
            index + 1,
            rule.name
        )
    };
    shadowed.map(note).collect()
}
