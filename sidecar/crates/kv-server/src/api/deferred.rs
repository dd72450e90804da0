//! Responses that are deferred until a write has been replicated or something has changed.

use gossip::{Replicas, Version, WriteWait};
use http::StatusCode;
use tokio::time::Instant;

use super::conditional_write::ConditionalWrite;

/// The event that a deferred response waits for. The response is sent at `deadline` at the latest.
pub(super) enum DeferredResponse {
    /// Waits until peers have received the writes. `status` is the status code to send once they have.
    Replication { waits: Vec<WriteWait>, etag: Option<Version>, status: StatusCode, deadline: Instant },
    /// Waits for the primary, which has its own timeouts, and then until `replicas` have the write.
    Primary { write: ConditionalWrite, replicas: Option<Replicas>, deadline: Instant },
    /// Waits until `key` has a version other than `client_version`, or any value if that is `None`. Also
    /// waits until the store has synced with its peers, because it may hold an outdated value before then.
    Value { key: String, client_version: Option<Version>, deadline: Instant },
    /// Waits for a change after revision `since` to a key with `prefix`.
    Changes { since: u64, prefix: String, deadline: Instant },
    /// Waits until the backend list no longer matches `client_etag`. The list covers `listener`, or all
    /// listeners if that is `None`.
    Backends { listener: Option<String>, client_etag: String, deadline: Instant },
}
