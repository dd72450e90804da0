//! Group membership and peer selection. Each node dials log2(N) + 3 random members, so that updates propagate
//! as fast as in a full mesh and an idle group needs no handshakes.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use super::output::ConnectFailure;

/// Base delay between attempts to dial a member. It doubles with each failure.
const DIAL_BACKOFF_BASE: Duration = Duration::from_secs(1);

/// Maximum delay between attempts while this node has not synced, because its clients are waiting.
const MAX_UNSYNCED_BACKOFF: Duration = Duration::from_secs(4);

/// A connection attempt counts as failed if the driver reports no result within this time.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Membership {
    max_backoff: Duration,
    /// The sorted member addresses, or `None` until discovery first reports them.
    addresses: Option<Arc<[SocketAddr]>>,
    /// Whether the address list may omit members. If so, any node that connects to this one also counts as a
    /// member.
    pub(super) may_be_incomplete: bool,
    /// The state of each member that has been dialed.
    states: BTreeMap<SocketAddr, MemberState>,
}

#[derive(Debug, Default, Clone)]
pub(super) struct MemberState {
    /// Boot ID of the node that last answered at this address.
    pub(super) boot_id: Option<u64>,
    pub(super) is_self: bool,
    /// Whether the member was still in its own initial sync during a completed anti-entropy round with it.
    pub(super) is_in_initial_sync: bool,
    /// Why the last connection attempt failed, or `None` if it succeeded.
    pub(super) last_failure: Option<ConnectFailure>,
    dialing_since: Option<Duration>,
    failures: u32,
    last_failure_at: Duration,
    failing_since: Option<Duration>,
}

impl Membership {
    pub(super) fn new(max_backoff: Duration) -> Self {
        Self { max_backoff, addresses: None, may_be_incomplete: false, states: BTreeMap::new() }
    }

    pub(super) fn set_addresses(&mut self, mut addresses: Arc<[SocketAddr]>, may_be_incomplete: bool) {
        if !addresses.is_sorted() {
            let mut sorted = addresses.to_vec();
            sorted.sort_unstable();
            addresses = sorted.into();
        }
        self.states.retain(|address, _| addresses.binary_search(address).is_ok());
        self.addresses = Some(addresses);
        self.may_be_incomplete = may_be_incomplete;
    }

    pub(super) fn addresses(&self) -> Option<&[SocketAddr]> {
        self.addresses.as_deref()
    }

    /// Returns the number of members, excluding this node.
    pub(super) fn peer_count(&self) -> usize {
        let self_count = self.states.values().filter(|member| member.is_self).count();
        self.addresses().map_or(0, |listed| listed.len() - self_count)
    }

    /// Returns the number of outbound connections to maintain.
    pub(super) fn target_connection_count(&self) -> usize {
        let peers = self.peer_count();
        let logarithm = (peers + 1).next_power_of_two().trailing_zeros() as usize;
        peers.min(logarithm + 3)
    }

    /// Counts the members whose last connection attempt ended in `failure`.
    pub(super) fn failure_count(&self, failure: ConnectFailure) -> usize {
        self.states.values().filter(|member| member.last_failure == Some(failure)).count()
    }

    pub(super) fn failing_addresses(&self) -> Vec<SocketAddr> {
        self.states
            .iter()
            .filter(|(_, member)| member.last_failure.is_some())
            .map(|(address, _)| *address)
            .collect()
    }

    pub(super) fn pending_dial_count(&self) -> usize {
        self.states.values().filter(|member| member.dialing_since.is_some()).count()
    }

    /// Starting at a random index, picks the first member that can be dialed now and satisfies `is_eligible`,
    /// and marks it as being dialed.
    pub(super) fn start_dial(
        &mut self,
        now: Duration,
        offset: usize,
        is_synced: bool,
        is_eligible: impl Fn(SocketAddr, Option<&MemberState>) -> bool,
    ) -> Option<SocketAddr> {
        let listed = self.addresses.clone().filter(|listed| !listed.is_empty())?;
        let max_backoff = if is_synced { self.max_backoff } else { MAX_UNSYNCED_BACKOFF };
        let start = offset % listed.len();
        let rotated = listed[start..].iter().chain(&listed[..start]);
        let chosen = *rotated.into_iter().find(|address| {
            let member = self.states.get(address);
            member.is_none_or(|member| member.can_dial(now, max_backoff)) && is_eligible(**address, member)
        })?;
        self.states.entry(chosen).or_default().dialing_since = Some(now);
        Some(chosen)
    }

