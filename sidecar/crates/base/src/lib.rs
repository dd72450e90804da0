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

pub use system::memory::release_free_memory;
