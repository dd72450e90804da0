//! The protocol's intervals and timeouts.

use std::time::Duration;

/// Protocol intervals and timeouts, which must match on all nodes of a group. Production uses the defaults;
/// tests shorten them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, educe::Educe)]
#[educe(Default)]
pub(crate) struct Timings {
    /// Interval between the anti-entropy rounds that a node initiates, with 20% jitter.
    #[educe(Default = Duration::from_secs(1))]
    pub(crate) round_interval: Duration,
    /// How long new writes are held so that they can be pushed in one batch.
    #[educe(Default = Duration::from_millis(10))]
    pub(crate) push_coalesce_delay: Duration,
    /// Interval at which one connection is replaced by another, so that every pair of peers eventually
    /// connects.
    #[educe(Default = Duration::from_secs(60))]
    pub(crate) connection_rotation_interval: Duration,
    /// A connection is closed if the peer does not reply within this time.
    #[educe(Default = Duration::from_secs(10))]
    pub(crate) reply_timeout: Duration,
    /// A node starts after this time if it has its own snapshot, or if no member that it lacks can have data.
    #[educe(Default = Duration::from_secs(30))]
    pub(crate) startup_timeout: Duration,
    /// How far the low watermark stays behind the clock. This leaves time for new pods to be discovered, and
    /// for in-flight messages from departed nodes to arrive.
    #[educe(Default = Duration::from_secs(600))]
    pub(crate) watermark_lag: Duration,
    /// Tombstones are not collected until the group has been running this long, because pods that start late
    /// may restore deleted keys from old snapshots.
    #[educe(Default = Duration::from_secs(3600))]
    pub(crate) min_group_age: Duration,
    /// Tombstone collection stops waiting for a peer once it has been unreachable for this long.
    #[educe(Default = Duration::from_secs(24 * 3600))]
    pub(crate) absence_timeout: Duration,
}
