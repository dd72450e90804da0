//! Captured names are Service names or external host names whose traffic the sidecar intercepts. Inside the
//! pod, they resolve to a listener.

use serde_json::json;

use super::{BackendReference, ServiceReference};
use crate::{
    config::Transport,
    schema,
    settings::{CaptureFields, DnsBackend},
};

/// Host names valid in a pod's `hostAliases`: lowercase, without wildcards or a trailing dot.
const HOSTNAME_PATTERN: &str = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$";

/// A listener can intercept only one host name, because each name has its own address and a listener binds
/// only one.
const MAX_HOSTNAMES: u32 = 1;

/// How the sidecar intercepts traffic to Services: through the pod's hosts file, or through kernel redirect
/// rules.
#[apply(api_enum)]
pub enum CaptureMode {
    HostsFile,
    Redirect,
}

impl super::SidecarPolicySpec {
    /// Returns `true` if all of the policy's pods need redirect rules. A mesh does, unless `HostsFile` is written.
    pub fn redirects(&self) -> bool {
        self.capture.map_or(self.mesh.is_some(), |capture| capture == CaptureMode::Redirect)
    }
}

/// The Service or host name whose traffic a listener intercepts. Such a listener has no address of its own.
#[apply(api_object_with_defaults)]
pub struct CapturedNames {
    /// Intercepts traffic to a Service: its DNS names resolve to this listener, so application URLs need not
    /// change. Omit `address` and `port`. The Service's other ports are passed through. Requires
    /// `injection.mode` to resolve to `Native`, and affects only new pods.
    pub service: Option<ServiceReference>,

    /// Intercepts traffic to an external host such as `db.example.com` on `port`. Inside the pod, the name
    /// resolves to this listener, so its other ports work only if other listeners serve them. Use one
    /// listener per name.
    #[schemars(
        length(min = 1, max = MAX_HOSTNAMES),
        inner(length(min = 1, max = 253), regex(pattern = HOSTNAME_PATTERN)),
        transform = schema::set_list, extend("x-kubernetes-validations" = [json!({
            "rule": "!('localhost' in self)",
            "message": "localhost is the pod itself and cannot be captured: use another name",
            "refusedIf": "it is `localhost`",
        }), json!({
            "rule": "self.all(name, name.matches('[a-z-]'))",
            "message": "an IP address bypasses name resolution and cannot be captured: use a host name",
            "refusedIf": "it is an IP address",
        })])
    )]
    pub hostnames: Vec<String>,
}

/// A Service or host name whose traffic a listener intercepts.
#[derive(Debug, Clone, PartialEq)]
pub enum CapturedName<'a> {
    /// A Service and one of its ports.
    Service(&'a ServiceReference),
    Hostname(&'a str, u16),
}

/// A listener that intercepts traffic for a Service or host name, instead of binding a fixed address.
#[derive(Debug, Clone, PartialEq)]
pub struct CapturingListener<'a> {
    pub listener: &'a str,
    pub name: CapturedName<'a>,
    pub transport: Transport,
}

impl CaptureFields for CapturedNames {
    fn is_captured(&self) -> bool {
        self.service.is_some() || !self.hostnames.is_empty()
    }
}

impl CapturedNames {
    /// Returns the Service or host name that the listener intercepts, if any. `port` is the listener's port,
    /// and is ignored for a Service.
    pub fn captured_name(&self, port: u16) -> Option<CapturedName<'_>> {
        match &self.service {
            Some(service) => Some(CapturedName::Service(service)),
            None => self.hostnames.first().map(|name| CapturedName::Hostname(name, port)),
        }
    }

    /// Returns the default backends, which are the real Service or host that the listener intercepts.
    pub(super) fn default_backends(&self, port: u16) -> Vec<BackendReference> {
        let backend = |service, dns| BackendReference { service, dns, addresses: None, weight: 1 };
        match self.captured_name(port) {
            Some(CapturedName::Service(service)) => vec![backend(Some(service.clone()), None)],
            // Parsing cannot fail, because the schema admits only valid DNS names.
            Some(CapturedName::Hostname(name, port)) => name
                .parse()
                .map(|host| backend(None, Some(DnsBackend::new(host, port))))
                .into_iter()
                .collect(),
            None => Vec::new(),
        }
    }
}
