//! The HTTP types that the balancer, authentication and the key-value API share. This crate performs no I/O.

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod message;
pub mod peer;
pub mod reply;