    /// Marks a member as being dialed, with little or no backoff. Returns `false` if it cannot be dialed yet.
    pub(super) fn start_urgent_dial(&mut self, now: Duration, address: SocketAddr) -> bool {
        let member = self.states.entry(address).or_default();
        // A refusal is cheap, and a waiting client needs a fresh one.
        let was_refused = member.last_failure == Some(ConnectFailure::NotRunning);
        let can_dial = member.can_dial(now, if was_refused { Duration::ZERO } else { DIAL_BACKOFF_BASE });
        if can_dial {
            member.dialing_since = Some(now);
        }
        can_dial
    }

    /// Fails connection attempts that have exceeded [`DIAL_TIMEOUT`].
    pub(super) fn expire_pending_dials(&mut self, now: Duration) {
        for member in self
            .states
            .values_mut()
            .filter(|member| member.dialing_since.is_some_and(|since| now >= since + DIAL_TIMEOUT))
        {
            member.record_failure(now, ConnectFailure::Unreachable);
        }
    }

    pub(super) fn record_connected(&mut self, address: SocketAddr) {
        if let Some(member) = self.states.get_mut(&address) {
            member.dialing_since = None;
        }
    }

    pub(super) fn record_failure(&mut self, address: SocketAddr, now: Duration, failure: ConnectFailure) {
        if let Some(member) = self.states.get_mut(&address) {
            member.record_failure(now, failure);
        }
    }

    /// Records the `Hello` from a dialed member. Returns the previous boot ID at that address if it has
    /// changed.
    pub(super) fn record_hello(&mut self, address: SocketAddr, boot_id: u64, is_self: bool) -> Option<u64> {
        let member = self.states.get_mut(&address)?;
        let is_unsynced = member.is_in_initial_sync && member.boot_id == Some(boot_id);
        let updated = MemberState {
            boot_id: Some(boot_id),
            is_self,
            is_in_initial_sync: is_unsynced,
            ..MemberState::default()
        };
        std::mem::replace(member, updated).boot_id.filter(|previous| *previous != boot_id)
    }

    pub(super) fn get(&self, address: SocketAddr) -> Option<&MemberState> {
        self.states.get(&address)
    }

    pub(super) fn address_of(&self, boot_id: u64) -> Option<SocketAddr> {
        self.states.iter().find(|(_, member)| member.boot_id == Some(boot_id)).map(|(address, _)| *address)
    }

    pub(super) fn get_mut(&mut self, address: SocketAddr) -> Option<&mut MemberState> {
        self.states.get_mut(&address)
    }

    /// Iterates over all members except this node. Yields `None` for a member that has never been dialed.
    pub(super) fn iter(&self) -> impl Iterator<Item = Option<&MemberState>> {
        let listed = self.addresses().unwrap_or_default().iter();
        listed
            .map(|address| self.states.get(address))
            .filter(|member| !member.is_some_and(|member| member.is_self))
    }
}

impl MemberState {
    /// Returns the time at which the member was declared absent, or `None` if it was not. That happens once
    /// all attempts to reach it have failed for `absence_timeout`.
    pub(super) fn declared_absent_at(&self, absence_timeout: Duration) -> Option<Duration> {
        self.failing_since.map(|since| since + absence_timeout).filter(|since| self.last_failure_at >= *since)
    }

    /// Returns whether the member has refused a connection since `time`.
    pub(super) fn was_stopped_after(&self, time: Duration) -> bool {
        self.last_failure == Some(ConnectFailure::NotRunning) && self.last_failure_at >= time
    }

    /// Returns whether attempts to reach the member have failed for `timeout`, and did so again recently.
    pub(super) fn is_unreachable(&self, now: Duration, timeout: Duration) -> bool {
        self.last_failure != Some(ConnectFailure::NotRunning)
            && self.declared_absent_at(timeout).is_some()
            && now < self.last_failure_at + timeout
    }

    /// Returns whether the last attempt to reach the member failed, or the current one has taken `timeout`.
    pub(super) fn is_unresponsive(&self, now: Duration, timeout: Duration) -> bool {
        self.last_failure == Some(ConnectFailure::Unreachable)
            || self.last_failure == Some(ConnectFailure::Rejected) && self.failures > 1
            || self.dialing_since.is_some_and(|since| now >= since + timeout)
    }

    fn can_dial(&self, now: Duration, max_backoff: Duration) -> bool {
        let backoff = (DIAL_BACKOFF_BASE * 2u32.pow(self.failures.min(10))).min(max_backoff);
        !self.is_self
            && self.dialing_since.is_none()
            && (self.failures == 0 || now >= self.last_failure_at + backoff)
    }

    fn record_failure(&mut self, now: Duration, failure: ConnectFailure) {
        self.last_failure = Some(failure);
        self.dialing_since = None;
        self.failures = self.failures.saturating_add(1);
        self.last_failure_at = now;
        self.failing_since.get_or_insert(now);
    }
}
