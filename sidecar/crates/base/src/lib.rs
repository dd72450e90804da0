//! Files, time, memory and raw system calls, for all parts of the sidecar.

mod allocator;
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

pub use allocator::{on_new_thread, release_free_memory};
