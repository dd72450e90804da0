//! What the project promises, each promise a test with real pods on a real cluster. These scenarios run next to each other.

mod admission;
mod balancing;
mod configuration;
mod credentials;
mod databases;
mod dual_stack;
mod examples;
mod key_value;
mod names;
mod platform;
mod pods;
mod references;
mod routes;
mod tcp;
mod webhooks;
