//! Topology-aware routing: prefers the local node or zone, like `trafficDistribution` on a Kubernetes
//! Service.
//!
//! Local backends receive all requests while at least 70% of them are available. Below that, their share
//! falls proportionally and the rest spills over to other zones. The [feedback](super::feedback) of the answers may
//! lower it further.

use crds::config::TrafficDistribution;

use super::{Endpoint, member::BackendSnapshot, set::Proximity};

/// The denominator of traffic shares, which are expressed in thousandths.
pub(super) const PERMILLE: usize = 1_000;

/// Percentage of local backends that must be available to keep all traffic local. Matches Envoy's
/// overprovisioning factor of 1.4.
const SPILLOVER_THRESHOLD_PERCENT: usize = 70;

/// Defines which backends are local and how much of the traffic they get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LocalitySplit {
    criterion: LocalityCriterion,
    /// Share of requests that go to local backends, in thousandths.
    pub(super) local_traffic_permille: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LocalityCriterion {
    NoPreference,
    NodeHint,
    ZoneHint,
    Zone,
}

impl LocalitySplit {
    /// Returns `true` if the endpoint is local. Without a locality preference, all endpoints are.
    pub(super) fn is_local(&self, endpoint: &Endpoint) -> bool {
        match self.criterion {
            LocalityCriterion::NoPreference => true,
            LocalityCriterion::NodeHint => endpoint.node_hint == Proximity::Local,
            LocalityCriterion::ZoneHint => endpoint.zone_hint == Proximity::Local,
            LocalityCriterion::Zone => endpoint.zone_proximity == Proximity::Local,
        }
    }
}

/// Computes the locality split for one site. `members` and `endpoints` must be in the same order.
pub(super) fn locality_split<D>(
    distribution: TrafficDistribution,
    members: &[BackendSnapshot<D>],
    endpoints: &[Endpoint],
) -> LocalitySplit {
    let criterion = select_criterion(distribution, endpoints);
    let all_local = LocalitySplit { criterion, local_traffic_permille: PERMILLE };
    let local = || {
        let all = members.iter().zip(endpoints);
        all.filter(|(member, endpoint)| {
            all_local.is_local(endpoint) && !endpoint.terminating && member.weight > 0
        })
    };
    let serving = local().filter(|(member, _)| member.health.is_usable() && !member.ejected).count();
    let local_permille =
        (serving * 100 * PERMILLE).checked_div(local().count() * SPILLOVER_THRESHOLD_PERCENT).unwrap_or(0);
    LocalitySplit { criterion, local_traffic_permille: local_permille.min(PERMILLE) }
}

/// Selects how locality is determined. As in kube-proxy, hints apply only if every endpoint has one and at
/// least one is local. Node hints take precedence over zone hints.
fn select_criterion(distribution: TrafficDistribution, endpoints: &[Endpoint]) -> LocalityCriterion {
    let serving = || endpoints.iter().filter(|endpoint| !endpoint.terminating);
    let has_usable_hints = |hint: fn(&Endpoint) -> Proximity| {
        serving().all(|endpoint| hint(endpoint) != Proximity::Unknown)
            && serving().any(|endpoint| hint(endpoint) == Proximity::Local)
    };
    match distribution {
        TrafficDistribution::None => LocalityCriterion::NoPreference,
        _ if has_usable_hints(|endpoint| endpoint.node_hint) => LocalityCriterion::NodeHint,
        _ if has_usable_hints(|endpoint| endpoint.zone_hint) => LocalityCriterion::ZoneHint,
        TrafficDistribution::PreferSameZone
            if serving().any(|endpoint| endpoint.zone_proximity == Proximity::Local) =>
        {
            LocalityCriterion::Zone
        }
        TrafficDistribution::PreferSameZone | TrafficDistribution::Auto => LocalityCriterion::NoPreference,
    }
}
