//! Takes the backends of a mesh's Service from the operator. Without the operator, they come from the API
//! server. Without both, tunnels go through the cluster IP if they can, and otherwise to the last endpoints.

use std::{ops::Range, time::Duration};

use crds::mesh::lookup::{LookupAnswer, LookupKey};
use sidecar_net::mesh::{Lookup, Subscription, TunnelClient};
use tokio::time::timeout;

use super::{ServiceWatch, publish_merged, slices, watch_service};

/// How long working endpoints are kept without the operator. It covers a restart, and spreads the load on the
/// API server.
const GRACE_PERIOD_MILLIS: Range<u64> = 5_000..15_000;
/// How long the API server may take to list the endpoints in the operator's place.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);
/// This many pods of a Service are looked up in advance, so that they are known in an outage.
const MAX_PREFETCHED_PODS: usize = 32;

/// A watch that asks the operator first.
pub(in crate::discovery) struct ServiceLookup<'a> {
    pub(in crate::discovery) tunnels: &'a TunnelClient,
    pub(in crate::discovery) watch: ServiceWatch<'a>,
}

impl ServiceLookup<'_> {
    /// Publishes the backends until the future is dropped.
    pub(in crate::discovery) async fn run(&self) {
        let ServiceWatch { service, fallback, .. } = self.watch;
        let lookups = &self.tunnels.lookups;
        let key = LookupKey::Endpoints(format!("{}/{}", service.namespace, service.name));
        let mut subscription = lookups.subscribe(key.clone());
        lookups.get(key).await;
        let mut changes = lookups.changes();
        loop {
            let lookup = subscription.borrow_and_update().clone();
            let _pods = lookup.is_current.then(|| self.publish(&lookup));
            let has_changed = || subscription.has_changed().unwrap_or(false);
            let is_usable = || {
                lookups.is_up_to_date()
                    && matches!(subscription.borrow().current_answer(), Some(LookupAnswer::Endpoints(_)))
            };
            if is_usable() {
                fallback.record_recovery();
                while is_usable() && !has_changed() && changes.changed().await.is_ok() {}
                continue;
            }
            tokio::select! {
                () = async { while !is_usable() && changes.changed().await.is_ok() {} } => {}
                () = Box::pin(self.run_without_operator(&lookup)) => return,
            }
        }
    }

    async fn run_without_operator(&self, last: &Lookup) {
        let Self { tunnels, watch: ServiceWatch { service, fallback, .. } } = self;
        if !tunnels.lookups.is_up_to_date() || !last.is_current {
            let grace_period = Duration::from_millis(fastrand::u64(GRACE_PERIOD_MILLIS));
            let _ = timeout(grace_period, fallback.wait_until_no_reachable_endpoint()).await;
        }
        let without_api_server = async {
            if timeout(LIST_TIMEOUT, fallback.wait_for_recovery()).await.is_ok() {
                return;
            }
            match service.cluster_address.filter(|address| tunnels.can_tunnel_to_cluster_ip(*address)) {
                Some(address) => fallback.use_cluster_ip(address),
                None => drop(self.publish(last)),
            }
        };
        tokio::join!(without_api_server, watch_service(self.watch));
    }

    /// Publishes the endpoints in an answer, and returns the subscriptions to their pods.
    fn publish(&self, lookup: &Lookup) -> Vec<Subscription> {
        let Some(LookupAnswer::Endpoints(all)) = lookup.answer() else { return Vec::new() };
        let ServiceWatch { service, locality, publisher, .. } = self.watch;
        let extract = |slice| slices::extract_endpoints(slice, service, locality);
        let parts: Vec<_> = all.values().flatten().map(extract).collect();
        publish_merged(service, parts.iter(), &publisher.without_persistence());
        let addresses =
            parts.iter().flat_map(|part| &part.endpoints).filter_map(|endpoint| endpoint.address.ip());
        let lookups = &self.tunnels.lookups;
        addresses
            .take(MAX_PREFETCHED_PODS)
            .map(|address| lookups.subscribe(LookupKey::Address(address.ip())))
            .collect()
    }
}
