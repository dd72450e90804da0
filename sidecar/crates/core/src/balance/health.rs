//! The health state machine of one backend, driven by check results. Performs no I/O.
//!
//! The first check moves a backend from `Unknown` or `Pending` to `Up` or `Down`. After that, a transition
//! needs a run of consecutive results. One failed check is enough if requests have also failed to connect.

use crds::config::InitialHealth;

/// The health of a backend according to its active checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthStatus {
    /// Not checked yet, but receives traffic so that startup causes no outage.
    Unknown,
    /// Not checked yet, and receives no traffic until a check passes.
    Pending,
    Up,
    Down(DownReason),
    /// The mesh's access rules deny the check, so the health is unknown. The backend is a last resort, which
    /// tells clients of the denial, unless it must first show its replication role.
    Denied {
        needs_role: bool,
    },
}

/// Why a backend is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DownReason {
    /// The backend refuses connections, so sending requests to it is pointless.
    Refused,
    /// The server is listening but failed the check. It may still be able to serve requests.
    CheckFailed,
    /// The server's replication role is not the configured one, or is unknown. It must not receive requests.
    WrongRole,
}

/// Numbers of consecutive check results that change the health status. Each is at least 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HealthThresholds {
    pub(super) healthy: u32,
    pub(super) unhealthy: u32,
}

/// A backend's health status, and the count of consecutive check results that would change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_ctor::ctor, getset::CopyGetters)]
pub(super) struct HealthTracker {
    /// Starts as `Unknown` or `Pending` for a new backend.
    #[getset(get_copy = "pub(super)")]
    status: HealthStatus,
    /// Number of consecutive failed checks while the backend is up, or passed checks while it is down.
    #[ctor(default)]
    consecutive_opposite_results: u32,
}

impl HealthStatus {
    pub fn is_usable(self) -> bool {
        matches!(self, Self::Unknown | Self::Up)
    }

    pub fn is_down(self) -> bool {
        matches!(self, Self::Down(_))
    }

    pub fn is_denied(self) -> bool {
        matches!(self, Self::Denied { .. })
    }

    pub(super) fn to_u8(self) -> u8 {
        match self {
            Self::Unknown => 0,
            Self::Up => 1,
            Self::Down(DownReason::Refused) => 2,
            Self::Down(DownReason::CheckFailed) => 3,
            Self::Pending => 4,
            Self::Down(DownReason::WrongRole) => 5,
            Self::Denied { needs_role: false } => 6,
            Self::Denied { needs_role: true } => 7,
        }
    }

    pub(super) fn from_u8(code: u8) -> Self {
        match code {
            0 => Self::Unknown,
            1 => Self::Up,
            2 => Self::Down(DownReason::Refused),
            4 => Self::Pending,
            5 => Self::Down(DownReason::WrongRole),
            6 => Self::Denied { needs_role: false },
            7 => Self::Denied { needs_role: true },
            _ => Self::Down(DownReason::CheckFailed),
        }
    }
}

impl From<InitialHealth> for HealthStatus {
    fn from(initial: InitialHealth) -> Self {
        match initial {
            InitialHealth::Up => Self::Unknown,
            InitialHealth::Down => Self::Pending,
        }
    }
}

impl HealthTracker {
    /// Returns `true` if the backend is up and its latest check did not fail.
    pub(super) fn is_up_without_failures(&self) -> bool {
        self.status == HealthStatus::Up && self.consecutive_opposite_results == 0
    }

    /// Records the result of one check. If `suspect` is set, there is other evidence of a fault, such as
    /// requests that failed to connect. One failed check then marks the backend as down.
    pub(super) fn record_check(
        &mut self,
        outcome: Result<(), DownReason>,
        suspect: bool,
        thresholds: HealthThresholds,
    ) {
        match (self.status, outcome) {
            (HealthStatus::Unknown | HealthStatus::Pending | HealthStatus::Denied { .. }, Ok(())) => {
                self.transition_to(HealthStatus::Up)
            }
            (HealthStatus::Unknown | HealthStatus::Pending | HealthStatus::Denied { .. }, Err(reason)) => {
                self.transition_to(HealthStatus::Down(reason))
            }
            (HealthStatus::Up, Ok(())) => self.consecutive_opposite_results = 0,
            (HealthStatus::Down(_), Err(reason)) => self.transition_to(HealthStatus::Down(reason)),
            (HealthStatus::Up, Err(reason)) => {
                self.consecutive_opposite_results += 1;
                if suspect || self.consecutive_opposite_results >= thresholds.unhealthy {
                    self.transition_to(HealthStatus::Down(reason));
                }
            }
            (HealthStatus::Down(_), Ok(())) => {
                self.consecutive_opposite_results += 1;
                if self.consecutive_opposite_results >= thresholds.healthy {
                    self.transition_to(HealthStatus::Up);
                }
            }
        }
    }

