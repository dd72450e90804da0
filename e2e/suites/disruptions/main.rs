//! Guarantees that must hold while parts of the cluster are down or changing. Each scenario has exclusive use
//! of the cluster.

mod api_server;
mod certificates;
mod chaos;
mod identity;
mod killer;
mod mesh;
mod missed;
mod operator_outage;
mod outage;
mod relay;
mod releases;
mod rollout;
mod upgrade;

/// Chart values that several scenarios share, so that they need only one rollout.
const OPTIONAL_FEATURES: &[&str] = &["eviction.enabled=true", "relay.enabled=true"];
