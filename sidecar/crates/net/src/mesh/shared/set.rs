//! Tracks open shared tunnels, and closes the ones that are not worth keeping.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::SharedTunnel;
use crate::{
    memory::{BUDGET, MemoryLevel},
    mesh::Lookups,
};

/// How long a tunnel without streams is kept. A caller that spreads light traffic over many pods takes minutes to
/// return to each.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long a tunnel must be without traffic before it gives up its buffers, or is retired for lack of memory.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// How long a closing tunnel waits for a peer that acknowledges nothing.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);
const DELIVERY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Covers the last control frames, for which a closing tunnel does not wait.
const MAX_FINAL_FRAME_BYTES: usize = 256;

/// The shared tunnels in one direction.
#[derive(Debug, Default)]
pub struct TunnelSet {
    tunnels: Mutex<Vec<Weak<SharedTunnel>>>,
    handshakes: AtomicU64,
    is_draining: AtomicBool,
}

impl TunnelSet {
    pub(super) fn insert(&self, tunnel: &Arc<SharedTunnel>) {
        self.tunnels.lock().push(Arc::downgrade(tunnel));
    }

    pub(in crate::mesh) fn count_handshake(&self) {
        self.handshakes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of completed handshakes, including those of dedicated tunnels.
    pub fn handshake_count(&self) -> u64 {
        self.handshakes.load(Ordering::Relaxed)
    }

    pub fn open_count(&self) -> u64 {
        self.open_tunnels().len() as u64
    }

    /// Retires idle tunnels, and fails the silent ones whose pod is gone. `interval` is the time since the last call.
    pub fn sweep(&self, interval: Duration, memory_level: MemoryLevel, lookups: &Lookups) {
        let is_draining = self.is_draining.load(Ordering::Relaxed);
        for tunnel in self.open_tunnels() {
            if tunnel.liveness.is_silent()
                && tunnel.socket.peer_addr().is_ok_and(|peer| lookups.is_unassigned(peer.ip().to_canonical()))
            {
                tunnel
                    .session
                    .lock()
                    .fail(&io::Error::new(io::ErrorKind::ConnectionReset, "the pod is gone"));
                tunnel.socket.abort();
            }
            let mut session = tunnel.session.lock();
            session.quiet_time += interval;
            let quiet_time = session.quiet_time;
            if quiet_time >= QUIET_PERIOD {
                session.release_idle_memory();
            }
            if BUDGET.is_contended() || BUDGET.is_overcommitted() {
                session.reclaim_idle_windows();
            }
            let is_idle = quiet_time >= IDLE_TIMEOUT && session.http2.active_stream_count() == 0;
            let is_expendable = quiet_time >= QUIET_PERIOD && memory_level >= MemoryLevel::High;
            if is_draining || is_idle || is_expendable {
                session.retire();
            }
        }
    }

    /// Makes each tunnel close after its last stream.
    pub fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
        self.open_tunnels().iter().for_each(|tunnel| tunnel.retire());
    }

    /// Waits until the peers have the data of the streams that have ended, so that the process can exit.
    pub async fn flush(&self) {
        wait_until_delivered(&self.open_tunnels()).await;
    }

    fn open_tunnels(&self) -> Vec<Arc<SharedTunnel>> {
        let mut tunnels = self.tunnels.lock();
        tunnels.retain(|tunnel| tunnel.strong_count() > 0);
        tunnels.iter().filter_map(Weak::upgrade).collect()
    }
}

/// Waits while the peers keep acknowledging data. A closed socket would answer their next frame with a reset, and
/// discard the rest.
pub(super) async fn wait_until_delivered(tunnels: &[Arc<SharedTunnel>]) {
    let undelivered = |tunnel: &Arc<SharedTunnel>| {
        let session = tunnel.session.lock();
        let unsent = session.http2.output().len() + usize::from(session.is_write_blocked);
        if session.has_failed() {
            0
        } else {
            unsent + tunnel.unacked_bytes().saturating_sub(MAX_FINAL_FRAME_BYTES)
        }
    };
    let mut least = usize::MAX;
    let mut last_progress = Instant::now();
    while let remaining @ 1.. = tunnels.iter().map(undelivered).sum::<usize>()
        && last_progress.elapsed() < DELIVERY_TIMEOUT
    {
        if remaining < least {
            (least, last_progress) = (remaining, Instant::now());
        }
        sleep(DELIVERY_POLL_INTERVAL).await;
    }
}
