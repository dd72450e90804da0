//! Converts a policy's listeners to `SidecarConfig` listeners. Backends and Service hostnames depend on
//! cluster state and are filled in later by the resolver. Does no I/O.

mod checks;
mod requests;
mod secrets;
mod tls;
mod unprotected_ports;

use crds::{
    config::{CapturedName, HttpListener, L4Site, Site, TcpListener, TcpRoute, UdpListener},
    policy::{HttpListenerSpec, L4SiteSpec, SiteSpec, TcpListenerSpec, TcpRouteSpec, UdpListenerSpec},
};
pub(crate) use requests::cache_name;
pub(crate) use secrets::{SecretKeys, SecretRefs};
pub use unprotected_ports::describe_unprotected_ports;

/// Converts the listeners of one policy.
#[derive(Debug, derive_ctor::ctor)]
pub(crate) struct ListenerConverter<'a> {
    /// Namespace of the policy.
    namespace: &'a str,
    policy_name: &'a str,
    /// Secrets referenced by the listeners converted so far.
    #[ctor(default)]
    secrets: SecretRefs<'a>,
}

impl<'a> ListenerConverter<'a> {
    pub(crate) fn convert_http(&mut self, listener: &'a HttpListenerSpec) -> HttpListener {
        let sites = listener.sites.iter().map(|site| self.convert_site(site)).collect();
        let secrets = &mut self.secrets;
        HttpListener {
            name: listener.name.clone(),
            names: CapturedName::default(),
            address: listener.address.clone(),
            port: listener.port,
            tls: listener.tls.as_ref().map(|tls| tls::convert_listener_tls(tls, secrets)),
            shorthand: Default::default(),
            sites,
            routes: listener.routes.clone(),
            settings: listener.settings.clone(),
            tracing: listener.tracing.as_ref().map(|tracing| requests::convert_tracing(tracing, secrets)),
            authentication: listener
                .authentication
                .as_ref()
                .map(|settings| Box::new(requests::convert_authentication(settings, secrets))),
            cache: listener
                .cache
                .as_ref()
                .map(|cache| requests::convert_cache(cache, self.namespace, self.policy_name, secrets)),
        }
    }

    pub(crate) fn convert_site(&mut self, site: &'a SiteSpec) -> Site {
        let tls = site.tls.as_ref();
        Site {
            name: site.name.clone(),
            backends: Vec::new(),
            tls: tls
                .map(|tls| tls::convert_backend_tls(tls, &site.backends, self.namespace, &mut self.secrets)),
            settings: site.settings.clone(),
            aws_sigv4: site.aws_sigv4.as_ref().map(|sigv4| requests::convert_sigv4(sigv4, &mut self.secrets)),
        }
    }

    pub(crate) fn convert_tcp(&mut self, listener: &'a TcpListenerSpec) -> TcpListener {
        let route = |route: &TcpRouteSpec| TcpRoute {
            name: route.name.clone(),
            server_names: route.server_names.clone(),
            backends: Vec::new(),
        };
        let secrets = &mut self.secrets;
        let backends = listener.view(0).backends.concat();
        TcpListener {
            name: listener.name.clone(),
            names: CapturedName::default(),
            address: listener.address.clone(),
            port: listener.port,
            tls: listener.tls.as_ref().map(|tls| tls::convert_tcp_listener_tls(tls, secrets)),
            routes: listener.routes.iter().map(route).collect(),
            backends: Vec::new(),
            sites: listener.sites.iter().map(convert_l4_site).collect(),
            backend_tls: listener
                .backend_tls
                .as_ref()
                .map(|tls| tls::convert_tcp_backend_tls(tls, &backends, self.namespace, secrets)),
            health: checks::convert_server_check(&listener.health, secrets),
            settings: listener.settings.clone(),
        }
    }

    pub(crate) fn convert_udp(&mut self, listener: &'a UdpListenerSpec) -> UdpListener {
        UdpListener {
            name: listener.name.clone(),
            names: CapturedName::default(),
            address: listener.address.clone(),
            port: listener.port,
            backends: Vec::new(),
            sites: listener.sites.iter().map(convert_l4_site).collect(),
            health: listener
                .health
                .as_ref()
                .map(|check| checks::convert_server_check(check, &mut self.secrets)),
            settings: listener.settings.clone(),
        }
    }
}

fn convert_l4_site(site: &L4SiteSpec) -> L4Site {
    L4Site { name: site.name.clone(), backends: Vec::new() }
}
