//! Redirect mode: an init container installs nftables rules that redirect a Service's IPs to the sidecar. The
//! sidecar listens on otherwise unused ports, so the application can still bind the Service's port numbers.
//!
//! In a meshed pod, further rules redirect the cluster's other TCP connections in both directions. If the
//! cluster has the node agent, it installs the rules and the init container only waits for them.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    vec,
};

use crds::{
    captured::{CapturedPort, REDIRECTED_PORTS, RedirectRule},
    mesh::MeshCapture,
    names::{REDIRECT_CONTAINER, REDIRECT_EXEMPT_GID, labels::POD_SECURITY},
    policy::SidecarPolicySpec,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{HostCapturePlan, ServiceInfoSource, blockers::PodCaptureConstraints, names::CapturedHost};
use crate::inject::{
    InjectSettings,
    patch::field_ref_env,
    pod::{PodView, REDIRECT_COMMAND, is_redirect_container, name},
};

/// The flag that names the group whose connections are not redirected.
const EXEMPT_GROUP_FLAG: &str = "--except-group";
/// The flag that makes the init container wait for the node agent.
const WAIT_FLAG: &str = "--wait";

/// The only Pod Security Standard that lets a container add `NET_ADMIN`.
const PRIVILEGED_STANDARD: &str = "privileged";

/// Redirected cluster IPs by Service (`NAMESPACE/NAME`), as stored in a pod annotation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedirectedServices(BTreeMap<String, Vec<IpAddr>>);

impl RedirectedServices {
    pub fn add(&mut self, host: &CapturedHost<'_>) {
        if let Some((service, namespace)) = host.service.filter(|_| !host.cluster_ips.is_empty()) {
            self.0.insert(format!("{namespace}/{service}"), host.cluster_ips.clone());
        }
    }

    /// Parses the pod annotation. Invalid input yields an empty set.
    pub fn from_annotation(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }

    /// Yields each Service's namespace, name and cluster IPs at the time of injection.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, &[IpAddr])> {
        self.0.iter().filter_map(|(service, addresses)| {
            let (namespace, name) = service.split_once('/')?;
            Some((namespace, name, addresses.as_slice()))
        })
    }
}

/// Returns `true` if the Pod Security Standard in these namespace labels allows `NET_ADMIN`. An unknown value
/// is treated as the strictest standard.
pub fn allows_net_admin(labels: &BTreeMap<String, String>) -> bool {
    labels.get(POD_SECURITY).is_none_or(|standard| standard == PRIVILEGED_STANDARD)
}

/// Explains why connections cannot be redirected in a namespace that forbids `NET_ADMIN`.
pub fn net_admin_denied_message(namespace: &str) -> String {
    format!("namespace {namespace} forbids NET_ADMIN with label {POD_SECURITY}")
}

/// Returns the warning for a pod that gets the hosts file instead of redirect rules.
pub(super) fn redirect_fallback_warning(reason: &str) -> String {
    format!("capture: Redirect has no effect, using the hosts file: {reason}")
}

/// The program that installs a pod's redirect rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::inject) enum RuleInstaller {
    #[default]
    InitContainer,
    NodeAgent,
}

/// Chooses who installs the pod's rules, or returns the reason why redirect mode cannot be used. An already
/// injected pod keeps the mode that it was injected with.
pub(in crate::inject) fn choose_installer(
    pod: &PodView<'_>,
    namespace: &str,
    services: &dyn ServiceInfoSource,
    settings: &InjectSettings,
) -> Result<RuleInstaller, String> {
    if let Some(container) = pod.init_containers().iter().find(|container| is_redirect_container(container)) {
        let waits = container_args(container).any(|argument| argument == WAIT_FLAG);
        return Ok(if waits { RuleInstaller::NodeAgent } else { RuleInstaller::InitContainer });
    }
    if pod.sidecar().is_some() {
        return Err("the pod was submitted with its sidecar already injected".to_owned());
    }
    if pod.init_containers().iter().chain(pod.containers()).any(|other| name(other) == REDIRECT_CONTAINER) {
        return Err(format!("the pod already has a container named {REDIRECT_CONTAINER}"));
    }
    // Many platforms forbid NET_ADMIN without labeling namespaces, so the agent is preferred. However, it cannot
    // reach a runtime that has its own kernel.
    match services.allows_net_admin(namespace) {
        true if settings.node_agent && !pod.has_runtime_class() => Ok(RuleInstaller::NodeAgent),
        true => Ok(RuleInstaller::InitContainer),
        false if settings.node_agent => Ok(RuleInstaller::NodeAgent),
        false => Err(net_admin_denied_message(namespace)),
    }
}

