//! The sidecar's share of what a pod asks the scheduler for. Does no I/O.

use crds::{names::SIDECAR_CONTAINER, units::Quantity};
use k8s_openapi::{
    api::core::v1::{Container, PodSpec},
    apimachinery::pkg::api::resource,
};

/// Each resource, and what makes the sidecar request less of it.
const REMEDIES: [(&str, &str); 3] = [
    (
        "ephemeral-storage",
        "lower the cache's `local.capacity`, of which it requests 110 %, or set `local.directory`",
    ),
    ("memory", "lower `injection.resources.requests.memory` or `kv.maxSize`"),
    ("cpu", "lower `injection.resources.requests.cpu`"),
];

#[derive(Debug, Clone)]
pub struct SidecarRequest {
    pub resource: &'static str,
    pub fix: &'static str,
    /// The sidecar's request, as the pod has it.
    pub amount: String,
    /// The requests of the sidecar, and of the containers that run along with it, in thousandths.
    pub own: u128,
    pub others: u128,
}

impl SidecarRequest {
    pub fn find_all(spec: &PodSpec) -> impl Iterator<Item = Self> {
        let lasting =
            spec.init_containers.iter().flatten().filter(|container| container.restart_policy.is_some());
        let (sidecar, others): (Vec<_>, Vec<_>) =
            lasting.chain(&spec.containers).partition(|container| container.name == SIDECAR_CONTAINER);
        REMEDIES.into_iter().filter_map(move |(resource, fix)| {
            let request = |container: &&Container| {
                container.resources.as_ref()?.requests.as_ref()?.get(resource).cloned()
            };
            let amount = sidecar.iter().find_map(request)?;
            let others = others
                .iter()
                .filter_map(request)
                .map(|amount| thousandths(&amount))
                .fold(0, u128::saturating_add);
            Some(Self { resource, fix, own: thousandths(&amount), amount: amount.0, others })
        })
    }
}

pub fn thousandths(amount: &resource::Quantity) -> u128 {
    amount.0.parse().map_or(0, |amount: Quantity| amount.thousandths())
}
