//! Tests S3 through the sidecar with a real server and real clients. Every request is signed and verified, so
//! any change to its path, query, headers or framing would be rejected.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

mod as_proxy;
mod boto;
mod cached;
mod group;
mod origin;
mod sdk;
mod signed;
mod sigv4_oracle;
