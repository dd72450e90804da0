//! Finds the NetworkPolicies that break the mesh, or that the mesh weakens.
//!
//! The findings are notes, because the network plugin may not enforce NetworkPolicies, or may have further ones.

mod issuer;
mod rule;

use std::ops::RangeInclusive;

use crds::{
    mesh::MeshCapture,
    names::{ADMIN_PORT, CACHE_GROUP_PORT, KV_PEERS_PORT, MESH_TUNNEL_PORT},
    settings::MeshDefault,
    units::CallerPattern,
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::{Api, Client, api::ListParams};
use operator_diagnosis::traffic::SurveyedPod;

use self::{
    issuer::Issuer,
    rule::{Isolation, PeerRule, Side},
};
use super::pods::group_by_problem;
use crate::finding::Finding;

const TUNNEL_PORT: RangeInclusive<u16> = MESH_TUNNEL_PORT..=MESH_TUNNEL_PORT;
const ALL_PORTS: RangeInclusive<u16> = 1..=u16::MAX;
const DNS_PORT: u16 = 53;

/// Checks the meshed `pods` of a namespace. `policies` are proposed ones, which replace the cluster's.
pub(super) async fn check_network_policies(
    client: Option<&Client>,
    namespace: &str,
    mut policies: Vec<NetworkPolicy>,
    pods: &[&SurveyedPod],
) -> Vec<Finding> {
    let mut issuer = Issuer::default();
    if let Some(client) = client {
        let mut stored = match Api::<NetworkPolicy>::namespaced(client.clone(), namespace)
            .list(&ListParams::default())
            .await
        {
            Ok(stored) => stored.items,
            Err(error) => return vec![Finding::unknown("NetworkPolicies", &error)],
        };
        stored.retain(|stored| policies.iter().all(|policy| policy.metadata.name != stored.metadata.name));
        policies.extend(stored);
        if pods.iter().any(|pod| !Isolation::new(&policies, pod, Side::Egress).policies.is_empty()) {
            issuer = Issuer::find(client).await.unwrap_or_default();
        }
    }
    let problems = group_by_problem(pods, |pod| {
        let sides = [Side::Ingress, Side::Egress].into_iter();
        sides
            .flat_map(|side| SideCheck { pod, side, neighbors: pods, issuer: &issuer }.run(&policies))
            .collect()
    });
    problems
        .map(|((before, after), pods)| Finding::note(format!("NetworkPolicy {before} of {pods}{after}")))
        .collect()
}

/// Checks the ingress or egress of one pod.
struct SideCheck<'a> {
    pod: &'a SurveyedPod,
    side: Side,
    /// The meshed pods of the namespace.
    neighbors: &'a [&'a SurveyedPod],
    issuer: &'a Issuer,
}

impl SideCheck<'_> {
    /// Returns each problem as the text before and after the names of the pods.
    fn run(&self, policies: &[NetworkPolicy]) -> Vec<(String, String)> {
        let isolation = Isolation::new(policies, self.pod, self.side);
        let side = self.side.as_str();
        let mut problems = Vec::new();
        for rule in &isolation.rules {
            let (verb, effect) = if !isolation.admits_peer_of(rule, &TUNNEL_PORT)
                && self.needs_tunnel_port(rule)
            {
                (
                    "blocks",
                    "so meshed calls fail. With mode: Permissive, they fail between running pods that have \
                  used a tunnel, and are otherwise plaintext: add the port to the rule, or recreate the pods with \
                  capture: Redirect, which does not need it",
                )
            } else if rule.admits(&TUNNEL_PORT)
                && !isolation.admits_peer_of(rule, &ALL_PORTS)
                && !self.are_ports_limited(rule)
            {
                (
                    "admits",
                    "which lets meshed callers reach every port: set `ports` in mesh.allow and use Strict mode, or \
                  remove the port once both ends are new pods with capture: Redirect",
                )
            } else {
                continue;
            };
            problems.push((
                format!("{} {verb} port {MESH_TUNNEL_PORT} in the {side}", rule.policy),
                format!(" ({}), {effect}", rule.describe()),
            ));
        }
        if self.side == Side::Egress
            && !isolation.policies.is_empty()
            && !isolation.rules.iter().any(|rule| self.issuer.may_be_admitted_by(rule, self.pod.namespace()))
        {
            let names = Vec::from_iter(isolation.policies).join(", ");
            problems.push((
                format!("{names} blocks the operator's port {} in the {side}", self.issuer.port()),
                ", so sidecars can neither get a certificate nor look up addresses: allow that TCP port"
                    .to_owned(),
            ));
        }
        problems
    }

    fn peers(&self, rule: &PeerRule<'_>) -> Vec<&SurveyedPod> {
        self.neighbors.iter().copied().filter(|pod| rule.includes(pod, None)).collect()
    }

    /// Returns `true` if the rule admits calls that cannot be tunneled to the application's own port.
    fn needs_tunnel_port(&self, rule: &PeerRule<'_>) -> bool {
        let lacks_same_port = |pod: &SurveyedPod| pod.mesh.capture != Some(MeshCapture::Transparent);
        let peers = self.peers(rule);
        if rule.has_ip_block() && peers.is_empty() {
            return false;
        }
        match self.side {
            Side::Ingress => {
                rule.lists_port_besides(&[ADMIN_PORT, CACHE_GROUP_PORT, KV_PEERS_PORT])
                    && lacks_same_port(self.pod)
            }
            Side::Egress => {
                rule.lists_port_besides(&[
                    ADMIN_PORT,
                    CACHE_GROUP_PORT,
                    KV_PEERS_PORT,
                    DNS_PORT,
                    self.issuer.port(),
                ]) && (lacks_same_port(self.pod) && peers.is_empty()
                    || peers.into_iter().any(lacks_same_port))
            }
        }
    }

    fn are_ports_limited(&self, rule: &PeerRule<'_>) -> bool {
        match self.side {
            Side::Ingress => limits_ports(self.pod, rule.peer_namespace()),
            Side::Egress => {
                let peers = self.peers(rule);
                !peers.is_empty() && peers.iter().all(|peer| limits_ports(peer, Some(self.pod.namespace())))
            }
        }
    }
}

/// Returns `true` if enforced rules limit the ports of `callee` for every caller, or for those of one namespace.
fn limits_ports(callee: &SurveyedPod, caller_namespace: Option<&str>) -> bool {
    let may_match = |from: &CallerPattern| {
        let pair = from.resolve(callee.namespace()).zip(caller_namespace);
        pair.is_none_or(|(pattern, namespace)| pattern.to_string().split('/').next() == Some(namespace))
    };
    let is_restricted = callee.allow_rules().next().is_some()
        || callee.access().is_some_and(|access| access.default == MeshDefault::Deny);
    let mut unlimited = callee.allow_rules().filter(|rule| rule.ports.is_empty());
    callee.is_strict()
        && is_restricted
        && !unlimited.any(|rule| !rule.networks.is_empty() || rule.from.iter().any(may_match))
}
