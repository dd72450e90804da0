//! Decides, without I/O, whether a connection needs a tunnel and who must be at its other end.

use std::{net::SocketAddr, sync::Arc};

use crds::{
    mesh::{
        EdgeTransport,
        lookup::{ClusterRecord, LookupAnswer, PodRecord},
    },
    names::{ADMIN_PORT, MESH_REDIRECT_PORT},
    units::AccountPattern,
};

/// A destination, as discovery or the application names it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TunnelTarget {
    /// The Service, as `NAMESPACE/NAME`, or empty if only the address is known.
    pub service: Arc<str>,
    pub address: SocketAddr,
    pub pod_uid: Option<Arc<str>>,
    /// Whether the address is the Service's cluster IP, which has no tunnel port.
    pub is_cluster_ip: bool,
}

/// Everything that the decision depends on.
pub(super) struct PlanInput<'a> {
    pub(super) target: &'a TunnelTarget,
    /// A health check may use another port than the target's.
    pub(super) port: u16,
    /// `None` if the operator could not be asked.
    pub(super) answer: Option<&'a LookupAnswer>,
    pub(super) is_answer_current: bool,
    pub(super) cluster: &'a ClusterRecord,
    /// This pod's namespace.
    pub(super) namespace: &'a str,
    /// Whether the target's Service is in the directory.
    pub(super) is_member: bool,
    pub(super) is_own_address: bool,
    pub(super) is_strict: bool,
}

/// How to connect, and the Service under which the connection is counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConnectPlan {
    pub(super) service: Arc<str>,
    pub(super) action: ConnectAction,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ConnectAction {
    /// The destination is outside the mesh.
    Direct,
    Plaintext(EdgeTransport),
    Refuse(&'static str),
    Tunnel(TunnelPlan),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TunnelPlan {
    pub(super) port: TunnelPort,
    /// Whether to try the other port as well, if a NetworkPolicy seems to block the first.
    pub(super) tries_both_ports: bool,
    /// `None` accepts every identity.
    pub(super) server: Option<AccountPattern>,
    pub(super) pod_uid: Option<Arc<str>>,
    pub(super) membership: Membership,
    /// Whether kube-proxy picks the pod, so that a shared tunnel would send all connections to the same one.
    pub(super) is_cluster_ip: bool,
}

/// A destination's known part in the mesh, which decides the modes that may fall back to plaintext.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Membership {
    /// The operator has said that it is meshed.
    Meshed,
    /// It is an endpoint of one of the mesh's Services, but may have no sidecar.
    Endpoint,
    /// It may be outside the cluster.
    Unknown,
}

/// The port to which a tunnel is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum TunnelPort {
    Application,
    Sidecar,
}

impl TunnelTarget {
    pub fn for_address(address: SocketAddr) -> Self {
        Self { service: Arc::default(), address, pod_uid: None, is_cluster_ip: false }
    }
}

impl TunnelPort {
    pub(super) fn other(self) -> Self {
        if self == Self::Application { Self::Sidecar } else { Self::Application }
    }
}

