//! Configuration sources. The mounted file and the API watch each send [`ConfigUpdate`]s, and [`precedence`]
//! decides which configuration to apply.
//!
//! Sources report content without interpreting it. A source that finds nothing reports that, but this never
//! discards a configuration from another source.

pub mod api;
pub mod file;
pub mod precedence;

/// Where a configuration comes from.
#[crds::apply(crds::named_enum!)]
#[derive(Hash)]
pub enum ConfigOrigin {
    /// The mounted directory, or a single file.
    File = "file",
    /// The ConfigMap, read from the API server.
    Api = "API",
    /// The last good configuration, saved by a previous run of this sidecar.
    LastGood = "last good",
    /// The command line. This configuration never changes.
    CommandLine = "command line",
}

/// The current content of a configuration source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigUpdate {
    Found {
        origin: ConfigOrigin,
        document: ConfigDocument,
    },
    /// The source has no configuration. `description` names the missing file or object.
    Missing {
        origin: ConfigOrigin,
        description: String,
    },
}

/// The raw, unvalidated bytes of a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigDocument {
    /// Identifies the document in messages: a path, or a ConfigMap and key.
    pub name: String,
    pub bytes: Vec<u8>,
}

impl ConfigDocument {
    /// Returns a hash of the content, which is used to detect changes and is reported in `/status`.
    pub fn fingerprint(&self) -> u64 {
        crds::admin::config_fingerprint(&self.bytes)
    }
}
