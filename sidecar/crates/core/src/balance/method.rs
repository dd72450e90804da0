//! Load balancing algorithms, common to HTTP, TCP and UDP listeners.

use crds::config::{BalanceAlgorithm, L4BalanceAlgorithm};

/// The algorithm that picks a backend within a tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LbAlgorithm {
    /// Picks the less loaded of two weighted random backends.
    PowerOfTwoChoices,
    /// Picks the least loaded of all backends.
    LeastLoaded,
    /// Picks the better of two random backends, comparing their load multiplied by their recent latency.
    PeakEwma,
    RoundRobin,
    Random,
    /// Consistent hashing. Falls back to `PowerOfTwoChoices` for a request without a hash.
    RingHash,
}

impl From<BalanceAlgorithm> for LbAlgorithm {
    fn from(balance: BalanceAlgorithm) -> Self {
        match balance {
            BalanceAlgorithm::LeastRequest => Self::PowerOfTwoChoices,
            BalanceAlgorithm::PeakEwma => Self::PeakEwma,
            BalanceAlgorithm::RoundRobin => Self::RoundRobin,
            BalanceAlgorithm::Random => Self::Random,
            BalanceAlgorithm::HeaderHash | BalanceAlgorithm::PathHash => Self::RingHash,
        }
    }
}

impl From<L4BalanceAlgorithm> for LbAlgorithm {
    fn from(balance: L4BalanceAlgorithm) -> Self {
        match balance {
            L4BalanceAlgorithm::LeastConnections => Self::LeastLoaded,
            L4BalanceAlgorithm::TwoChoices => Self::PowerOfTwoChoices,
            L4BalanceAlgorithm::RoundRobin => Self::RoundRobin,
            L4BalanceAlgorithm::Random => Self::Random,
            L4BalanceAlgorithm::SourceHash => Self::RingHash,
        }
    }
}