impl PlanInput<'_> {
    pub(super) fn plan(&self) -> ConnectPlan {
        let service = match self.answer.filter(|_| self.is_by_address()) {
            Some(LookupAnswer::Pod(pod)) => pod.service.as_str().into(),
            Some(LookupAnswer::Service(record)) => record.service.qualified_name().into(),
            _ => Arc::clone(&self.target.service),
        };
        ConnectPlan { service, action: self.action() }
    }

    fn action(&self) -> ConnectAction {
        let Self { target, cluster, .. } = self;
        let ip = target.address.ip();
        let is_excluded =
            cluster.direct.contains(&ip) || cluster.excluded.iter().any(|name| **name == *target.service);
        if (ADMIN_PORT..=MESH_REDIRECT_PORT).contains(&self.port)
            || is_excluded && !self.is_member
            || self.is_own_address && self.is_by_address()
        {
            return ConnectAction::Direct;
        }
        let is_cluster_ip = target.is_cluster_ip
            || self.is_by_address() && cluster.service_networks.iter().any(|network| network.contains(ip));
        match self.answer {
            Some(LookupAnswer::Pod(pod)) if target.pod_uid.as_ref().is_none_or(|uid| **uid == pod.uid) => {
                self.for_pod(pod)
            }
            Some(LookupAnswer::Service(record)) if record.tunnel_ports.contains(&self.port) => {
                through_cluster_ip(&record.service.namespace)
            }
            Some(LookupAnswer::Service(record)) => {
                self.without_endpoints(self.is_member || record.is_member && !self.is_by_address())
            }
            None if cluster.tunnel_addresses.contains(&(ip, self.port).into()) => {
                through_cluster_ip(self.namespace)
            }
            _ if is_cluster_ip && (self.is_member || self.answer.is_none()) => self.without_endpoints(true),
            Some(LookupAnswer::Node) if !self.is_member => ConnectAction::Direct,
            Some(LookupAnswer::Unknown | LookupAnswer::UnmeshedPod(_))
                if !self.is_member && (self.is_answer_current || is_cluster_ip) =>
            {
                ConnectAction::Direct
            }
            _ => self.for_unknown_pod(),
        }
    }

    fn for_pod(&self, pod: &PodRecord) -> ConnectAction {
        if pod.is_excluded && self.is_by_address() {
            return ConnectAction::Direct;
        }
        if pod.skip_ports.contains(&self.port) {
            return ConnectAction::Plaintext(EdgeTransport::Plaintext);
        }
        let Ok(account) = format!("{}/{}", pod.namespace, pod.account).parse() else {
            return ConnectAction::Refuse(
                "the operator named an invalid ServiceAccount for the pod; check its version",
            );
        };
        // The kernel does not redirect a pod's connections to itself.
        let is_same_port = pod.same_port && !self.is_own_address;
        ConnectAction::Tunnel(TunnelPlan {
            port: if is_same_port { TunnelPort::Application } else { TunnelPort::Sidecar },
            tries_both_ports: is_same_port,
            // A caller that names an address means its present owner, who may have changed during an outage.
            server: (self.is_answer_current || !self.is_by_address()).then_some(account),
            pod_uid: Some(pod.uid.as_str().into()),
            membership: Membership::Meshed,
            is_cluster_ip: false,
        })
    }

    /// Tries the sidecar's port, where a handshake cannot disturb an application without a sidecar.
    fn for_unknown_pod(&self) -> ConnectAction {
        let namespace = self.target.service.split_once('/').map(|(namespace, _)| namespace);
        ConnectAction::Tunnel(TunnelPlan {
            port: TunnelPort::Sidecar,
            tries_both_ports: self.is_member
                && self.is_strict
                && !self.is_answer_current
                && !self.is_own_address,
            server: namespace.map(AccountPattern::for_namespace),
            pod_uid: self.target.pod_uid.clone(),
            membership: if self.is_member { Membership::Endpoint } else { Membership::Unknown },
            is_cluster_ip: false,
        })
    }

    fn without_endpoints(&self, needs_encryption: bool) -> ConnectAction {
        match needs_encryption && self.is_strict {
            true => ConnectAction::Refuse(
                "the Service's endpoints cannot be read, and Strict mode does not call its cluster IP in plaintext; check that the pod can reach the operator",
            ),
            false => ConnectAction::Plaintext(EdgeTransport::ClusterIp),
        }
    }

    fn is_by_address(&self) -> bool {
        self.target.service.is_empty()
    }
}

