//! Keeps mimalloc, the sidecar's allocator, from holding on to memory that is no longer used.

use std::{ffi::c_long, panic, sync::LazyLock, thread};

use mimalloc::sys::mi_option_purge_delay;

/// As large as the stack of a main thread.
const STACK_SIZE: usize = 8 << 20;

/// Releases the free pages. mimalloc otherwise does so only during later allocations, so an idle process would keep
/// the memory of its last burst of work.
pub fn release_free_memory() {
    mimalloc::collect(true);
}

/// Runs `work` on a thread of its own if one can be started. Each thread has separate pages, so the temporary values
/// of `work` leave no holes between this thread's long-lived ones. Freed pages are released at once meanwhile, because
/// a single long-lived value that reused one would keep up to 512 KiB resident.
pub fn on_new_thread<T: Send>(work: impl Fn() -> T + Sync) -> T {
    static DEFAULT_DELAY: LazyLock<c_long> = LazyLock::new(|| mimalloc::option_get(mi_option_purge_delay));
    let default_delay = *DEFAULT_DELAY;
    mimalloc::option_set(mi_option_purge_delay, 0);
    release_free_memory();
    let spawner = thread::Builder::new().stack_size(STACK_SIZE);
    let result = thread::scope(|scope| spawner.spawn_scoped(scope, &work).map(|thread| thread.join()));
    release_free_memory();
    mimalloc::option_set(mi_option_purge_delay, default_delay);
    result.unwrap_or_else(|_| Ok(work())).unwrap_or_else(|payload| panic::resume_unwind(payload))
}
