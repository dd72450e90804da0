//! The `SidecarPolicy` resource, which selects opted-in pods and configures their sidecar.
//!
//! Errors that the schema and CEL rules can detect are rejected at admission. Errors that depend on cluster
//! state are reported as conditions.

mod authentication;
mod aws;
mod cache;
mod captured;
mod cluster;
mod files;
mod form;
mod injection;
mod jwt;
mod kv;
mod login;
mod mesh;
mod proxy;
mod replacement;
mod rollout;
mod routes;
mod s3;
mod secret;
mod server_check;
mod service;
mod status;
mod tls;
mod trace;

use std::borrow::Cow;

pub use authentication::*;
pub use aws::*;
pub use cache::*;
pub use captured::*;
pub use cluster::*;
pub use files::*;
pub use form::*;
pub use injection::*;
pub use jwt::*;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::CustomResource;
pub use kv::*;
pub use login::*;
pub use mesh::*;
pub use proxy::*;
pub use replacement::*;
pub use rollout::*;
pub use routes::{service_for_backend_ref as routed_service, service_for_mirror_ref};
pub use s3::*;
pub use secret::*;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;
pub use server_check::*;
pub use service::*;
pub use status::*;
pub use tls::*;
pub use trace::*;

use crate::{
    config::Transport,
    listener::{ListenerKind, ListenerView},
    names::S3_LISTENER,
    schema,
    settings::all_listeners,
};

/// Maximum number of listeners per protocol in one policy. With more, the CEL rules that validate addresses
/// would exceed the API server's cost budget. A sidecar can get more listeners from policies that set
/// `combine`.
const MAX_LISTENERS: u32 = 16;

/// Name of the implicit site of a listener that has no `sites`.
const DEFAULT_SITE_NAME: &str = "main";