    fn transition_to(&mut self, status: HealthStatus) {
        *self = Self { status, consecutive_opposite_results: 0 };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FAILED: Result<(), DownReason> = Err(DownReason::CheckFailed);
    const THRESHOLDS: HealthThresholds = HealthThresholds { healthy: 2, unhealthy: 3 };

    fn status_after(outcomes: &[Result<(), DownReason>]) -> HealthStatus {
        status_from(HealthStatus::Unknown, outcomes)
    }

    fn status_from(initial: HealthStatus, outcomes: &[Result<(), DownReason>]) -> HealthStatus {
        let mut health = HealthTracker::new(initial);
        for outcome in outcomes {
            health.record_check(*outcome, false, THRESHOLDS);
        }
        health.status()
    }

    #[test]
    fn first_health_check_sets_status() {
        assert_eq!(status_after(&[Ok(())]), HealthStatus::Up);
        assert_eq!(status_after(&[FAILED]), HealthStatus::Down(DownReason::CheckFailed));
        assert_eq!(
            status_from(HealthStatus::Pending, &[Ok(())]),
            HealthStatus::Up,
            "the threshold does not apply to the first check"
        );
        assert_eq!(
            status_from(HealthStatus::Pending, &[FAILED]),
            HealthStatus::Down(DownReason::CheckFailed)
        );
        assert!(HealthStatus::Unknown.is_usable() && !HealthStatus::Pending.is_usable());
    }

    #[test]
    fn only_consecutive_failures_mark_down() {
        assert_eq!(status_after(&[Ok(()), FAILED, FAILED, Ok(()), FAILED, FAILED]), HealthStatus::Up);
        assert_eq!(
            status_after(&[Ok(()), FAILED, FAILED, FAILED]),
            HealthStatus::Down(DownReason::CheckFailed)
        );
    }

    #[test]
    fn only_consecutive_successes_mark_up() {
        assert_eq!(
            status_after(&[FAILED, Ok(()), FAILED, Ok(())]),
            HealthStatus::Down(DownReason::CheckFailed)
        );
        assert_eq!(status_after(&[FAILED, Ok(()), Ok(())]), HealthStatus::Up);
    }

    #[test]
    fn one_failure_marks_suspect_down() {
        let mut health = HealthTracker::new(HealthStatus::Unknown);
        health.record_check(Ok(()), false, THRESHOLDS);
        health.record_check(Err(DownReason::Refused), true, THRESHOLDS);
        assert_eq!(health.status(), HealthStatus::Down(DownReason::Refused));
    }

    #[test]
    fn status_round_trips_through_u8() {
        for status in [
            HealthStatus::Unknown,
            HealthStatus::Pending,
            HealthStatus::Up,
            HealthStatus::Down(DownReason::Refused),
            HealthStatus::Down(DownReason::CheckFailed),
            HealthStatus::Down(DownReason::WrongRole),
        ] {
            assert_eq!(HealthStatus::from_u8(status.to_u8()), status);
        }
    }

    proptest! {
        #[test]
        fn status_follows_latest_run_of_results(
            outcomes in prop::collection::vec(any::<bool>(), 1..40), healthy in 1u32..5, unhealthy in 1u32..5,
        ) {
            let thresholds = HealthThresholds { healthy, unhealthy };
            let mut health = HealthTracker::new(HealthStatus::Unknown);
            let mut run = 0;
            let mut last = None;
            for good in outcomes {
                let before = health.status();
                run = if last == Some(good) { run + 1 } else { 1 };
                last = Some(good);
                health.record_check(if good { Ok(()) } else { FAILED }, false, thresholds);
                let now = health.status();
                prop_assert_ne!(now, HealthStatus::Unknown);
                if good && run >= healthy { prop_assert_eq!(now, HealthStatus::Up); }
                if !good && run >= unhealthy { prop_assert!(!now.is_usable()); }
                if before != HealthStatus::Unknown && now.is_usable() != before.is_usable() {
                    prop_assert_eq!(now.is_usable(), good);
                    let threshold = if good { healthy } else { unhealthy };
                    prop_assert!(run >= threshold);
                }
            }
        }
    }
}
