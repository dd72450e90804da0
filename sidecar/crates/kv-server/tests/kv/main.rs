//! Tests the key-value store over real sockets, using raw HTTP clients.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod backends;
mod bounds;
mod commands;
mod conditions;
mod counters;
mod gossipcar;
mod lists;
mod peers;
mod problems;
mod redis;
mod redis_databases;
mod redis_hashes;
mod redis_order;
mod redis_pubsub;
mod redis_scripts;
mod redis_sets;
mod restarts;
mod snapshots;
mod support;
mod ttl;
mod watching;