/// Configures the sidecar for opted-in pods in this namespace.
#[apply(api_object)]
#[derive(CustomResource, Default)]
#[expect(clippy::duplicated_attributes, reason = "several print columns have the same type")]
#[kube(
    group = "sidecar.io",
    version = "v1alpha1",
    kind = "SidecarPolicy",
    plural = "sidecarpolicies",
    shortname = "scp",
    category = "sidecar",
    namespaced,
    status = "SidecarPolicyStatus",
    derive = "PartialEq",
    doc = "Injects and configures a sidecar in the pods of this namespace that are annotated sidecar.io/inject: \"true\".",
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status",
        description = "Whether the policy is accepted, resolved, applied and not rejected by any sidecar"
    ),
    printcolumn(
        name = "Matched",
        type_ = "integer",
        json_path = ".status.pods.matched",
        description = "Opted-in pods that this policy applies to"
    ),
    printcolumn(
        name = "Current",
        type_ = "integer",
        json_path = ".status.pods.current",
        description = "Matched pods with an up-to-date sidecar and configuration"
    ),
    printcolumn(
        name = "Missed",
        type_ = "integer",
        json_path = ".status.pods.missed",
        description = "Matched pods that have no sidecar and need a restart"
    ),
    printcolumn(
        name = "Rollout",
        type_ = "string",
        json_path = ".status.rollout.phase",
        description = "Rollout phase of a new sidecar image",
        priority = 1
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
// `remote` turns the derived code into functions, which the implementations below wrap.
#[serde(remote = "Self")]
#[schemars(!remote, extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.http) || self.http.all(l, !l.address.startsWith('unix:') || self.injection.volumeMounts.exists(m, l.address.startsWith('unix:' + m.mountPath + '/')))",
    "message": "a listener's Unix socket must be in a pod volume: add the volume to injection.volumeMounts",
    "refusedIf": "a listener's Unix socket is outside `injection.volumeMounts`",
}), json!({
    "rule": "!has(self.tcp) || self.tcp.all(l, !l.address.startsWith('unix:') || self.injection.volumeMounts.exists(m, l.address.startsWith('unix:' + m.mountPath + '/')))",
    "message": "a listener's Unix socket must be in a pod volume: add the volume to injection.volumeMounts",
    "refusedIf": "a listener's Unix socket is outside `injection.volumeMounts`",
}), json!({
    "rule": "!has(self.http) || !has(self.tcp) || self.http.all(a, has(a.service) || has(a.hostnames) || self.tcp.all(b, has(b.service) || has(b.hostnames) || (has(a.port) && has(b.port) ? a.port != b.port || (a.address != b.address && !(a.address in ['0.0.0.0', '::']) && !(b.address in ['0.0.0.0', '::'])) : a.address != b.address)))",
    "message": "a tcp and an http listener must not have the same address and port: change one of them",
    "refusedIf": "an `http` and a `tcp` listener have the same address and port",
}), json!({
    "rule": "!has(self.http) || ((!has(self.tcp) || self.tcp.all(b, !self.http.exists(a, a.name == b.name))) && (!has(self.udp) || self.udp.all(b, !self.http.exists(a, a.name == b.name))))",
    "message": "listener names must be unique across http, tcp and udp",
    "refusedIf": "a listener name is not unique across `http`, `tcp` and `udp`",
}), json!({
    "rule": "!has(self.tcp) || !has(self.udp) || self.tcp.all(a, !self.udp.exists(b, a.name == b.name))",
    "message": "listener names must be unique across http, tcp and udp",
    "refusedIf": "a listener name is not unique across `http`, `tcp` and `udp`",
}), json!({
    "rule": "!has(self.kv) || !has(self.http) || self.http.all(l, !has(l.port) || has(l.hostnames) || (l.port != 15471 && (l.port != self.kv.port || !(l.address in ['127.0.0.1', '0.0.0.0', '::']))))",
    "message": "a listener must not use kv.port or 15471, which the key-value store needs: change the listener's port, or kv.port",
    "refusedIf": "a listener uses `kv.port` on 127.0.0.1, or port 15471",
}), json!({
    "rule": "!has(self.kv) || !has(self.tcp) || self.tcp.all(l, !has(l.port) || has(l.hostnames) || (l.port != 15471 && (l.port != self.kv.port || !(l.address in ['127.0.0.1', '0.0.0.0', '::']))))",
    "message": "a listener must not use kv.port or 15471, which the key-value store needs: change the listener's port, or kv.port",
    "refusedIf": "a listener uses `kv.port` on 127.0.0.1, or port 15471",
}), json!({
    "rule": "!has(self.kv) || !has(self.kv.redis) || !has(self.http) || self.http.all(l, !has(l.port) || has(l.hostnames) || l.port != self.kv.redis.port || !(l.address in ['127.0.0.1', '0.0.0.0', '::']))",
    "message": "a listener must not use kv.redis.port: change one of the ports",
    "refusedIf": "a listener uses `kv.redis.port` on 127.0.0.1",
}), json!({
    "rule": "!has(self.kv) || !has(self.kv.redis) || !has(self.tcp) || self.tcp.all(l, !has(l.port) || has(l.hostnames) || l.port != self.kv.redis.port || !(l.address in ['127.0.0.1', '0.0.0.0', '::']))",
    "message": "a listener must not use kv.redis.port: change one of the ports",
    "refusedIf": "a listener uses `kv.redis.port` on 127.0.0.1",
}), json!({
    "rule": "!has(self.kv) || !has(self.kv.snapshot) || self.injection.volumeMounts.exists(m, !m.readOnly && (self.kv.snapshot.mountPath + '/').startsWith(m.mountPath + '/'))",
    "message": "kv.snapshot.mountPath must be in a volume that the sidecar can write to: add the volume to injection.volumeMounts",
    "refusedIf": "`kv.snapshot.mountPath` is not in a writable volume of `injection.volumeMounts`",
}), json!({
    "rule": "!has(self.kv) || !has(self.injection.resources.limits.memory) || quantity(string(self.injection.resources.limits.memory)).compareTo(quantity(string(self.kv.maxSize)).add(quantity('32Mi'))) >= 0",
    "message": "injection.resources.limits.memory must be at least 32Mi more than kv.maxSize: raise the limit, or lower maxSize",
    "refusedIf": "`injection.resources.limits.memory` is not at least 32Mi more than `kv.maxSize`",
}), json!({
    "rule": "!has(self.http) || self.http.all(a, !has(a.cache) || !has(a.cache.group) || !has(a.cache.name) || (has(self.kv) ? has(self.kv.name) && self.kv.name == a.cache.name : self.http.all(b, !has(b.cache) || !has(b.cache.group) || !has(b.cache.name) || b.cache.name == a.cache.name)))",
    "message": "cache.name and kv.name must be equal, because cache groups and kv find their peers under one name",
    "refusedIf": "the `name` of a cache with `group` differs from that of another, or from `kv.name` if `kv` is set",
}), json!({
    "rule": "!has(self.files) || has(self.kv) || self.files.items.all(i, !has(i.key) && (!has(i.template) || i.template.values.all(v, !has(v.key) && !has(v.prefix))))",
    "message": "a file sourced from a key requires the key-value store: kv must be set",
    "refusedIf": "a file has a `key` or `prefix` and `kv` is missing",
}), json!({
    "rule": "!has(self.mesh) || !has(self.http) || self.http.all(l, !has(l.port) || !(l.port in [15472, 15473]))",
    "message": "a listener must not use port 15472 or 15473, which the mesh needs: change the listener's port",
    "refusedIf": "`mesh` is set and a listener uses port 15472 or 15473",
}), json!({
    "rule": "!has(self.mesh) || !has(self.tcp) || self.tcp.all(l, !has(l.port) || !(l.port in [15472, 15473]))",
    "message": "a listener must not use port 15472 or 15473, which the mesh needs: change the listener's port",
    "refusedIf": "`mesh` is set and a listener uses port 15472 or 15473",
}), json!({
    "rule": "!has(self.mesh) || !has(self.kv) || !(self.kv.port in [15472, 15473])",
    "message": "kv.port must not be 15472 or 15473, which the mesh needs: change kv.port",
    "refusedIf": "`mesh` is set and `kv.port` is 15472 or 15473",
}), json!({
    "rule": "!has(self.mesh) || self.injection.mode != 'Container'",
    "message": "mesh needs a native sidecar, which starts before the application: set injection.mode to Auto or Native",
    "refusedIf": "`mesh` is set and `injection.mode` is `Container`",
}), json!({
    "rule": "!has(self.s3) || !has(self.http) || self.http.all(l, l.name != 's3' && (!has(l.port) || l.port != 15469))",
    "message": "s3 adds a listener named s3 on port 15469, so other listeners must not use that name or port",
    "refusedIf": "`s3` is set and an `http` listener is named `s3` or uses port 15469",
}), json!({
    "rule": "!has(self.s3) || !has(self.s3.cache) || [self.s3.cache].all(c, !has(c.group) || !has(c.name) || (has(self.kv) ? has(self.kv.name) && self.kv.name == c.name : !has(self.http) || self.http.all(b, !has(b.cache) || !has(b.cache.group) || !has(b.cache.name) || b.cache.name == c.name)))",
    "message": "s3.cache.name must equal kv.name and the names of other cache groups, which find their peers under one name",
    "refusedIf": "`s3.cache` has `group`, and its `name` differs from that of another group, or from `kv.name` if `kv` is set",
})]))]
pub struct SidecarPolicySpec {
    /// Selects the opted-in pods that this policy applies to. Defaults to all opted-in pods in the namespace.
    #[serde(default)]
    pub pod_selector: LabelSelector,

