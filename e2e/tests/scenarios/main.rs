//! End-to-end scenarios with real pods on a real cluster. They run concurrently.

mod admission;
mod all_parts;
mod applications;
mod balancing;
mod cache;
mod cache_group;
mod configuration;
mod credentials;
mod databases;
mod dual_stack;
mod examples;
mod key_value;
mod mesh;
mod mesh_access;
mod mesh_addresses;
mod mesh_outage;
mod mesh_strict;
mod mesh_switching;
mod mesh_teams;
mod names;
mod platform;
mod pods;
mod references;
mod routes;
mod tcp;
mod webhooks;
