//! Serves the store to Redis clients, in RESP2 and RESP3. Only `connection` does I/O.

mod call;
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
mod hash;
mod hashes;
mod info;
mod keys;
mod oversized;
mod parser;
mod pipeline;
mod reply;
mod script_cache;
mod scripts;
mod session;
mod state;
mod strings;
mod unsupported;

pub(super) use connection::serve;
pub(super) use forward::{REQUEST_KIND, execute};
pub(super) use hash::{export_part, import_part};
pub(crate) use state::ServerState;
