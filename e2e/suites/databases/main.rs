//! Tests databases, caches and DNS through the sidecar, with real servers and clients.
//!
//! Each test starts its servers on free ports and in temporary directories, and stops them when it ends.
//! Tests that need port 53 or extra addresses re-execute in their own network namespace, which requires root
//! or unprivileged user namespaces.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

mod cancelling;
mod captured;
mod dns;
mod doc_examples;
mod mesh;
mod nats;
mod postgres;
mod redis;
mod roles;
mod routes;
mod servers;
mod start_tls;
mod support;
mod udp;
