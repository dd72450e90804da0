//! Outlier detection (passive health checking): decides which backends to eject and for how long. Performs no
//! I/O.
//!
//! An outlier is a backend that fails while others succeed. If all fail, the requests may be at fault, and
//! ejecting one would not help.

use crds::config::OutlierDetection;
use tokio::time::{Duration, Instant};

/// Each recent failure of the other backends lengthens the streak that an ejection needs by this much. Requests
/// that fail everywhere then practically never form such a streak by chance.
const STREAK_PER_PEER_FAILURE: u32 = 4;

/// No backend is an outlier if the others have failed more than this many of their last 64 requests.
const MAX_PEER_FAILURES: u32 = 48;

/// Outlier detection settings. The default disables it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EjectionConfig {
    /// Consecutive failures that trigger an ejection. 0 disables ejection.
    pub(super) consecutive_errors: u32,
    base_ejection_time: Duration,
    max_ejection_time: Duration,
    max_ejected_percent: usize,
}

impl From<&OutlierDetection> for EjectionConfig {
    fn from(config: &OutlierDetection) -> Self {
        Self {
            consecutive_errors: config.consecutive_errors,
            base_ejection_time: config.base_ejection_time.as_std(),
            max_ejection_time: config.max_ejection_time.as_std().max(config.base_ejection_time.as_std()),
            max_ejected_percent: config.max_ejected_percent.min(100) as usize,
        }
    }
}

/// The inputs to the decision whether to eject a backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EjectionCandidate {
    pub(super) consecutive_failures: u32,
    /// Number of usable backends in the site, including this one and those already ejected.
    pub(super) usable_backends: usize,
    /// Number of usable backends in the site that are already ejected.
    pub(super) ejected_backends: usize,
    /// Whether another backend in the site has succeeded while this one was failing.
    pub(super) other_backend_succeeded: bool,
    /// The mean number of failures in the last 64 requests of the site's backends that have no streak of their own.
    pub(super) peer_failures: u32,
    /// How long the streak has lasted, if all of it belongs to one sticky session.
    pub(super) single_session_duration: Option<Duration>,
    /// Whether a lower-priority site could take the traffic.
    pub(super) has_failover_site: bool,
}

impl EjectionConfig {
    /// Returns `true` if the candidate should be ejected. The last remaining backend of the last site is
    /// never ejected.
    pub(super) fn should_eject(&self, candidate: EjectionCandidate) -> bool {
        let max_ejected = candidate.usable_backends * self.max_ejected_percent / 100;
        let can_eject_whole_site = max_ejected == candidate.usable_backends && candidate.has_failover_site;
        self.consecutive_errors != 0
            && candidate.consecutive_failures >= self.consecutive_errors
            && candidate.ejected_backends < max_ejected
            && (self.is_outlier(candidate) || can_eject_whole_site)
    }

    /// Returns `true` if the requests themselves do not explain the candidate's failures.
    fn is_outlier(&self, candidate: EjectionCandidate) -> bool {
        let min_streak = self.consecutive_errors + STREAK_PER_PEER_FAILURE * candidate.peer_failures;
        candidate.other_backend_succeeded
            && candidate.peer_failures <= MAX_PEER_FAILURES
            && candidate.consecutive_failures >= min_streak
            // No other backend sees a session's requests. It moves only once no other session uses its backend.
            && candidate.single_session_duration.is_none_or(|duration| duration >= self.base_ejection_time)
    }
}

/// A backend's current ejection and its ejection history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, getset::CopyGetters)]
pub(super) struct EjectionState {
    #[getset(get_copy = "pub(super)")]
    ejected_until: Option<Instant>,
    /// Multiplier of the base ejection time for the current or most recent ejection.
    ejection_time_multiplier: u32,
    unejected_at: Option<Instant>,
}

impl EjectionState {
    pub(super) fn is_ejected(&self) -> bool {
        self.ejected_until.is_some()
    }

    /// Ejects the backend and returns the duration of the ejection.
    ///
    /// The duration is the base ejection time times a multiplier. The multiplier rises by one with each
    /// ejection, and falls by one for each base ejection time that the backend stays in service.
    pub(super) fn eject(&mut self, config: &EjectionConfig, now: Instant) -> Duration {
        let in_service =
            self.unejected_at.map_or(Duration::ZERO, |returned| now.saturating_duration_since(returned));
        let forgiven = in_service.as_millis() / config.base_ejection_time.as_millis().max(1);
        self.ejection_time_multiplier = self
            .ejection_time_multiplier
            .saturating_sub(u32::try_from(forgiven).unwrap_or(u32::MAX))
            .saturating_add(1);
        let duration = config
            .base_ejection_time
            .saturating_mul(self.ejection_time_multiplier)
            .min(config.max_ejection_time);
        self.ejected_until = Some(now + duration);
        duration
    }

    /// Ends the ejection if it has expired, and returns whether it did.
    pub(super) fn uneject_if_expired(&mut self, now: Instant) -> bool {
        let expired = self.ejected_until.is_some_and(|until| until <= now);
        if expired {
            *self = Self {
                ejected_until: None,
                unejected_at: Some(now),
                ejection_time_multiplier: self.ejection_time_multiplier,
            };
        }
        expired
    }

