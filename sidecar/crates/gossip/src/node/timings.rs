//! The protocol's intervals and timeouts.

use std::time::Duration;

/// Protocol intervals and timeouts, which must match on all nodes of a group. Production uses the defaults;
/// tests shorten them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timings {
    /// Interval between the anti-entropy rounds that a node initiates, with 20% jitter.
    pub(crate) round_interval: Duration,
    /// How long new writes are held so that they can be pushed in one batch.
    pub(crate) push_coalesce_delay: Duration,
    /// Interval at which one connection is replaced by another, so that every pair of peers eventually
    /// connects.
    pub(crate) connection_rotation_interval: Duration,
    /// A connection is closed if the peer does not reply within this time.
    pub(crate) reply_timeout: Duration,
    /// A node starts after this time if it has its own snapshot, or if no member that it lacks can have data.
    pub(crate) startup_timeout: Duration,
    /// How far the low watermark stays behind the clock. This leaves time for new pods to be discovered, and
    /// for in-flight messages from departed nodes to arrive.
    pub(crate) watermark_lag: Duration,
    /// Tombstones are not collected until the group has been running this long, because pods that start late
    /// may restore deleted keys from old snapshots.
    pub(crate) min_group_age: Duration,
    /// Tombstone collection stops waiting for a peer once it has been unreachable for this long.
    pub(crate) absence_timeout: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            round_interval: Duration::from_secs(1),
            push_coalesce_delay: Duration::from_millis(10),
            connection_rotation_interval: Duration::from_secs(60),
            reply_timeout: Duration::from_secs(10),
            startup_timeout: Duration::from_secs(30),
            watermark_lag: Duration::from_secs(600),
            min_group_age: Duration::from_secs(3600),
            absence_timeout: Duration::from_secs(24 * 3600),
        }
    }
}
