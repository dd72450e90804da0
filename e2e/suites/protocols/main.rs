//! Tests protocols beyond plain HTTP requests, with real clients and servers.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

mod acme;
mod admin_page;
mod browser;
mod forward_proxy;
mod grpc;
mod h2spec;
mod key_exchange;
mod login;
mod oauth2_proxy;
mod pebble;
mod routes;
mod templates;
mod websocket;