    /// Resets the state and history. Returns `true` if the backend was ejected.
    pub(super) fn clear(&mut self) -> bool {
        std::mem::take(self).is_ejected()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn default_config() -> EjectionConfig {
        (&OutlierDetection::default()).into()
    }

    const OUTLIER: EjectionCandidate = EjectionCandidate {
        consecutive_failures: 5,
        usable_backends: 4,
        ejected_backends: 0,
        other_backend_succeeded: true,
        peer_failures: 0,
        single_session_duration: None,
        has_failover_site: false,
    };

    #[test]
    fn ejects_only_when_other_backends_succeed() {
        let half = default_config();
        let all = EjectionConfig { max_ejected_percent: 100, ..half };
        for (config, case, expected) in [
            (half, OUTLIER, true),
            (half, EjectionCandidate { peer_failures: 1, ..OUTLIER }, false),
            (half, EjectionCandidate { peer_failures: 1, consecutive_failures: 10, ..OUTLIER }, true),
            (half, EjectionCandidate { peer_failures: 60, consecutive_failures: 999, ..OUTLIER }, false),
            (half, EjectionCandidate { single_session_duration: Some(Duration::ZERO), ..OUTLIER }, false),
            (half, EjectionCandidate { single_session_duration: Some(Duration::MAX), ..OUTLIER }, true),
            (half, EjectionCandidate { consecutive_failures: 4, ..OUTLIER }, false),
            (half, EjectionCandidate { other_backend_succeeded: false, ..OUTLIER }, false),
            (
                half,
                EjectionCandidate { other_backend_succeeded: false, has_failover_site: true, ..OUTLIER },
                false,
            ),
            (half, EjectionCandidate { ejected_backends: 1, ..OUTLIER }, true),
            (half, EjectionCandidate { ejected_backends: 2, ..OUTLIER }, false),
            (half, EjectionCandidate { usable_backends: 3, ejected_backends: 1, ..OUTLIER }, false),
            (half, EjectionCandidate { usable_backends: 1, has_failover_site: true, ..OUTLIER }, false),
            (
                all,
                EjectionCandidate { ejected_backends: 3, other_backend_succeeded: false, ..OUTLIER },
                false,
            ),
            (
                all,
                EjectionCandidate {
                    ejected_backends: 3,
                    other_backend_succeeded: false,
                    has_failover_site: true,
                    ..OUTLIER
                },
                true,
            ),
            (EjectionConfig { consecutive_errors: 0, ..half }, OUTLIER, false),
            (EjectionConfig { max_ejected_percent: 0, ..half }, OUTLIER, false),
        ] {
            assert_eq!(config.should_eject(case), expected, "{config:?} {case:?}");
        }
    }

    #[test]
    fn ejection_time_grows_to_cap_and_decays() {
        let config = default_config();
        let mut record = EjectionState::default();
        let mut now = Instant::now();
        let mut eject = |record: &mut EjectionState, served: Duration| {
            now += served;
            let time = record.eject(&config, now);
            now += time;
            assert!(record.uneject_if_expired(now));
            time.as_secs()
        };
        let times: Vec<_> = (0..12).map(|_| eject(&mut record, Duration::from_secs(1))).collect();
        assert_eq!(times, [30, 60, 90, 120, 150, 180, 210, 240, 270, 300, 300, 300]);
        assert_eq!(eject(&mut record, Duration::from_secs(300)), 90, "3 = 12 - 10 forgiven + 1");
        assert_eq!(eject(&mut record, Duration::from_secs(3_000)), 30);
    }

    #[test]
    fn ejection_ends_exactly_at_expiry() {
        let mut record = EjectionState::default();
        let now = Instant::now();
        assert!(!record.uneject_if_expired(now));
        let time = record.eject(&default_config(), now);
        assert!(!record.uneject_if_expired(now + time - Duration::from_millis(1)));
        assert!(record.uneject_if_expired(now + time));
        assert!(!record.uneject_if_expired(now + time), "an ejection expires only once");
    }

    proptest! {
        #[test]
        fn never_exceeds_max_ejected_percent(
            usable in 1usize..40, percent in 0u32..=100, later_site: bool, good in 0usize..40,
        ) {
            let config: EjectionConfig = (&OutlierDetection { max_ejected_percent: percent, ..OutlierDetection::default() }).into();
            let mut ejected = 0;
            for one in 0..usable {
                // If any backends succeed, they are the last ones.
                let others_do_well = one + 1 < usable && good > 0;
                let case = EjectionCandidate { consecutive_failures: 9, usable_backends: usable, ejected_backends: ejected, other_backend_succeeded: others_do_well, has_failover_site: later_site, ..OUTLIER };
                ejected += usize::from(config.should_eject(case));
            }
            prop_assert!(ejected * 100 <= usable * percent as usize);
            prop_assert!(later_site || ejected < usable, "the last backend of the last site must stay");
        }
    }
}
