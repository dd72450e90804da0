//! The limits on waiting for a client, which the HTTP and Redis ports share.

use std::time::Duration;

/// Idle timeout while draining. It leaves time for a request that is already in transit.
pub(super) const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout for each read of a partially received request.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A client that reads nothing of its pending responses for this long is disconnected.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to read and discard an unwanted request body before closing. Closing a socket with unread data
/// sends a TCP reset, which can destroy a response that the client has not read yet.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of bytes to read and discard before closing a connection.
pub(super) const MAX_LINGER_BYTES: u64 = 16 << 20;
