//! Waits until this store may decide about some keys without a peer deciding about them too.

use std::time::Duration;

use gossip::{TURN_REQUEST_INTERVAL, Turn};
use tokio::time::{Instant, timeout};

use super::local::LocalStore;

/// A silent peer is skipped long before this, so only overload or a one-way partition reaches it.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// Ends the turn when it is dropped.
pub(super) struct TurnGuard<'a> {
    local: &'a LocalStore,
    turn: Turn,
}

impl<'a> TurnGuard<'a> {
    /// Returns `None` after [`TURN_TIMEOUT`]. Otherwise, use the turn before the next `.await`.
    pub(super) async fn acquire(
        local: &'a LocalStore,
        keys: &[Vec<u8>],
        collects_increments: bool,
    ) -> Option<Self> {
        let turn = local.node().begin_turn(local.now(), keys, collects_increments);
        let guard = Self { local, turn };
        let deadline = Instant::now() + TURN_TIMEOUT;
        while Instant::now() < deadline {
            let granted = local.wait_for(|node| {
                let is_granted = node.advance_turn(local.now(), turn);
                local.wake_for_output(node);
                is_granted.then_some(())
            });
            if timeout(TURN_REQUEST_INTERVAL / 4, granted).await.is_ok() {
                return Some(guard);
            }
        }
        None
    }
}

impl Drop for TurnGuard<'_> {
    fn drop(&mut self) {
        let mut node = self.local.node();
        node.end_turn(self.local.now(), self.turn);
        self.local.wake_for_output(&node);
    }
}