    /// If several policies select a pod, the highest priority wins. Ties go to the oldest policy, then to the
    /// first by name.
    #[serde(default)]
    #[schemars(range(min = -1_000_000, max = 1_000_000))]
    pub priority: i32,

    /// Adds this policy's settings to selected pods whose sidecar is configured by another policy. On
    /// conflict, the other policy wins. A mesh is added even without this. If every policy that selects a pod sets
    /// `combine`, the first one is the main policy.
    pub combine: bool,

    /// Settings for the injected sidecar container.
    #[serde(default)]
    pub injection: Injection,

    /// How the sidecar intercepts traffic to Services. HostsFile adds their names to the pod's hosts file.
    /// Redirect installs kernel rules for their IPs, so the application can listen on the same ports; it uses
    /// the node agent if that is installed, and otherwise an init container with the `NET_ADMIN` capability.
    /// Defaults to Redirect with `mesh`. Otherwise it defaults to HostsFile, except for a name whose calls would
    /// then miss a listener's TLS.
    #[schemars(with = "CaptureMode")]
    pub capture: Option<CaptureMode>,

    /// Balances the TCP traffic of every selected pod, and encrypts it with mutual TLS
    /// between meshed pods. Listeners in `http` and `tcp` take precedence for the ports that they capture. Only
    /// new pods join or leave the mesh, but its mode and rules apply immediately.
    pub mesh: Option<MeshSpec>,

