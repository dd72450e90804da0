//! Identities: which sidecars get one, which clients they let in, and what happens while they change. Over real sockets, with a CA of the tests' own and
//! an issuer that is faked by its contract.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

#[path = "../shared/authority.rs"]
mod authority;
mod directory;
mod issuing;
mod pods;
mod revocation;
#[path = "../process/support.rs"]
#[allow(dead_code, reason = "the tests of the process need more of it")]
mod support;
mod verifying;
