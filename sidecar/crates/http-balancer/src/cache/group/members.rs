//! The members of a group, their health, and their order for each range.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crds::{
    config::{self, BackendSource},
    units::ListenAddress,
};
use parking_lot::Mutex;
use sidecar_core::{
    balance::{BackendSet, Endpoint, stable_hash},
    discovery::BackendSetReceiver,
};
use sidecar_net::is_local_address;
use tokio::time::{Instant, timeout_at};

use super::protocol::MemberError;

/// How long after the start reads wait for discovery to list this sidecar. Pods that start together would otherwise
/// each download a copy before they learn of the others.
const MAX_JOIN_WAIT: Duration = Duration::from_secs(5);
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The backoff for a pod of another workload, and how long a failure is reported.
const ERROR_TTL: Duration = Duration::from_secs(600);
const FAILURES_BEFORE_REPORT: u32 = 3;

#[derive(Debug)]
pub(super) struct MemberList {
    endpoints: BackendSetReceiver,
    /// The address of this sidecar's socket, or `None` if it listens on all.
    own_ip: Option<IpAddr>,
    port: u16,
    /// Whether all members are fixed addresses, so that discovery will add none.
    is_static: bool,
    is_reader: bool,
    join_deadline: Instant,
    snapshot: Mutex<Snapshot>,
}

#[derive(Debug, Default)]
struct Snapshot {
    endpoints: Arc<BackendSet>,
    members: Arc<[Arc<Member>]>,
}

#[derive(Debug)]
pub(in crate::cache) struct Member {
    pub(in crate::cache) address: SocketAddr,
    pod_uid: Option<Arc<str>>,
    /// The zone in the member's EndpointSlice.
    listed_zone: Option<Arc<str>>,
    /// The zone in the member's last reply, which is all that is known of an address or a DNS name.
    announced_zone: Mutex<Option<Arc<str>>>,
    /// Whether the member is this sidecar.
    pub(in crate::cache) is_local: bool,
    address_hash: u64,
    /// The ID of the member's disk, or else `address_hash`. It is 0 until the member has answered.
    id: AtomicU64,
    health: Mutex<Health>,
}

#[derive(Debug, Default)]
struct Health {
    answered_at: Option<Instant>,
    failure: Option<Failure>,
}

#[derive(Debug)]
struct Failure {
    error: MemberError,
    count: u32,
    retry_at: Instant,
    is_probing: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Availability {
    Usable,
    Skipped,
    /// The member has timed out, so the caller must check it in the background, where that delays no read.
    NeedsProbe,
}

impl MemberList {
    pub(super) fn new(settings: &config::CacheGroup, is_reader: bool, endpoints: BackendSetReceiver) -> Self {
        let is_static =
            settings.members.iter().all(|member| matches!(member.source, BackendSource::Addresses(_)));
        Self {
            endpoints,
            own_ip: settings.address.as_ref().and_then(ListenAddress::ip).filter(|ip| !ip.is_unspecified()),
            port: settings.port,
            is_static,
            is_reader,
            join_deadline: Instant::now() + MAX_JOIN_WAIT,
            snapshot: Mutex::default(),
        }
    }

    pub(super) fn current(&self) -> Arc<[Arc<Member>]> {
        let mut snapshot = self.snapshot.lock();
        let endpoints = Arc::clone(&self.endpoints.borrow());
        if !Arc::ptr_eq(&endpoints, &snapshot.endpoints) {
            let known: HashMap<_, _> =
                snapshot.members.iter().map(|member| (member.address, member)).collect();
            let members = endpoints.endpoints.iter().filter_map(|endpoint| {
                let mut address = endpoint.address.ip()?;
                if endpoint.service.is_some() {
                    address.set_port(self.port);
                }
                let unchanged = known.get(&address).filter(|member| {
                    member.pod_uid == endpoint.pod_uid && member.listed_zone == endpoint.zone_name
                });
                Some(match unchanged {
                    Some(member) => Arc::clone(member),
                    None => Arc::new(self.new_member(address, endpoint)),
                })
            });
            *snapshot = Snapshot { members: members.collect(), endpoints };
            if self.is_static
                && !self.is_reader
                && !snapshot.members.is_empty()
                && !snapshot.members.iter().any(|member| member.is_local)
            {
                tracing::warn!(
                    "cache.group.members does not list this sidecar, so the group does not use its disk; add its \
                     address with port {}, or correct cache.group.port",
                    self.port
                );
            }
        }
        Arc::clone(&snapshot.members)
    }