    /// HTTP listeners that the sidecar opens for the application.
    #[serde(default)]
    #[schemars(
        length(max = MAX_LISTENERS),
        transform = schema::map_list("name"),
        extend("x-kubernetes-validations" = [schema::unique_addresses_rule(), schema::unique_intercepted_hosts_rule()])
    )]
    #[serde_with(skip_apply)]
    pub http: Vec<HttpListenerSpec>,

    /// TCP listeners that the sidecar opens for the application. Each connection is proxied unchanged to one
    /// backend.
    #[schemars(
        length(max = MAX_LISTENERS),
        transform = schema::map_list("name"),
        extend("x-kubernetes-validations" = [schema::unique_addresses_rule(), schema::unique_intercepted_hosts_rule()])
    )]
    pub tcp: Vec<TcpListenerSpec>,

    /// UDP listeners that the sidecar opens for the application. Each client's datagrams are proxied to one
    /// backend.
    #[schemars(
        length(max = MAX_LISTENERS),
        transform = schema::map_list("name"),
        extend("x-kubernetes-validations" = [json!({
            "rule": "self.all(a, has(a.service) || has(a.hostnames) || self.exists_one(b, !has(b.service) && !has(b.hostnames) && a.port == b.port && (a.address == b.address || a.address in ['0.0.0.0', '::'] || b.address in ['0.0.0.0', '::'])))",
            "message": "two listeners must not have the same address and port: change one of them",
            "refusedIf": "two listeners have the same address and port",
        }), schema::unique_intercepted_hosts_rule()])
    )]
    pub udp: Vec<UdpListenerSpec>,

    /// Caches S3 for unmodified applications. Adds the HTTP listener `s3` on 127.0.0.1:15469, and sets
    /// `AWS_ENDPOINT_URL_S3` in new pods. Each client keeps the rights of its own credentials.
    pub s3: Option<S3Spec>,

    /// A key-value store on 127.0.0.1, shared by all pods of the policy.
    pub kv: Option<KvSpec>,

    /// Configuration files that the sidecar keeps up to date, for applications that only read files.
    pub files: Option<FilesSpec>,

    /// Temporary AWS or MinIO credentials for the pod's containers, instead of static secrets.
    pub aws_credentials: Option<AwsCredentialsSpec>,
}

impl<'de> Deserialize<'de> for SidecarPolicySpec {
    /// Appends the listener that `s3` stands for to `http`.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut spec = Self::deserialize(deserializer)?;
        if let Some(s3) = &spec.s3 {
            spec.http.push(s3.to_listener().map_err(serde::de::Error::custom)?);
        }
        Ok(spec)
    }
}

impl Serialize for SidecarPolicySpec {
    /// Omits the listener that `s3` stands for.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut spec = Cow::Borrowed(self);
        if let Some(index) = self.s3_listener_index() {
            spec.to_mut().http.remove(index);
        }
        Self::serialize(&spec, serializer)
    }
}

impl SidecarPolicySpec {
    /// Returns the position in `http` of the listener that `s3` stands for.
    pub fn s3_listener_index(&self) -> Option<usize> {
        self.s3.as_ref()?;
        self.http.iter().rposition(|listener| listener.name == S3_LISTENER)
    }

