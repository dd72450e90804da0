//! The key-value store server. It serves clients over HTTP (`api`) and peers over TLS (`peers`) from one
//! thread, which owns the `kv` crate's node.
//!
//! All reads and writes run on that thread, so there are no locks and each request sees all earlier ones.
//! Other threads use a [`KvHandle`].

mod api;
mod bucket;
mod call_errors;
mod directory;
pub mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod journal;
mod keep_alive;
mod local;
mod logins;
mod metrics;
mod peers;
mod persisted_clock;
mod prefix_values;
mod problems;
mod restore;
mod seal;
mod service;
mod settings;
mod snapshot;
mod snapshot_settings;
mod snapshotter;
mod status;
mod store;
mod thread;
mod watchers;

pub use api::ListenerBackends;
pub use directory::DirectoryError;
pub use metrics::DESCRIPTORS;
pub use metrics::KvMetrics;
pub use prefix_values::{PrefixTooLarge, PrefixValues};
pub use service::{KvError, KvListener, KvService, PreparedKvConfig};
pub use settings::validate_config;
pub use status::{KvStatus, PeerStatus};
pub use store::{KvHandle, StoreClosed};
pub use thread::{KeyListing, PreviouslySeenKey};
