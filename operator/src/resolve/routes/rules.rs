//! The rules of a route -> those of a listener, and the sites that they lead to. Pure; no client required.

use crds::config::{self, HttpRoute, MirrorRef, RouteTimeouts};
use serde::Serialize;

use super::{Refusal, Resolver, RouteReport, target::Target};
use crate::{
    index::{BackendRef, RouteFact, Rule},
    resolve::Problem,
};

impl Resolver<'_> {
    /// The rules of one route as a listener has them.
    pub(super) fn rules(
        &mut self,
        route: &RouteFact,
        target: &mut Target<'_>,
        report: &mut RouteReport,
    ) -> Vec<HttpRoute> {
        let mut rules: Vec<HttpRoute> = Vec::new();
        for (number, rule) in (1..).zip(&route.rules) {
            let rule = match rule {
                Ok(rule) => rule,
                Err(error) => {
                    report.dropped.push(format!("rule {number} is for no request, since {error}"));
                    continue;
                }
            };
            let mut name = match rule.route.name.as_str() {
                "" => format!("{}#{number}", route.id.key.name),
                name => format!("{}/{name}", route.id.key.name),
            };
            // Gateway API allows it, and sidecars refuse a listener with two rules of one name.
            if rules.iter().any(|other| other.name == name) {
                name = format!("{name}#{number}");
                report.notes.push(format!("rule {number} has the name of another one, and is called {name}"));
            }
            report
                .notes
                .extend(rule.ignored.iter().map(|field| format!("{field} of rule {number} has no effect")));
            report.notes.extend(rule.warnings.iter().map(|warning| format!("in rule {number}, {warning}")));
            let no_site = format!("({name})");
            let backend_refs = match &rule.unsupported {
                Some(reason) => {
                    report.dropped.push(format!("requests of rule {number} get 500, since {reason}"));
                    vec![share(target.invalid(&no_site, &name, reason.clone()), 1)]
                }
                None if rule.backends.is_empty() && !rule.redirects() => {
                    report.serves = true;
                    report
                        .notes
                        .push(format!("rule {number} has no backendRefs, so that its requests get 500"));
                    vec![share(target.invalid(&no_site, &name, "it has no backendRefs".to_owned()), 1)]
                }
                None => {
                    report.serves = true;
                    match &rule.backends[..] {
                        // As without routes, from one site to the next.
                        [only] if target.is_captured(route, only) => {
                            target.fails_over = true;
                            Vec::new()
                        }
                        _ => self.shares(route, rule, target, report),
                    }
                }
            };
            let mut filters =
                if rule.unsupported.is_some() { Vec::new() } else { rule.route.filters.clone() };
            let mirrors = filters.iter_mut().filter_map(|filter| filter.request_mirror.as_mut());
            for (mirror, backend) in mirrors.zip(&rule.mirrors) {
                let name = self.named_site(route, backend, target, report);
                mirror.backend_ref = MirrorRef { name, port: None, namespace: None };
            }
            rules.push(HttpRoute { name, backend_refs, filters, ..rule.route.clone() });
        }
        rules
    }

    fn shares(
        &mut self,
        route: &RouteFact,
        rule: &Rule,
        target: &mut Target<'_>,
        report: &mut RouteReport,
    ) -> Vec<config::BackendRef> {
        let mut shares: Vec<config::BackendRef> = Vec::new();
        for backend in &rule.backends {
            let site = self.named_site(route, backend, target, report);
            add(&mut shares, share(site, backend.weight));
        }
        shares
    }

    /// The name of the site that a backend is, also where it leads nowhere: then the report says why.
    fn named_site(
        &mut self,
        route: &RouteFact,
        backend: &BackendRef,
        target: &mut Target<'_>,
        report: &mut RouteReport,
    ) -> String {
        self.site(route, backend, target).unwrap_or_else(|invalid| {
            let Invalid { site, refusal } = *invalid;
            let site = target.invalid(&site, &backend.name, refusal.message.clone());
            if !report.problems.contains(&refusal) {
                report.problems.push(refusal);
            }
            site
        })
    }

    /// The name of the site that a backend is.
    fn site(
        &mut self,
        route: &RouteFact,
        backend: &BackendRef,
        target: &mut Target<'_>,
    ) -> Result<String, Box<Invalid>> {
        let invalid = |reason, site: String, message: String| {
            Err(Box::new(Invalid { site, refusal: Refusal::new(reason, message) }))
        };
        let Some(service) = backend.service(&route.id.key.namespace) else {
            let BackendRef { group, kind, name, .. } = backend;
            let message = format!("{kind} {name} of group {group:?} is no Service");
            return invalid("InvalidKind", format!("{kind}:{name}"), message);
        };
        let Some(port) = backend.port else {
            let message = format!("a reference to Service {service} has no port");
            return invalid("BackendNotFound", format!("{service}:"), message);
        };
        if !backend.filters.is_empty() {
            let message = format!(
                "filters within one of several references are not supported: write a rule for only Service {service}"
            );
            return invalid("UnsupportedValue", format!("({service}:{port})"), message);
        }
        self.service_site(&service, port, route.id.kind, target).or_else(|(site, problem)| {
            let Problem { reason, message, .. } = problem;
            invalid(if reason == "RefNotPermitted" { reason } else { "BackendNotFound" }, site, message)
        })
    }
}

/// A reference that leads nowhere, and what its site is called.
struct Invalid {
    site: String,
    refusal: Refusal,
}

/// Adds a share; a site may be named only once.
pub(super) fn add(shares: &mut Vec<config::BackendRef>, new: config::BackendRef) {
    match shares.iter_mut().find(|share| share.name == new.name) {
        Some(share) => share.weight = share.weight.saturating_add(new.weight),
        None => shares.push(new),
    }
}

/// For every request.
pub(super) fn rule(name: String, backend_refs: Vec<config::BackendRef>) -> HttpRoute {
    HttpRoute {
        name,
        matches: Vec::new(),
        filters: Vec::new(),
        backend_refs,
        on_site_down: None,
        split_by: None,
        timeouts: RouteTimeouts::default(),
        retry: None,
    }
}

pub(super) fn share(name: String, weight: u32) -> config::BackendRef {
    config::BackendRef { name, port: None, namespace: None, weight, canary: false }
}

/// Of what a configuration has, about.
pub(super) fn size(parts: &[impl Serialize]) -> usize {
    parts.iter().filter_map(|part| serde_json::to_vec(part).ok()).map(|text| text.len()).sum()
}
