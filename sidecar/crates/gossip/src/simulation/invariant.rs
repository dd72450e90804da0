//! Invariants of the algorithm that a test can break on purpose, to verify that the oracle detects it.

use std::cell::Cell;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Invariant {
    /// Merging keeps the higher version.
    HigherVersionWins,
    /// The low watermark waits for every member. Elapsed time alone never raises it.
    WatermarkWaitsForMembers,
    /// A node adopts a peer's low watermark only after a completed anti-entropy round, not as soon as the
    /// peer announces it.
    WatermarkRequiresCompletedRound,
    /// A write's timestamp is higher than any that its node has received.
    ClockAdvancesPastPeerTimestamps,
    /// Timestamps keep increasing across restarts.
    ClockSurvivesRestarts,
    /// A write counts as replicated when a peer acknowledges it, not when it is sent.
    ReplicationRequiresAck,
    /// Frames and snapshots carry a value's remaining TTL, not its original TTL.
    TtlCountsDown,
    /// The time between a snapshot and the restart counts against a TTL.
    DowntimeCountsAgainstTtl,
    /// A renewal is ordered before every write that its node has not received.
    RenewalLosesToWrites,
    /// A node joins every counter that differs from a peer's before it claims the peer's share IDs.
    ClaimantJoinsEveryCounter,
    /// A node keeps the share IDs that it has used since the claimant's round began.
    GiverKeepsIdInUse,
    /// Sealed shares are folded only after rounds with every member.
    FoldWaitsForMembers,
    /// A new primary first fetches the effects that a follower has and it lacks.
    SuccessorCollectsEffects,
    /// A primary that has been replaced takes back the effects that its followers have not acknowledged.
    DeposedPrimaryUndoesEffects,
    /// After a pause, a primary executes nothing until a follower has confirmed its term.
    PausedPrimaryConfirmsTerm,
}

thread_local! {
    static BROKEN_INVARIANT: Cell<Option<Invariant>> = const { Cell::new(None) };
}

impl Invariant {
    pub(crate) fn is_broken(self) -> bool {
        BROKEN_INVARIANT.get() == Some(self)
    }

    /// Calls `run` with this invariant broken on the current thread.
    pub(super) fn run_while_broken<T>(self, run: impl FnOnce() -> T) -> T {
        BROKEN_INVARIANT.set(Some(self));
        let result = run();
        BROKEN_INVARIANT.set(None);
        result
    }
}