    /// Returns all listeners in order: HTTP first, then TCP, then UDP.
    pub fn listeners(&self) -> impl Iterator<Item = ListenerView<'_, BackendReference>> {
        all_listeners(&self.http, &self.tcp, &self.udp)
    }

    /// Appends a copy of one listener of `other` to this policy. The `ListenerView` identifies that listener
    /// by its kind and index.
    pub fn copy_listener_from(
        &mut self,
        other: &Self,
        ListenerView { kind, index, .. }: &ListenerView<'_, BackendReference>,
    ) {
        match kind {
            ListenerKind::Http => {
                self.http.extend(other.http.get(*index).cloned());
                if other.s3_listener_index() == Some(*index) {
                    self.s3.clone_from(&other.s3);
                }
            }
            ListenerKind::Tcp => self.tcp.extend(other.tcp.get(*index).cloned()),
            ListenerKind::Udp => self.udp.extend(other.udp.get(*index).cloned()),
        }
    }

    /// Returns the listeners that intercept traffic for a Service or host name, in listener order.
    pub fn capturing_listeners(&self) -> impl Iterator<Item = CapturingListener<'_>> {
        let http = self.http.iter().map(|http| (&http.name, &http.names, http.port, Transport::Tcp));
        let tcp = self.tcp.iter().map(|tcp| (&tcp.name, &tcp.names, tcp.port, Transport::Tcp));
        let udp = self.udp.iter().map(|udp| (&udp.name, &udp.names, Some(udp.port), Transport::Udp));
        http.chain(tcp).chain(udp).filter_map(|(listener, names, port, transport)| {
            let name = names.captured_name(port.unwrap_or_default())?;
            Some(CapturingListener { listener, name, transport })
        })
    }

    /// Returns the spec with default backends filled in. If a listener intercepts a Service or host and has
    /// no backends, it forwards to that Service or host. An HTTP listener's `backends` become its only site.
    pub fn with_default_backends(&self) -> Cow<'_, Self> {
        if self.capturing_listeners().next().is_none() && self.http.iter().all(|http| !http.sites.is_empty())
        {
            return Cow::Borrowed(self);
        }
        let mut spec = self.clone();
        for http in spec.http.iter_mut().filter(|http| http.sites.is_empty()) {
            let backends = match std::mem::take(&mut http.shorthand.backends) {
                backends if backends.is_empty() => http.names.default_backends(http.port.unwrap_or_default()),
                backends => backends,
            };
            http.sites.extend((!backends.is_empty()).then(|| SiteSpec::new(DEFAULT_SITE_NAME, backends)));
        }
        for tcp in spec.tcp.iter_mut().filter(|tcp| !tcp.has_default_backends()) {
            tcp.backends = tcp.names.default_backends(tcp.port.unwrap_or_default());
        }
        for udp in spec.udp.iter_mut().filter(|udp| udp.backends.is_empty() && udp.sites.is_empty()) {
            udp.backends = udp.names.default_backends(udp.port);
        }
        Cow::Owned(spec)
    }

    /// Returns the Services that HTTP routes reference as backends or mirrors.
    pub fn routed_services(&self) -> impl Iterator<Item = ServiceReference> {
        let routes = self.http.iter().flat_map(|http| http.routes.iter().map(move |route| (http, route)));
        routes.flat_map(|(http, route)| {
            let backends = route.backend_refs.iter().filter_map(|backend| routed_service(http, backend));
            backends
                .chain(route.mirrors().filter_map(|mirror| service_for_mirror_ref(http, &mirror.backend_ref)))
        })
    }

    /// Returns the name of each listener that is a member of a cache group, and the port that it opens for that.
    pub fn cache_group_ports(&self) -> impl Iterator<Item = (&str, u16)> {
        let served = self.cache_groups().filter(|(_, group, _)| group.members.is_none());
        served.map(|(name, _, port)| (name, port))
    }

    /// Returns the name of each listener that uses a cache group, the group and its port.
    pub fn cache_groups(&self) -> impl Iterator<Item = (&str, &CacheGroupSpec, u16)> {
        let groups = self
            .http
            .iter()
            .filter_map(|http| Some((http.name.as_str(), http.cache.as_ref()?.group.as_ref()?)));
        groups
            .zip(crate::names::CACHE_GROUP_PORT..)
            .map(|((name, group), default)| (name, group, group.port.unwrap_or(default)))
    }
}
