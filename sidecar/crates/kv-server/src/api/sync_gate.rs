//! Holds back requests that a store cannot answer before it has synced. An application keeps running while
//! its sidecar restarts, and would otherwise replace the values that seem to be missing with defaults.

use std::time::Duration;

use gossip::{Completeness, Node};
use sidecar_http_types::message::RequestHead;

use super::{conditions::is_conditional, target::RequestTarget};

/// How long a request waits for the sync before it gets a 503.
pub(super) const MAX_SYNC_WAIT: Duration = Duration::from_secs(5);

pub(super) fn can_answer(node: &Node, head: &RequestHead) -> bool {
    let completeness = node.completeness();
    if completeness == Completeness::Complete {
        return true;
    }
    let target = RequestTarget::parse(head.path());
    let parameters = || target.parameters().flatten();
    match target.path {
        b"/keys" => false,
        // A long poll waits for the sync within its own timeout.
        b"/value" if parameters().any(|(name, _)| name == "timeout") => true,
        b"/map" if head.method() == b"PUT" && !is_conditional(head) => completeness == Completeness::Partial,
        b"/map" | b"/value" | b"/increment" => {
            parameters().all(|(name, key)| name != "k" || node.can_answer_for(key.as_bytes()))
        }
        _ => true,
    }
}

/// Returns the body of the 503 response.
pub(super) fn explain(node: &Node) -> &'static str {
    match node.completeness() {
        Completeness::Syncing | Completeness::Complete => {
            "the store has not synced yet; retry shortly, or see `sidecar kv status`"
        }
        Completeness::Rejected => {
            "the store cannot sync, because a peer rejects it; `sidecar kv status` gives the cause and the fix"
        }
        Completeness::Partial => {
            "the store has not synced with its peers, so it cannot tell whether a key is missing; retry, check \
             that the peers are reachable, or remove those that are gone"
        }
    }
}
