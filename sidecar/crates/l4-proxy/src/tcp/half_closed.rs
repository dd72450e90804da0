//! Ends half-closed connections on which nobody can read a reply any more.
//!
//! EOF does not tell whether a peer has closed its socket or still waits for a reply, and a socket is not read
//! after EOF, so even a keepalive failure goes unnoticed. If the other peer stays silent, nothing else would
//! end the connection.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    task::{Context, Poll, ready},
    time::Duration,
};

use sidecar_net::{Stream, local_peer};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

static IS_SHUTTING_DOWN: AtomicBool = AtomicBool::new(false);

/// From now on, ends the connections that a local process has closed as soon as its data is delivered. Before a
/// shutdown they stay open, because they must count towards the limit of a backend that is still working on them.
pub fn close_abandoned_connections() {
    IS_SHUTTING_DOWN.store(true, Ordering::Relaxed);
}

#[derive(Debug, Default)]
pub(super) struct HalfCloseWatch {
    checks: Option<Interval>,
}

impl HalfCloseWatch {
    /// Completes once the peer of `finished`, whose EOF has been forwarded, is gone and the peer of `other` has
    /// received all of its data.
    pub(super) fn poll_abandoned(
        &mut self,
        context: &mut Context<'_>,
        finished: &Stream,
        other: &Stream,
    ) -> Poll<()> {
        let checks = self.checks.get_or_insert_with(|| {
            let mut checks = interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
            checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            checks
        });
        loop {
            ready!(checks.poll_tick(context));
            let is_gone = finished.socket().is_reset()
                || (IS_SHUTTING_DOWN.load(Ordering::Relaxed) && local_peer::has_closed(finished.socket()));
            if is_gone && other.socket().unacked_bytes() == 0 {
                return Poll::Ready(());
            }
        }
    }
}
