//! Picks a backend in a site with session affinity.

use std::{sync::Arc, time::Duration};

use super::{BackendPicker, SiteTiers};
use crate::balance::{
    Backend,
    affinity::{AffinitySession, rendezvous_hash_rank},
    shared::SharedBalancerState,
    tier::Tier,
    zone,
};

/// The session affinity of one site.
#[derive(Clone)]
pub(super) struct SiteAffinity {
    session: Arc<AffinitySession>,
    timeout: Duration,
}

impl SiteAffinity {
    /// Creates the affinity state for a site, reusing the session of the previous picker if there is one.
    pub(super) fn for_site(site: &Arc<str>, timeout: Duration, shared: &SharedBalancerState) -> Self {
        let session = shared.affinity_sessions.get_or_insert_with(Arc::clone(site), AffinitySession::new);
        Self { session, timeout }
    }

    /// Returns the backend that the session is pinned to. The session moves to another backend only when the
    /// pinned one leaves rotation.
    ///
    /// If the pinned backend is at capacity, recently failed to connect or was already tried, a substitute is
    /// returned. The substitute is the same each time.
    #[cold]
    #[inline(never)]
    pub(super) fn pick<D>(
        &self,
        picker: &BackendPicker<D>,
        site: &SiteTiers,
        allowed: &dyn Fn(&Backend<D>) -> bool,
    ) -> Option<usize> {
        let Self { session, timeout } = self;
        let seed = session.touch_and_get_seed(*timeout);
        let id = |index: usize| picker.backends[index].id;
        let by_rank = |index: &usize| rendezvous_hash_rank(seed, id(*index));
        let active_tiers =
            site.tiers.iter().take(if site.local_traffic_permille < zone::PERMILLE { 2 } else { 1 });
        let pinned = active_tiers.flat_map(Tier::backends).find(|index| session.is_pinned_to(id(*index)));
        let pinned = pinned.or_else(|| {
            let leaves_zone = (seed % zone::PERMILLE as u64) as usize >= site.local_traffic_permille;
            let index = site.tiers.get(usize::from(leaves_zone))?.backends().max_by_key(by_rank)?;
            session.pin(id(index));
            Some(index)
        });
        let is_eligible = |index: &usize| allowed(&picker.backends[*index]) && !picker.is_at_capacity(*index);
        let substitute = |tier: &Tier| tier.backends().filter(is_eligible).max_by_key(by_rank);
        pinned.filter(is_eligible).or_else(|| site.tiers.iter().find_map(substitute))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::balance::{
        BackendSet, BalancerConfig, Endpoint, HealthStatus, PickHint, PickResult, member::BackendSnapshot,
        picker::SiteSnapshot,
    };

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A fake listener whose backends are identified by their port, from 0 to 15.
    struct TestListener {
        shared: Arc<SharedBalancerState>,
        backends: Vec<Arc<Backend<()>>>,
        picker: BackendPicker<()>,
    }

    impl TestListener {
        fn new(ports: &[u16]) -> Self {
            let backend = |port: u16| {
                let address = ([127, 0, 0, 1], port).into();
                Arc::new(Backend::new("main".into(), address, None, Arc::default(), Default::default()))
            };
            let backends = (0..16).map(backend).collect();
            let mut listener = Self { shared: Arc::default(), backends, picker: BackendPicker::default() };
            listener.rebuild_picker(ports, None);
            listener
        }

        fn rebuild_picker(&mut self, ports: &[u16], terminating: Option<u16>) {
            let endpoint = |port: &u16| Endpoint {
                terminating: terminating == Some(*port),
                ..Endpoint::new(([127, 0, 0, 1], *port))
            };
            let member = |port: &u16| BackendSnapshot {
                backend: Arc::clone(&self.backends[usize::from(*port)]),
                health: HealthStatus::Up,
                check_failure: None,
                failing_since: None,
                ejected: false,
                weight: 1,
            };
            let endpoints = ports.iter().map(endpoint).collect();
            let set = BackendSet { endpoints, affinity_timeout: Some(TIMEOUT), ..BackendSet::default() };
            let site = SiteSnapshot {
                is_pending: false,
                name: "main".into(),
                backend_set: Arc::new(set),
                backend_snapshots: ports.iter().map(member).collect(),
            };
            let config: crds::config::HttpListener =
                serde_yaml::from_str("{name: a, port: 1, sites: []}").unwrap();
            self.picker = BackendPicker::build(&[site], &BalancerConfig::from(&config), &self.shared);
        }

        /// Returns the port of the only backend that 50 picks reach.
        fn pick(&self, tried: Option<u16>) -> u16 {
            let port = |backend: &Backend<()>| backend.address.ip().unwrap().port();
            let was_tried = |backend: &Backend<()>| Some(port(backend)) == tried;
            let pick = |_| match self.picker.pick(&PickHint::default(), was_tried, |n| fastrand::usize(..n)) {
                PickResult::Backend(index) => port(&self.picker.backends[index]),
                other => panic!("{other:?}"),
            };
            let mut ports: BTreeSet<u16> = (0..50).map(pick).collect();
            assert_eq!(ports.len(), 1, "{ports:?}");
            ports.pop_first().unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn affinity_survives_scale_up() {
        let mut listener = TestListener::new(&[0, 1]);
        let pinned = listener.pick(None);
        listener.rebuild_picker(&Vec::from_iter(0..16), None);
        assert_eq!(listener.pick(None), pinned);
    }

    #[tokio::test(start_paused = true)]
    async fn affinity_survives_retry() {
        let listener = TestListener::new(&[0, 1, 2, 3]);
        let pinned = listener.pick(None);
        assert_ne!(listener.pick(Some(pinned)), pinned);
        assert_eq!(listener.pick(None), pinned);
    }

    #[tokio::test(start_paused = true)]
    async fn affinity_leaves_terminating_backend() {
        let mut listener = TestListener::new(&[0, 1, 2]);
        let first = listener.pick(None);
        listener.rebuild_picker(&[0, 1, 2], Some(first));
        let second = listener.pick(None);
        assert_ne!(second, first);
        listener.rebuild_picker(&[0, 1, 2], None);
        assert_eq!(listener.pick(None), second);
    }

    #[tokio::test(start_paused = true)]
    async fn affinity_expires_only_when_idle() {
        let listener = TestListener::new(&[0, 1, 2, 3]);
        for (idle, moves) in [(TIMEOUT, false), (TIMEOUT + Duration::from_secs(1), true)] {
            let mut ports = BTreeSet::new();
            for _ in 0..40 {
                ports.insert(listener.pick(None));
                tokio::time::advance(idle).await;
            }
            assert_eq!(ports.len() > 1, moves, "{idle:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn affinity_spreads_pods() {
        let ports: BTreeSet<u16> = (0..100).map(|_| TestListener::new(&[0, 1, 2]).pick(None)).collect();
        assert_eq!(ports.len(), 3);
    }

    #[test]
    fn affinity_disables_rebalancing() {
        assert_eq!(TestListener::new(&[0, 1]).picker.traffic_shares().count(), 0);
    }
}
