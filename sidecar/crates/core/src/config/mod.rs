//! The sidecar's configuration: [`source`] reads it, and [`load`] validates it and returns a
//! [`RuntimeConfig`].

mod kv;
mod load;
mod mesh_access;
pub mod source;
mod unknown_fields;
mod validated;

#[cfg(test)]
mod tests;

pub use kv::{KvSocket, KvSocketRole};
pub use load::{ConfigWithWarnings, load, load_strict};
pub use mesh_access::{AccessTracker, AccessVersion};
pub use validated::{MeshEntry, RuntimeConfig, ValidatedListener};
pub use validation::{
    DEFAULT_ROUTE_NAME, InvalidConfig, KV_STORE_DISPLAY_NAME, LineIndex, MAX_CONFIG_BYTES, Problem,
};
