//! Load balancing algorithms, common to HTTP, TCP and UDP listeners.

use crds::config::{BalanceAlgorithm, L4BalanceAlgorithm};

/// The algorithm that picks a backend within a tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LbAlgorithm {
    /// Picks the less loaded of two weighted random backends.
    PowerOfTwoChoices,
    /// Like `PowerOfTwoChoices`, but avoids backends that are slower than the others.
    Adaptive,
    /// Picks the least loaded of all backends.
    LeastLoaded,
    /// Picks the better of two random backends, comparing their load multiplied by their recent latency.
    PeakEwma,
    RoundRobin,
    Random,
    /// Consistent hashing. Falls back to `PowerOfTwoChoices` for a request without a hash.
    RingHash,
}

impl LbAlgorithm {
    /// Returns `true` if a backend that fails quickly would attract picks, since it has little in flight. The ring
    /// compares load for requests without a hash.
    pub(super) fn compares_load(self) -> bool {
        !matches!(self, Self::RoundRobin | Self::Random)
    }
}

impl From<BalanceAlgorithm> for LbAlgorithm {
    fn from(balance: BalanceAlgorithm) -> Self {
        match balance {
            BalanceAlgorithm::Adaptive => Self::Adaptive,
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
