//! Takes memory back from idle sockets.
//!
//! An idle receive buffer is not charged to the budget. It keeps its size, because its peer keeps the window and
//! would have to retransmit what no longer fits. There are two exceptions. Large idle buffers together stay within
//! the budget's capacity, and every buffer gives up what is not reserved while memory is short.

use std::{
    io,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{SizedSocket, SocketBuffers};
use crate::memory::{BUDGET, Budget, MAX_INITIAL_SIZE, MemoryLevel};

/// Busy sockets start a sweep at most this often.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) static GROWN_SOCKETS: GrownSockets = GrownSockets::new(&BUDGET);

/// The sockets whose buffers exceed their initial sizes.
pub(crate) struct GrownSockets {
    pub(super) budget: &'static Budget,
    sockets: Mutex<Vec<Weak<SocketBuffers>>>,
    next_relief: Mutex<Option<Instant>>,
}

impl GrownSockets {
    pub(super) const fn new(budget: &'static Budget) -> Self {
        Self { budget, sockets: Mutex::new(Vec::new()), next_relief: Mutex::new(None) }
    }

    pub(super) fn insert(&self, buffers: &Arc<SocketBuffers>) {
        self.sockets.lock().push(Arc::downgrade(buffers));
    }

    /// Restricts the sockets without waiting for the periodic sweep, because idle ones may be waking together.
    pub(super) fn relieve_shortage(&self, now: Instant) {
        if let Some(mut next) = self.next_relief.try_lock().filter(|next| **next <= Some(now)) {
            *next = Some(now + MIN_SWEEP_INTERVAL);
            self.sweep(now, MemoryLevel::High);
        }
    }

    pub(crate) fn sweep(&self, now: Instant, level: MemoryLevel) {
        let mut sockets = std::mem::take(&mut *self.sockets.lock());
        let mut large = Vec::new();
        sockets.retain(|socket| {
            let Some(buffers) = socket.upgrade() else { return false };
            let Some(mut sized) = buffers.sized.get().map(|sized| sized.lock()) else { return false };
            sized.is_listed = release_if_idle(&buffers, &mut sized, now, level).is_ok() && sized.has_grown();
            let idle = sized.receive.as_ref().and_then(|receive| receive.as_large_idle(now));
            large.extend(idle.map(|idle| (idle, Arc::clone(&buffers))));
            sized.is_listed
        });
        self.sockets.lock().append(&mut sockets);
        large.sort_unstable_by(|(first, _), (second, _)| second.cmp(first));
        let mut total = 0;
        for (idle, buffers) in large {
            total += idle.size;
            if let Some(sized) = buffers.sized.get().filter(|_| total > self.budget.capacity()) {
                // A socket that fails is about to close.
                let _ = buffers.change_idle_receive_buffer(&mut sized.lock(), |receive, socket| {
                    receive.shrink_to_reservation(socket, MAX_INITIAL_SIZE)
                });
            }
        }
    }
}

fn release_if_idle(
    buffers: &SocketBuffers,
    sized: &mut SizedSocket,
    now: Instant,
    level: MemoryLevel,
) -> io::Result<()> {
    if let Some(send) = &mut sized.send {
        send.reclaim_if_idle(&sized.socket, now)?;
    }
    buffers.change_idle_receive_buffer(sized, |receive, socket| {
        let has_lapsed = receive.lapse_if_idle(socket, now)?;
        Ok(level > MemoryLevel::Normal && receive.shrink_to_reservation(socket, 0)? || has_lapsed)
    })
}
