//! Tests workload identities: issuance, client authorization and rotation. The tests use real sockets, a test
//! CA, and a mock issuer that follows the operator's API.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod cache_group;
mod cache_roles;
mod cache_zones;
mod directory;
mod issuing;
mod mesh;
mod pods;
mod revocation;
mod verifying;
