//! The state of a client that waits until peers have its write.

use std::{collections::BTreeMap, time::Duration};

use super::{local::WriteReceipt, output::ConnectionId};
use crate::clock::{Now, Timestamp};

/// The peers that a client waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replicas {
    AtLeast(usize),
    /// Every member that may be running. One that starts later syncs before it answers clients.
    All,
}

/// Pass this to [`Node::advance_wait`](super::Node::advance_wait). Dropping it ends the wait.
#[derive(Debug)]
pub struct WriteWait {
    pub(super) key: Box<[u8]>,
    /// Whether gossip carries the write to a few peers anyway.
    pub(super) is_gossiped: bool,
    pub(super) timestamp: Timestamp,
    pub(super) replicas: Replicas,
    pub(super) started_at: Duration,
    /// The connection and time of the last push to each peer.
    pub(super) pushes: BTreeMap<u64, (ConnectionId, Duration)>,
}

impl WriteWait {
    pub fn new(now: Now, key: &[u8], receipt: WriteReceipt, replicas: Replicas) -> Self {
        Self {
            key: key.into(),
            is_gossiped: true,
            timestamp: receipt.version.timestamp,
            replicas,
            started_at: now.monotonic,
            pushes: BTreeMap::new(),
        }
    }
}

/// Counts the peers that a write waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WaitProgress {
    pub confirmed: usize,
    /// The wait is over when none is pending.
    pub pending: usize,
    /// Members that have been unreachable for too long to wait for them, but may still serve clients.
    pub unreachable: usize,
}

impl WaitProgress {
    pub fn required(self) -> usize {
        self.confirmed + self.pending + self.unreachable
    }
}
