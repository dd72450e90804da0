//! System calls for which no safe library offers what is needed. This is the only place with unsafe code;
//! each module documents its safety invariants.
#![allow(unsafe_code)]

pub mod datagrams;
pub(crate) mod lease;
pub mod options;
pub mod readiness;
