//! Serves the store to Redis clients, in RESP2 and RESP3. Only `connection` does I/O.

mod call;
mod collection;
mod commands;
mod connection;
mod decimal;
mod error;
mod expiry;
mod forward;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod glob;
mod handshake;
mod hashes;
mod info;
mod keys;
mod oversized;
mod parser;
mod pipeline;
mod pubsub;
mod reply;
mod score;
mod script_cache;
mod scripts;
mod session;
mod sets;
mod sorted_sets;
mod state;
mod strings;
mod subscribers;
mod unsupported;

pub(super) use collection::{export_part, import_part};
pub(super) use connection::serve;
pub(super) use forward::{REQUEST_KIND, execute};
pub(crate) use state::ServerState;
pub(crate) use subscribers::Subscribers;
