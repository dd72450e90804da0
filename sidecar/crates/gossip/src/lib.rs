//! The sans-I/O core of the gossip key-value store. Time, randomness and messages are all passed in, so a
//! test can run thousands of nodes deterministically from one seed. See this crate's `ALGORITHM.md` for the
//! invariants and why they hold.
//!
//! A single thread, the *driver*, owns a [`Node`]. It calls [`Node::set_members`] when discovery reports a
//! change and [`Node::tick`] at the time given by [`Node::next_tick`]. It reports connection events through
//! [`Node::on_connected`], [`Node::on_connect_failed`], [`Node::on_received`], [`Node::set_unsent_bytes`] and
//! [`Node::on_disconnected`]. After each call it drains [`Node::poll_output`] and performs the requested I/O.
//! Reads and writes are plain method calls, and none blocks. Writes that need one order across the group go
//! through [`Node::submit`], [`Node::execute_requests`] and [`Node::poll_reply`].

mod clock;
mod collection;
mod counter;
pub mod database;
mod node;
#[cfg(test)]
mod simulation;
mod snapshot;
mod store;
mod version;
mod wire;

pub use clock::{Now, Timestamp};
pub use collection::{Generation, MemberId};
pub use counter::parse_integer;
#[cfg(test)]
use counter::share_count;
pub(crate) use node::MAX_KEY_LEN;
#[cfg(test)]
use node::Timings;
pub use node::{
    ChangeSet, CloseReason, Completeness, ConnectFailure, ConnectionId, KeyChange, KeyInfo, KeyPage,
    MAX_VALUE_LEN, Node, NodeCounters, NodeOutput, NodeSettings, NodeStatus, OrderError, PodState, Readiness,
    Replicas, RequestId, RevisionTooOld, Shortage, Shortages, Subscriptions, VersionedValue, WaitProgress,
    WatchToken, WriteCondition, WriteError, WriteReceipt, WriteWait,
};
pub use snapshot::{
    ChunkReader, JournalWriter, SnapshotBlock, SnapshotError, SnapshotMerge, SnapshotOutdated,
    SnapshotReader, SnapshotWriter,
};
pub use store::{GenerationSize, PinnedValue};
pub use version::{ParseVersionError, Version};
pub use wire::encode::build_keep_alive_frame;