    fn new_member(&self, address: SocketAddr, endpoint: &Endpoint) -> Member {
        let is_own_ip = self.own_ip.map_or_else(|| is_local_address(address.ip()), |own| own == address.ip());
        Member {
            address,
            pod_uid: endpoint.pod_uid.clone(),
            listed_zone: endpoint.zone_name.clone(),
            announced_zone: Mutex::default(),
            is_local: !self.is_reader && is_own_ip && address.port() == self.port,
            address_hash: stable_hash(address.to_string().as_bytes()),
            id: AtomicU64::new(0),
            health: Mutex::default(),
        }
    }

    pub(super) async fn wait_until_joined(&self) {
        let mut changes = self.endpoints.clone();
        while Instant::now() < self.join_deadline
            && !self.has_joined()
            && matches!(timeout_at(self.join_deadline, changes.changed()).await, Ok(Ok(())))
        {}
    }

    pub(super) fn has_joined(&self) -> bool {
        self.current().iter().any(|member| member.is_local || self.is_static || self.is_reader)
    }

    /// Returns the members that [may be in](Member::may_be_in) `zone`.
    pub(super) fn in_zone(&self, zone: Option<&str>) -> Vec<Arc<Member>> {
        self.current().iter().filter(|member| member.may_be_in(zone)).cloned().collect()
    }

    /// Orders the members of `zone` by rendezvous hashing. The first is the owner. The next ones were the owners
    /// before it joined, and take over when it fails.
    pub(super) fn rank(&self, placement_hash: u64, zone: Option<&str>) -> Vec<Arc<Member>> {
        let mut members = self.in_zone(zone);
        members
            .sort_by_cached_key(|member| stable_hash(&(member.rank_hash() ^ placement_hash).to_be_bytes()));
        members
    }
}

impl Member {
    fn rank_hash(&self) -> u64 {
        if self.is_identified() { self.id.load(Relaxed) } else { self.address_hash }
    }

    pub(super) fn is_identified(&self) -> bool {
        self.id.load(Relaxed) != 0
    }

    pub(super) fn zone(&self) -> Option<Arc<str>> {
        self.listed_zone.clone().or_else(|| self.announced_zone.lock().clone())
    }

    /// Returns `false` only if both zones are known and differ. A member of unknown zone stays in use, because it may
    /// only be waiting for its upgrade.
    pub(super) fn may_be_in(&self, zone: Option<&str>) -> bool {
        zone.is_none_or(|zone| self.zone().is_none_or(|own| *own == *zone))
    }

    pub(super) fn identify(&self, disk_id: Option<u64>, zone: Option<&str>) {
        *self.announced_zone.lock() = zone.map(Arc::from);
        self.id.store(disk_id.unwrap_or(self.address_hash), Relaxed);
    }

    pub(super) fn check_availability(&self) -> Availability {
        match &mut self.health.lock().failure {
            Some(failure) if Instant::now() < failure.retry_at => Availability::Skipped,
            Some(failure) if failure.error == MemberError::TimedOut => {
                // The probe's result replaces this time, unless the probe is canceled.
                failure.retry_at = Instant::now() + MAX_BACKOFF;
                failure.is_probing = true;
                Availability::NeedsProbe
            }
            _ => Availability::Usable,
        }
    }

    pub(super) fn record_answer(&self) {
        *self.health.lock() = Health { answered_at: Some(Instant::now()), failure: None };
    }

    /// Records a sign of life other than the answer to a lookup.
    pub(super) fn record_activity(&self) {
        self.health.lock().answered_at = Some(Instant::now());
    }

    pub(super) fn has_answered_since(&self, time: Instant) -> bool {
        self.health.lock().answered_at.is_some_and(|answered_at| answered_at >= time)
    }

    /// Starts a backoff. Returns `false` if a concurrent request has just done so.
    pub(super) fn record_failure(&self, error: &MemberError) -> bool {
        let failure = &mut self.health.lock().failure;
        if failure.as_ref().is_some_and(|failure| Instant::now() < failure.retry_at && !failure.is_probing) {
            return false;
        }
        let earlier = failure.as_ref().map_or(0, |failure| failure.count);
        let backoff = match error {
            MemberError::OtherAccount => ERROR_TTL,
            _ => MIN_BACKOFF.saturating_mul(2_u32.saturating_pow(earlier)).min(MAX_BACKOFF),
        };
        let retry_at = Instant::now() + backoff;
        *failure = Some(Failure { error: error.clone(), count: earlier + 1, retry_at, is_probing: false });
        true
    }

    pub(super) fn has_failed(&self) -> bool {
        self.health.lock().failure.is_some()
    }

    /// Returns the error of a member that has failed repeatedly and recently.
    pub(super) fn lasting_error(&self) -> Option<MemberError> {
        let health = self.health.lock();
        let failure = health.failure.as_ref()?;
        (failure.count >= FAILURES_BEFORE_REPORT && failure.retry_at.elapsed() < ERROR_TTL)
            .then(|| failure.error.clone())
    }
}
