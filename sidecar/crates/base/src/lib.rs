//! Files, time, memory and raw system calls, for all parts of the sidecar.

pub mod backoff;
pub mod clock;
pub mod disk;
pub mod housekeeping;
pub mod minute_window;
pub mod problem;
pub mod system;
pub mod ticks;
pub mod watched_file;
pub mod weak_map;

/// Releases the free pages of mimalloc, the sidecar's allocator. It otherwise does so only during later
/// allocations, so an idle process would keep the memory of its last burst of work.
pub fn release_free_memory() {
    mimalloc::collect(true);
}
