//! The I/O actions that a node asks its caller to perform.

use std::net::SocketAddr;

/// Identifies a connection to a peer. The caller assigns IDs and must never reuse one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ConnectionId(pub u64);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeOutput {
    /// Dial this address, then call [`Node::on_connected`](crate::Node::on_connected) or
    /// [`Node::on_connect_failed`](crate::Node::on_connect_failed).
    Connect(SocketAddr),
    /// Send these bytes to the peer, in order.
    Send { connection: ConnectionId, bytes: Vec<u8> },
    /// Flush pending data and close the connection. The node has already dropped its state for it.
    Close { connection: ConnectionId, reason: CloseReason },
}

/// What a failed connection attempt reveals about a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectFailure {
    /// The connection was refused, so no node at that address holds data or serves clients.
    NotRunning,
    /// A node is running, but one side did not accept the other's key, certificate, group or protocol.
    Rejected,
    /// A node may or may not be running.
    Unreachable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum CloseReason {
    #[error("the connection was rotated out for another peer")]
    Replaced,
    #[error("the address belongs to this node")]
    OwnAddress,
    #[error("timed out waiting for a reply from the peer")]
    Silent,
    #[error("the peer sent a malformed frame")]
    Malformed,
    #[error("the peer announced a frame that exceeds the size limit")]
    TooLong,
    #[error("the peer sent too many requests without reading the replies")]
    Flooding,
    #[error("the peer did not start with a Hello frame")]
    NoHello,
    #[error("the peer belongs to a different group")]
    OtherGroup,
    #[error("the peer has the same group name but a different digest key")]
    OtherKey,
    #[error("the peer supports no protocol version in common with this release")]
    OtherVersion,
}

impl CloseReason {
    /// Returns whether the peer violated the protocol or is incompatible with this group.
    pub fn is_rejection(self) -> bool {
        !matches!(self, Self::Replaced | Self::OwnAddress | Self::Silent)
    }
}
