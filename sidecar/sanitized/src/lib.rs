//! The sidecar's unsafe code as a standalone crate, which is small enough to build with a sanitizer in
//! seconds.

#![allow(dead_code, reason = "code that is not tested here is unused")]

#[path = "../../crates/base/src/system/mod.rs"]
pub mod system;