fn container_args(container: &Value) -> impl Iterator<Item = &str> {
    container["args"].as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn flag_values<'a>(container: &'a Value, flag: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = container_args(container).zip(container_args(container).skip(1));
    pairs.filter(move |(name, _)| *name == flag).map(|(_, value)| value)
}

/// Allocates unused ports for the sidecar to accept redirected connections on.
pub(super) struct RedirectPortAllocator(vec::IntoIter<u16>);

impl RedirectPortAllocator {
    pub(super) fn new(
        spec: &SidecarPolicySpec,
        names: &[CapturedHost<'_>],
        blockers: &PodCaptureConstraints<'_>,
    ) -> Self {
        let is_free = |port: &u16| {
            !blockers.is_port_in_use(*port)
                && spec.listeners().all(|listener| listener.port != *port)
                && names.iter().all(|name| name.ports.iter().all(|(captured, _)| captured != port))
        };
        Self(REDIRECTED_PORTS.filter(is_free).collect::<Vec<_>>().into_iter())
    }

    /// Allocates listen addresses and redirect rules for the connections to a host's `addresses`. Returns `None` if
    /// there are no addresses or too few ports remain.
    pub(super) fn allocate(
        &mut self,
        host: &CapturedHost<'_>,
        addresses: &[IpAddr],
    ) -> Option<Vec<(CapturedPort, RedirectRule)>> {
        if addresses.is_empty() || self.0.len() < host.ports.len() {
            return None;
        }
        let ports = host.captured_ports().zip(&mut self.0);
        let redirected = ports.flat_map(|(port, free)| {
            addresses.iter().map(move |address| {
                let loopback = match address {
                    IpAddr::V4(_) => port.listen_addr.ip(),
                    IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
                };
                let listens = SocketAddr::new(loopback, free);
                let from = SocketAddr::new(*address, port.port);
                let redirection = RedirectRule { from, to: listens, transport: port.transport };
                (CapturedPort { listen_addr: listens, ..port.clone() }, redirection)
            })
        });
        Some(redirected.collect())
    }
}

impl HostCapturePlan {
    /// Builds the init container that installs or awaits the rules. It uses the sidecar's image and resources,
    /// so it does not increase the pod's resource requests.
    pub(super) fn redirect_container(&self, sidecar: &Value) -> Value {
        let exempt_gid = sidecar["securityContext"]["runAsGroup"].to_string();
        let mut container = json!({
            "name": REDIRECT_CONTAINER,
            "image": sidecar["image"],
            "imagePullPolicy": sidecar["imagePullPolicy"],
            "args": self.redirect_args(exempt_gid),
            "resources": sidecar["resources"],
            // Kubernetes grants added capabilities only to root.
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]},
                "privileged": false,
                "readOnlyRootFilesystem": true,
                "runAsGroup": 0,
                "runAsNonRoot": false,
                "runAsUser": 0,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "terminationMessagePolicy": "FallbackToLogsOnError",
        });
        if self.installer == RuleInstaller::NodeAgent {
            container["securityContext"] = sidecar["securityContext"].clone();
            // The agent reads these to know which pod to fetch.
            container["env"] = json!([
                field_ref_env("POD_NAME", "metadata.name"),
                field_ref_env("POD_NAMESPACE", "metadata.namespace"),
            ]);
        }
        container
    }

    /// Returns the arguments of an existing init container with new rules. The exempt group stays the same,
    /// because the sidecar's group does.
    pub(super) fn updated_redirect_args(&self, container: &Value) -> Value {
        let exempt_gid = flag_values(container, EXEMPT_GROUP_FLAG).next();
        self.redirect_args(exempt_gid.map_or_else(|| REDIRECT_EXEMPT_GID.to_string(), str::to_owned))
    }

    fn redirect_args(&self, exempt_gid: String) -> Value {
        let command = [REDIRECT_COMMAND.to_owned(), EXEMPT_GROUP_FLAG.to_owned(), exempt_gid];
        let mut args = Vec::from(command);
        if self.installer == RuleInstaller::NodeAgent {
            args.push(WAIT_FLAG.to_owned());
        }
        if self.mesh.capture == Some(MeshCapture::Transparent) {
            args.extend(["--all-tcp", "--inbound"].map(str::to_owned));
        }
        args.extend(repeat_flag("--network", &self.mesh.networks));
        args.extend(repeat_flag("--skip-port", &self.mesh.skip_ports));
        args.extend(repeat_flag("--skip-network", &self.mesh.skip_networks));
        args.extend(self.redirect_rules.iter().map(RedirectRule::to_string));
        args.into()
    }
}

fn repeat_flag(flag: &str, values: &[impl ToString]) -> impl Iterator<Item = String> {
    values.iter().flat_map(move |value| [flag.to_owned(), value.to_string()])
}
