//! Has a backend probed when it leaves a request unanswered, whether or not the request can be retried or its
//! client is still waiting.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::Rc,
    time::{Duration, Instant},
};

use crds::mesh::MeshListenerName;
use sidecar_http_types::message::RequestHead;

use super::{Upstream, pool::ConnectionPool};

/// The time from an unanswered request to the probe. A client that gives up sooner shows nothing about the backend.
const PROBE_DELAY: Duration = Duration::from_secs(5);

/// The probes that one worker has scheduled, by backend ID.
#[derive(Default)]
pub(super) struct ScheduledProbes(RefCell<BTreeMap<u64, ScheduledProbe>>);

struct ScheduledProbe {
    pool: Rc<ConnectionPool>,
    host: Vec<u8>,
    due_at: Instant,
}

/// Schedules a probe when dropped, unless it has been dismissed.
#[derive(derive_ctor::ctor)]
pub(super) struct UnansweredGuard<'a> {
    upstream: &'a Upstream,
    pool: &'a Rc<ConnectionPool>,
    request: &'a RequestHead,
    started_at: Instant,
}

impl ScheduledProbes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Starts the probes that are due, except for backends that have responded recently.
    pub(super) fn start_due(&self, now: Instant) {
        for (_, probe) in self.0.borrow_mut().extract_if(.., |_, probe| probe.due_at <= now) {
            if probe.pool.is_open() {
                probe.pool.liveness(&probe.host);
            }
        }
    }
}

impl<'a> UnansweredGuard<'a> {
    pub(super) fn schedule_probe(&self) {
        // A sole backend gets the traffic anyway, and the mesh sends applications no requests of its own.
        if self.upstream.backends().pools.len() < 2
            || MeshListenerName::parse(&self.upstream.listener).is_some()
        {
            return;
        }
        let mut probes = self.upstream.scheduled_probes.0.borrow_mut();
        probes.entry(self.pool.backend.id).or_insert_with(|| ScheduledProbe {
            pool: Rc::clone(self.pool),
            host: self.request.host().to_vec(),
            due_at: self.started_at + PROBE_DELAY,
        });
    }

    /// Records that the backend has reacted, even if with an error.
    pub(super) fn dismiss(self) {
        std::mem::forget(self);
    }
}

impl Drop for UnansweredGuard<'_> {
    fn drop(&mut self) {
        self.schedule_probe();
    }
}
