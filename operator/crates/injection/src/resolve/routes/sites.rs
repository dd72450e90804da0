//! Builds the sites (named groups of backends) for a listener that has routes. These are the sites in the
//! policy, plus one site for each Service that a route references.

use crds::{
    config::{BackendProtocol, BackendSource, Site, UnresolvedBackend},
    policy::{BackendReference, SiteSpec},
};

use crate::{
    index::{BackendRef, ObjectKey, RouteInfo, RouteKind},
    listeners::ListenerConverter,
};

/// Collects the sites that a listener's rules reference.
#[derive(derive_ctor::ctor)]
pub(super) struct SiteSetBuilder<'a> {
    pub(super) listener: &'a str,
    /// The listener's first site (group of backends). Sites created for Services that routes reference
    /// inherit its settings.
    first_site: Option<&'a SiteSpec>,
    /// The Service and port whose traffic is routed to the listener.
    captured_service: Option<(ObjectKey, u16)>,
    /// The sites (groups of backends) that the policy defines. They receive all requests if there are no
    /// routes.
    policy_sites: Vec<Site>,
    /// The sites that routes reference.
    #[ctor(default)]
    pub(super) routed_sites: Vec<Site>,
    /// Whether some requests are sent to the sites (groups of backends) that the policy defines, using the
    /// normal failover order.
    #[ctor(default)]
    pub(super) uses_policy_site_failover: bool,
}

impl<'a> SiteSetBuilder<'a> {
    pub(super) fn has_site_for_routes(&self, site: &str) -> bool {
        self.routed_sites.iter().any(|other| other.name == site)
    }

    pub(super) fn has_policy_site(&self, site: &str) -> bool {
        self.policy_sites.iter().any(|other| other.name == site)
    }

    /// Returns `true` if a rule with only this backend forwards requests unchanged to the listener's own
    /// Service.
    pub(super) fn forwards_unchanged_to_own_service(&self, route: &RouteInfo, backend: &BackendRef) -> bool {
        let service = backend.service_key(&route.id.key.namespace).zip(backend.port);
        let is_plain = backend.weight > 0
            && backend.filters.is_empty()
            && backend.unsupported_reason.is_none()
            && route.id.kind == RouteKind::Http;
        is_plain && service.is_some() && service == self.captured_service && !self.policy_sites.is_empty()
    }

    /// If `service` and `port` are the ones whose traffic the listener receives, adds the listener's first
    /// site (group of backends) as the policy defines it. Returns that site's name.
    pub(super) fn captured_service_site(
        &mut self,
        service: &ObjectKey,
        port: u16,
        kind: RouteKind,
    ) -> Option<String> {
        let is_captured = self
            .captured_service
            .as_ref()
            .is_some_and(|(captured, number)| (captured, *number) == (service, port));
        let captured = self.policy_sites.first().filter(|_| is_captured)?.clone();
        let name = captured.name.clone();
        if !self.has_site_for_routes(&name) {
            self.add(captured, kind);
        }
        Some(name)
    }

    /// Builds a site (a group of backends) for a Service that a route references. It inherits TLS and other
    /// settings from the listener's first site.
    pub(super) fn derive_site(&self, name: &str, backend: BackendReference, source: BackendSource) -> Site {
        let mut spec = SiteSpec::new(name, vec![backend]);
        if let Some(first) = self.first_site {
            (spec.tls, spec.settings) = (first.tls.clone(), first.settings.clone());
        }
        // The converter needs no namespace or policy name here. The backend reference has its own namespace,
        // and Secret file paths depend only on the Secret.
        Site { backends: vec![source.into()], ..ListenerConverter::new("", "").convert_site(&spec) }
    }

    /// Adds a site for a route's backend. A site for a GRPCRoute uses HTTP/2 regardless of `appProtocol`,
    /// unless the policy sets the backend protocol to `Auto`.
    pub(super) fn add(&mut self, mut site: Site, kind: RouteKind) {
        let explicit = self.first_site.and_then(|first| first.settings.protocol);
        if kind == RouteKind::Grpc && explicit != Some(BackendProtocol::Auto) {
            site.settings.protocol = Some(BackendProtocol::Http2);
        }
        self.routed_sites.push(site);
    }

    /// Adds a placeholder site (a group of backends) that answers every request with 500. Returns the site's
    /// name.
    pub(super) fn add_placeholder(&mut self, name: &str, subject: &str, message: String) -> String {
        if !self.has_site_for_routes(name) {
            let unresolved = UnresolvedBackend { what: subject.to_owned(), message, invalid: true };
            self.routed_sites.push(Site::new(name, vec![BackendSource::Unresolved(unresolved).into()]));
        }
        name.to_owned()
    }

    /// Returns the listener's final list of sites (groups of backends). Sites that were added for routes are
    /// excluded from failover.
    ///
    /// Sidecars reject a listener without sites, so the policy's sites are kept even if every rule is a
    /// redirect.
    pub(super) fn into_sites(self) -> Vec<Site> {
        let Self { mut policy_sites, routed_sites, uses_policy_site_failover: uses_failover, .. } = self;
        if !uses_failover && !routed_sites.is_empty() {
            return routed_sites;
        }
        for mut site in routed_sites {
            if !policy_sites.iter().any(|other| other.name == site.name) {
                site.settings.only_by_route = true;
                policy_sites.push(site);
            }
        }
        policy_sites
    }
}
