//! Returns idle sockets' buffers to the budget. During and after a shortage, it also returns free memory to the
//! kernel, so that the [`MemoryLevel`] falls again.

use std::time::{Duration, Instant};

use sidecar_base::{housekeeping::HousekeepingTimer, release_free_memory};

use crate::{
    Worker, buffer,
    memory::{self, MemoryLevel},
    socket_buffers::GROWN_SOCKETS,
};

/// How long releases continue after a shortage, while its connections close.
const RELEASE_PERIOD: Duration = Duration::from_secs(120);

/// Runs until the future is dropped.
pub async fn run(workers: Vec<Worker>) {
    let mut release_until = Instant::now();
    let mut timer = HousekeepingTimer::default();
    loop {
        timer.tick().await;
        let level = memory::refresh_level();
        memory::record_slowdown();
        GROWN_SOCKETS.sweep(Instant::now(), level);
        if level > MemoryLevel::Normal {
            release_until = Instant::now() + RELEASE_PERIOD;
        }
        if Instant::now() < release_until {
            timer.stay_active();
            // Each thread has its own heap.
            workers.iter().for_each(|worker| worker.run(release_thread_memory));
        }
    }
}

fn release_thread_memory() {
    // A spare buffer keeps the allocator from returning the free ones next to it.
    buffer::drop_spare_buffers();
    release_free_memory();
}