fn through_cluster_ip(namespace: &str) -> ConnectAction {
    ConnectAction::Tunnel(TunnelPlan {
        port: TunnelPort::Application,
        tries_both_ports: false,
        server: Some(AccountPattern::for_namespace(namespace)),
        pod_uid: None,
        membership: Membership::Meshed,
        is_cluster_ip: true,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Describes the plan of a Strict pod at 10.1.0.1, whose directory has the Services of `shop`.
    fn describe(service: &str, address: &str, answer: &Value, is_answer_current: bool) -> String {
        let cluster = json!({
            "serviceNetworks": ["10.96.0.0/16"], "direct": ["10.96.0.1"], "excluded": ["pay/legacy"],
            "tunnelAddresses": ["10.96.0.2:80"],
        });
        let target =
            TunnelTarget { service: service.into(), ..TunnelTarget::for_address(address.parse().unwrap()) };
        let answer: Option<LookupAnswer> = serde_json::from_value(answer.clone()).unwrap();
        let input = PlanInput {
            target: &target,
            port: target.address.port(),
            answer: answer.as_ref(),
            is_answer_current,
            cluster: &serde_json::from_value(cluster).unwrap(),
            namespace: "shop",
            is_member: service.starts_with("shop/"),
            is_own_address: address.starts_with("10.1.0.1:"),
            is_strict: true,
        };
        match input.action() {
            ConnectAction::Tunnel(TunnelPlan { port, server, membership, .. }) => {
                let server = server.map_or("anyone".to_owned(), |server| server.to_string());
                format!(
                    "{server} at {port:?}{}",
                    if membership == Membership::Unknown { " or plaintext" } else { "" }
                )
            }
            ConnectAction::Refuse(_) => "Refuse".to_owned(),
            other => format!("{other:?}"),
        }
    }

    fn pod(account: &str, same_port: bool) -> Value {
        json!({"pod": {"uid": "a", "namespace": "pay", "account": account, "ips": [], "samePort": same_port, "skipPorts": [25]}})
    }

    #[test]
    fn follows_current_answers() {
        let service =
            json!({"service": {"service": {"namespace": "pay", "name": "api"}, "tunnelPorts": [80]}});
        for (name, address, answer, expected) in [
            ("", "10.1.0.2:80", pod("api", true), "pay/api at Application"),
            ("", "10.1.0.2:80", pod("api", false), "pay/api at Sidecar"),
            ("", "10.1.0.2:80", pod("", true), "Refuse"),
            ("", "10.1.0.2:25", pod("api", true), "Plaintext(Plaintext)"),
            ("", "10.1.0.2:15471", pod("api", true), "Direct"),
            ("", "10.1.0.1:80", pod("api", true), "Direct"),
            ("pay/api", "10.1.0.1:80", pod("api", true), "pay/api at Sidecar"),
            ("pay/legacy", "10.1.0.2:80", pod("api", true), "Direct"),
            ("", "10.96.0.3:80", service, "pay/* at Application"),
            ("pay/api", "10.1.0.2:80", json!("unknown"), "Direct"),
            ("shop/web", "10.1.0.2:80", json!("unknown"), "shop/* at Sidecar"),
        ] {
            assert_eq!(describe(name, address, &answer, true), expected, "{name} {address} {answer}");
        }
    }

    #[test]
    fn outage_neither_downgrades_services_nor_blocks_other_addresses() {
        for (name, address, answer, expected) in [
            ("", "10.96.0.1:443", Value::Null, "Direct"),
            ("", "10.96.0.2:80", Value::Null, "shop/* at Application"),
            ("", "10.96.0.3:80", Value::Null, "Refuse"),
            ("", "10.96.0.3:80", json!("unknown"), "Direct"),
            ("", "10.1.0.2:80", Value::Null, "anyone at Sidecar or plaintext"),
            ("", "10.1.0.2:80", json!("unknown"), "anyone at Sidecar or plaintext"),
            ("", "10.1.0.2:80", pod("api", true), "anyone at Application"),
            ("pay/api", "10.1.0.2:80", pod("api", true), "pay/api at Application"),
            ("shop/web", "10.1.0.2:80", Value::Null, "shop/* at Sidecar"),
        ] {
            assert_eq!(describe(name, address, &answer, false), expected, "{name} {address} {answer}");
        }
    }
}
