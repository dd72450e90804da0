//! Node configuration and size limits.

/// Maximum key length in bytes.
pub(crate) const MAX_KEY_LEN: usize = 1024;

/// Maximum value length in bytes.
pub const MAX_VALUE_LEN: usize = 1024 * 1024;

#[derive(Clone)]
pub struct NodeSettings {
    /// The group name. Peers from other groups are rejected, so that a wrong address cannot mix two stores.
    pub group: String,
    /// Size limit in bytes for values, their keys and per-entry overhead. Local writes are rejected above 80%
    /// of it, which leaves space for concurrent writes on peers. Tombstones may use another fifth of this
    /// size plus 16 MiB.
    ///
    /// All nodes need the same limit, or the smallest store would fall behind.
    pub max_size: usize,
    /// Secret key for the digests, so that clients cannot craft collisions that hide differences. Shared by
    /// all nodes of the group.
    pub digest_key: [u8; 16],
    /// A random, never reused ID for this run of the process. Breaks ties between writes with equal
    /// timestamps.
    pub boot_id: u64,
    /// Seed for all of the node's random choices. The same seed and sequence of calls reproduce the same run.
    pub seed: u64,
}
