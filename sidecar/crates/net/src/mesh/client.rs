//! Holds the tunnels and the settings that all of this pod's outbound calls share.

use std::{
    collections::{HashSet, VecDeque},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use crds::{
    config::{MeshAccess, MeshMode},
    mesh::{
        Direction, EdgeKey, EdgeProtocol, EdgeTransport,
        lookup::{LookupAnswer, LookupKey},
    },
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{
    EdgeCounters, EdgeTable, Lookups, TunnelSet, TunnelTarget,
    dial::Dialer,
    plan::{ConnectAction, ConnectPlan, PlanInput},
    pool::TunnelPool,
};
use crate::{
    limits::LogThrottle,
    memory,
    tls::{Account, WorkloadIdentity},
};

/// How long after startup health checks wait for the first certificate.
const IDENTITY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of pods that are remembered as having a tunnel. The oldest are forgotten first.
const MAX_CONFIRMED_PODS: usize = 8192;

/// The client side of all tunnels from this pod.
#[derive(derive_more::Debug)]
#[debug("TunnelClient")]
pub struct TunnelClient {
    identity: WorkloadIdentity,
    identity_deadline: Instant,
    pub(super) pool: TunnelPool,
    pub(super) edges: Arc<EdgeTable>,
    is_strict: AtomicBool,
    allows_downgrade: AtomicBool,
    /// The directory's Services, as `NAMESPACE/NAME`.
    services: ArcSwap<HashSet<Arc<str>>>,
    pub lookups: Arc<Lookups>,
    config_version: AtomicU64,
    confirmed_pods: Mutex<ConfirmedPods>,
    pub(super) log_throttle: LogThrottle,
    pub(super) fallback_log_throttle: LogThrottle,
}

/// The UIDs of the pods that have answered a tunnel. They outlive the backend, which is removed while its
/// pod is not ready.
#[derive(Default)]
struct ConfirmedPods {
    uids: HashSet<Arc<str>>,
    oldest_first: VecDeque<Arc<str>>,
}

impl TunnelClient {
    /// Creates a client for sidecars that accept tunnels on `port`.
    pub fn new(identity: WorkloadIdentity, port: u16, edges: Arc<EdgeTable>, lookups: Arc<Lookups>) -> Self {
        Self {
            pool: TunnelPool::new(Dialer::new(identity.clone(), port)),
            identity,
            identity_deadline: Instant::now() + IDENTITY_TIMEOUT,
            edges,
            is_strict: AtomicBool::new(false),
            allows_downgrade: AtomicBool::new(false),
            services: ArcSwap::default(),
            lookups,
            config_version: AtomicU64::new(0),
            confirmed_pods: Mutex::default(),
            log_throttle: LogThrottle::default(),
            fallback_log_throttle: LogThrottle::default(),
        }
    }

    /// Sets the mode and the directory's Services, as `NAMESPACE/NAME`.
    pub fn configure(&self, access: &MeshAccess, services: HashSet<Arc<str>>) {
        self.services.store(Arc::new(services));
        self.is_strict.store(access.mode() == MeshMode::Strict, Ordering::Relaxed);
        self.allows_downgrade.store(access.allows_downgrade(), Ordering::Relaxed);
        self.config_version.fetch_add(1, Ordering::AcqRel);
    }

    pub fn tunnels(&self) -> &Arc<TunnelSet> {
        &self.pool.dialer.tunnels
    }

    /// Closes and forgets idle tunnels. `interval` is the time since the last call.
    pub fn sweep(&self, interval: Duration) {
        self.tunnels().sweep(interval, memory::level(), &self.lookups);
        self.pool.sweep();
    }

    /// Returns a number that increases whenever [`Self::plan`] may give another result.
    pub(super) fn version(&self) -> u64 {
        self.config_version.load(Ordering::Acquire) + self.lookups.version()
    }

    /// Decides how to reach `port` on a target, from the answers that have arrived so far.
    pub(super) fn plan(&self, target: &TunnelTarget, port: u16, is_own_address: bool) -> ConnectPlan {
        let ip = target.address.ip();
        let lookup =
            self.lookups.covers(ip).then(|| self.lookups.subscribe(LookupKey::Address(ip)).borrow().clone());
        let input = PlanInput {
            target,
            port,
            answer: lookup.as_ref().map_or(Some(&LookupAnswer::Unknown), |lookup| lookup.answer()),
            is_answer_current: lookup
                .as_ref()
                .is_none_or(|lookup| lookup.is_current && self.lookups.is_up_to_date()),
            cluster: &self.lookups.cluster(),
            namespace: &self.account().map(|account| account.namespace).unwrap_or_default(),
            is_member: self.has_service(&target.service),
            is_own_address,
            is_strict: self.is_strict(),
        };
        input.plan()
    }

    pub fn can_tunnel_to_cluster_ip(&self, address: SocketAddr) -> bool {
        let target = TunnelTarget { is_cluster_ip: true, ..TunnelTarget::for_address(address) };
        matches!(self.plan(&target, address.port(), false).action, ConnectAction::Tunnel(_))
    }

    /// Returns the edge for calls that reach no backend, or `None` if the Service is not in the mesh.
    pub fn unsent_edge(&self, service: &str, port: u16, protocol: EdgeProtocol) -> Option<Arc<EdgeCounters>> {
        self.has_service(service).then(|| {
            self.edges.get(EdgeKey {
                direction: Direction::Outbound,
                peer: String::new(),
                service: service.to_owned(),
                port,
                protocol,
                transport: EdgeTransport::NoBackend,
            })
        })
    }

    pub(super) fn is_strict(&self) -> bool {
        self.is_strict.load(Ordering::Relaxed)
    }

    pub(super) fn allows_downgrade(&self) -> bool {
        self.allows_downgrade.load(Ordering::Relaxed)
    }

    /// Returns `true` if the Service is in the directory, or was only left out because that is too large.
    fn has_service(&self, service: &str) -> bool {
        let is_left_out_member = || {
            self.lookups.subscribe_to_service(service).is_some_and(|subscription| {
                matches!(subscription.borrow().answer(), Some(LookupAnswer::Service(record)) if record.is_member)
            })
        };
        self.services.load().contains(service) || !service.is_empty() && is_left_out_member()
    }

    pub(super) fn account(&self) -> Option<Account> {
        self.identity.account()
    }

    pub(super) async fn wait_for_identity(&self) {
        let mut changes = self.identity.subscribe();
        let issued = async { while self.account().is_none() && changes.changed().await.is_ok() {} };
        // After the deadline, the tunnel's error names the missing certificate.
        let _ = timeout_at(self.identity_deadline, issued).await;
    }

    pub(super) fn is_confirmed(&self, pod_uid: &str) -> bool {
        self.confirmed_pods.lock().uids.contains(pod_uid)
    }

    pub(super) fn confirm(&self, pod_uid: &Arc<str>) {
        let mut pods = self.confirmed_pods.lock();
        if pods.uids.insert(Arc::clone(pod_uid)) {
            pods.oldest_first.push_back(Arc::clone(pod_uid));
        }
        if pods.uids.len() > MAX_CONFIRMED_PODS
            && let Some(oldest) = pods.oldest_first.pop_front()
        {
            pods.uids.remove(&oldest);
        }
    }
}

/// Compares by identity, since a sidecar has only one client.
impl PartialEq for TunnelClient {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for TunnelClient {}
