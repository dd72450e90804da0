//! Decides when a node that starts has the group's data. A rollout stops the old pods once the new ones are ready, so a
//! node is not ready while a member may have data that it lacks.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use super::{
    Node,
    members::Membership,
    output::ConnectFailure,
    status::{Completeness, Readiness},
};
use crate::clock::Now;

/// Factor by which a limit on the wait is extended while a synced peer is connected, since a copy takes time.
const INITIAL_SYNC_TIMEOUT_MULTIPLIER: u32 = 4;

/// What discovery knows about a member's pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodState {
    /// Its sidecar runs, so a refused connection may be the work of a firewall.
    Ready,
    /// It is being deleted, as are the pods of a lost node.
    Terminating,
}

#[derive(Debug, Clone, getset::CopyGetters, Default)]
pub(super) struct StartupState {
    pub(super) started_at: Duration,
    #[getset(get_copy = "pub(super)")]
    readiness: Readiness,
    /// Whether this node has all data that the group had when the node joined. If so, new peers may use it
    /// for their initial sync.
    #[getset(get_copy = "pub(super)")]
    is_synced: bool,
    pub(super) accepts_early_writes: bool,
    /// Whether a synced peer has more data than this node can hold.
    pub(super) is_too_small: bool,
    pub(super) has_own_snapshot: bool,
    /// The time after which the user lets the node start without the data of silent members.
    max_wait: Option<Duration>,
    pod_states: BTreeMap<SocketAddr, PodState>,
    /// Whether the driver has another source of data, which the node needs unless a peer provides the data.
    awaits_restore: bool,
    /// Whether the node would be ready, were it not for that.
    is_restore_due: bool,
}

impl StartupState {
    pub(super) fn new(now: Duration) -> Self {
        Self { started_at: now, ..Self::default() }
    }

    /// Returns whether the node is not ready to serve yet.
    pub(super) fn is_pending(&self) -> bool {
        !self.readiness.is_ready()
    }

    pub(super) fn completeness(&self, members: &Membership) -> Completeness {
        let is_only_one_running = || {
            members.addresses().is_some()
                && members.failure_count(ConnectFailure::NotRunning) == members.peer_count()
        };
        if self.is_synced {
            Completeness::Complete
        } else if members.failure_count(ConnectFailure::Rejected) > 0 {
            Completeness::Rejected
        } else if !self.is_pending()
            || self.accepts_early_writes
            || is_only_one_running() && !self.awaits_restore
        {
            Completeness::Partial
        } else {
            Completeness::Syncing
        }
    }

    /// Records that the node has received the group's data from a peer.
    pub(super) fn mark_synced(&mut self) {
        self.is_synced = true;
        self.readiness = Readiness::Synced;
    }
}

impl Node {
    pub fn pod_states(&mut self) -> &mut BTreeMap<SocketAddr, PodState> {
        &mut self.startup.pod_states
    }

    /// Lets the node start after `max_wait`, even if a member that does not respond may have data.
    pub fn limit_initial_sync(&mut self, max_wait: Option<Duration>) {
        self.startup.max_wait = max_wait;
    }

    /// While this is set, the node becomes ready only by syncing with a peer.
    pub fn set_awaits_restore(&mut self, now: Now, awaits_restore: bool) {
        if std::mem::replace(&mut self.startup.awaits_restore, awaits_restore) && !awaits_restore {
            self.update_readiness(now);
        }
    }

    /// Returns whether no peer will provide the group's data, so that the driver must restore it.
    pub fn is_restore_due(&self) -> bool {
        self.startup.is_restore_due && self.startup.is_pending()
    }

    pub fn has_own_snapshot(&self) -> bool {
        self.startup.has_own_snapshot
    }

    /// Returns the members that cannot be reached, and keep the node from becoming ready.
    pub fn awaited_members(&self) -> Vec<SocketAddr> {
        let mut addresses = self.members.failing_addresses();
        addresses.retain(|address| self.startup.is_pending() && self.may_have_data(*address));
        addresses
    }

    /// Decides whether the node may serve, even though it has not synced with a peer.
    pub(super) fn update_readiness(&mut self, now: Now) {
        if self.startup.is_synced {
            return;
        }
        let verdict = self.judge_startup(now.monotonic.saturating_sub(self.startup.started_at));
        let startup = &mut self.startup;
        startup.is_restore_due = startup.awaits_restore && verdict.is_some();
        if let Some(verdict) = verdict.filter(|_| !startup.is_restore_due || !startup.is_pending()) {
            (startup.readiness, startup.is_synced) = verdict;
        }
    }

    /// Returns the readiness and whether the node counts as synced, or `None` if it must wait.
    fn judge_startup(&self, waited: Duration) -> Option<(Readiness, bool)> {
        let Self { startup, members, timings, .. } = self;
        let has_member_list = members.addresses().is_some();
        let starting = members.iter().flatten().filter(|member| member.is_in_initial_sync).count();
        if has_member_list && starting == members.peer_count() {
            return Some((if starting == 0 { Readiness::Alone } else { Readiness::NewGroup }, true));
        }
        let mut peers = self.connections.values().filter_map(|connection| connection.peer_info);
        let has_synced_peer = peers.any(|info| info.is_synced);
        let silent =
            members.addresses().into_iter().flatten().filter(|address| self.may_have_data(**address));
        let silent = silent.count();
        let may_lack_data = has_synced_peer || silent > 0;
        let has_nothing_to_lose = startup.has_own_snapshot || has_member_list && !may_lack_data;
        let max_wait =
            startup.max_wait.into_iter().chain(has_nothing_to_lose.then_some(timings.startup_timeout));
        let factor = if has_synced_peer { INITIAL_SYNC_TIMEOUT_MULTIPLIER } else { 1 };
        let gives_up = (!startup.is_pending() || waited >= factor * max_wait.min()?)
            && startup.completeness(members) != Completeness::Rejected
            && !(startup.is_too_small && may_lack_data);
        // Starting nodes form a new group if they outnumber the members that may be running with earlier data.
        gives_up
            .then_some((Readiness::Unreachable, has_member_list && !has_synced_peer && starting >= silent))
    }

    fn may_have_data(&self, address: SocketAddr) -> bool {
        let member = self.members.get(address);
        let refuses = member.is_some_and(|member| member.last_failure == Some(ConnectFailure::NotRunning));
        let is_running =
            self.startup.pod_states.get(&address).map_or(!refuses, |state| *state == PodState::Ready);
        is_running && !member.is_some_and(|member| member.is_self || member.is_in_initial_sync)
    }
}
