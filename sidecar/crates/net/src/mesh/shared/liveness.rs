//! Decides, without I/O, whether a tunnel's peer can still be reached.
//!
//! The evidence is the acknowledgments of the peer's kernel, so a sidecar that is merely busy is never silent. A
//! silent tunnel gets no new work. Its streams stay open, because TCP connections survive an outage too.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use sidecar_base::housekeeping::record_activity;

/// How long sent data may go without any acknowledgment.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an idle tunnel may go without any packet. This covers two keepalive probes.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(45);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The state of one tunnel, for everything that chooses between tunnels.
#[derive(Debug, Clone, Default)]
pub struct Liveness {
    is_silent: Arc<AtomicBool>,
}

/// The kernel's view of a tunnel's socket.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LinkSample {
    pub(super) has_unacked_data: bool,
    pub(super) since_last_packet: Duration,
}

/// Keeps a [`Liveness`] up to date.
pub(super) struct LivenessMonitor {
    pub(super) liveness: Liveness,
    pub(super) next_check: Instant,
    /// Whether checks are frequent, because data may be unacknowledged.
    is_watching: bool,
    had_unacked_data: bool,
}

impl Liveness {
    pub fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }
}

impl LivenessMonitor {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            liveness: Liveness::default(),
            next_check: now + KEEPALIVE_TIMEOUT,
            is_watching: false,
            had_unacked_data: false,
        }
    }

    pub(super) fn record_write(&mut self, now: Instant) {
        if !self.is_watching {
            (self.is_watching, self.next_check) = (true, now + CHECK_INTERVAL);
        }
    }

    /// Skips the check that follows a write, unless the last one found unacknowledged data or silence.
    pub(super) fn stop_watching(&mut self, now: Instant) {
        if !self.had_unacked_data && !self.liveness.is_silent() {
            (self.is_watching, self.next_check) = (false, now + KEEPALIVE_TIMEOUT);
        }
    }

    /// Call this at [`Self::next_check`]. Returns `true` if the tunnel has just become silent.
    pub(super) fn check(&mut self, now: Instant, link: LinkSample) -> bool {
        // In a single sample, the data may have been written only a moment ago.
        let is_waiting =
            std::mem::replace(&mut self.had_unacked_data, link.has_unacked_data) && link.has_unacked_data;
        let is_silent = link.since_last_packet >= if is_waiting { ACK_TIMEOUT } else { KEEPALIVE_TIMEOUT };
        if is_silent {
            // The sweep fails the tunnel once its pod is gone.
            record_activity();
        }
        self.is_watching = link.has_unacked_data || is_silent;
        self.next_check =
            now + if self.is_watching { CHECK_INTERVAL } else { KEEPALIVE_TIMEOUT - link.since_last_packet };
        !self.liveness.is_silent.swap(is_silent, Ordering::Relaxed) && is_silent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_watching_unacknowledged_data() {
        let now = Instant::now();
        let mut monitor = LivenessMonitor::new(now);
        monitor.record_write(now);
        monitor.stop_watching(now);
        assert_eq!(monitor.next_check, now + KEEPALIVE_TIMEOUT);

        monitor.record_write(now);
        let unacked = |since_last_packet| LinkSample { has_unacked_data: true, since_last_packet };
        assert!(!monitor.check(monitor.next_check, unacked(CHECK_INTERVAL)));
        monitor.stop_watching(now + CHECK_INTERVAL);
        assert_eq!(monitor.next_check, now + ACK_TIMEOUT);
        assert!(monitor.check(monitor.next_check, unacked(ACK_TIMEOUT)));
    }
}
