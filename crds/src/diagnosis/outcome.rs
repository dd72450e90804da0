//! How a call ended for its client, and how many bad endings make a problem.

use std::{
    iter::Sum,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::Symptom;
use crate::settings::is_default;

/// A client that waits this long for response headers may be polling.
const MIN_LONG_POLL: Duration = Duration::from_secs(15);
/// The share of unsuccessful calls that is a problem. If one call in ten starts to fail, it is reached within a minute.
const NOTICEABLE_PERCENT: u64 = 8;

/// The end of one HTTP request, TCP connection or UDP datagram. Users see six outcomes. The other variants differ
/// from one of those only in when they are reported as a problem.
#[apply(crate::named_enum!)]
#[derive(Default)]
pub enum Outcome {
    /// The client got a status below 400 or a connection. It may have canceled the response.
    #[default]
    Success,
    /// The client got a 4xx status, or the gRPC equivalent.
    ClientError,
    /// A [`Self::ClientError`] that answers an ordinary question, such as whether an S3 object exists.
    RoutineClientError,
    /// A [`Self::ClientError`] that asks a client without credentials to authenticate.
    Challenged,
    /// The client got a backend's 5xx status, or the gRPC equivalent.
    ServerError,
    /// A [`Self::ServerError`] that a sidecar generated, because it had no response from a backend.
    GeneratedServerError,
    /// The client gave up before the response began.
    Abandoned,
    /// A call that was [`Self::Abandoned`] after so long that it may be a long poll.
    AbandonedLate,
    /// The connection was refused, or broke before the response was complete.
    Refused,
    /// A [`Self::Refused`] that healthy traffic also has now and then, such as a reset or a failed handshake.
    Interrupted,
    /// The mesh's rules rejected the call.
    Denied,
}

/// The number of calls per outcome. Sums saturate, because reports are untrusted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OutcomeCounts {
    pub success: u64,
    pub client_error: u64,
    pub server_error: u64,
    pub abandoned: u64,
    pub refused: u64,
    pub denied: u64,
    /// Included in `client_error`.
    #[serde(skip_serializing_if = "is_default")]
    pub routine_client_error: u64,
    /// Included in `client_error`.
    #[serde(skip_serializing_if = "is_default")]
    pub challenged: u64,
    /// Included in `server_error`.
    #[serde(skip_serializing_if = "is_default")]
    pub generated_server_error: u64,
    /// Included in `abandoned`.
    #[serde(skip_serializing_if = "is_default")]
    pub abandoned_late: u64,
    /// Included in `refused`.
    #[serde(skip_serializing_if = "is_default")]
    pub interrupted: u64,
}

/// Counts outcomes without a lock.
#[derive(Debug, Default)]
pub struct OutcomeCounters([AtomicU64; Outcome::ALL.len()]);

impl Outcome {
    /// Classifies a backend's complete response. gRPC's `CANCELLED` is 499.
    #[inline]
    pub fn for_status(status: u16) -> Self {
        match status {
            ..400 => Self::Success,
            499 => Self::RoutineClientError,
            400..500 => Self::ClientError,
            500.. => Self::ServerError,
        }
    }

    /// Classifies a call whose client gave up after waiting this long for the response headers.
    pub fn abandoned_after(waited: Duration) -> Self {
        if waited < MIN_LONG_POLL { Self::Abandoned } else { Self::AbandonedLate }
    }

    /// Parses a [`Self::label`].
    pub fn from_label(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|outcome| outcome.label() == label)
    }

    /// Returns the value of the `outcome` label in metrics, and of the field in `tap` and the access log.
    pub fn label(self) -> &'static str {
        match self {
            Self::Success => "Success",
            Self::ClientError | Self::RoutineClientError | Self::Challenged => "ClientError",
            Self::ServerError | Self::GeneratedServerError => "ServerError",
            Self::Abandoned | Self::AbandonedLate => "Abandoned",
            Self::Refused | Self::Interrupted => "Refused",
            Self::Denied => "Denied",
        }
    }

    /// Returns `true` unless the client got a status below 500 from a backend.
    #[inline]
    pub fn is_failure(self) -> bool {
        !matches!(self, Self::Success | Self::ClientError | Self::RoutineClientError | Self::Challenged)
    }

    /// Returns `None` for an outcome that never amounts to a problem. Only the operator can explain a denial.
    pub fn symptom(self) -> Option<Symptom> {
        match self {
            Self::Success | Self::RoutineClientError | Self::Denied => None,
            Self::ClientError | Self::Challenged => Some(Symptom::ClientErrors),
            Self::ServerError => Some(Symptom::ServerErrors),
            Self::GeneratedServerError => Some(Symptom::NotDelivered),
            Self::Abandoned | Self::AbandonedLate => Some(Symptom::Abandoned),
            Self::Refused | Self::Interrupted => Some(Symptom::Refused),
        }
    }
}

impl OutcomeCounts {
    pub fn record(&mut self, outcome: Outcome, count: u64) {
        let (total, part) = match outcome {
            Outcome::Success => (&mut self.success, None),
            Outcome::ClientError => (&mut self.client_error, None),
            Outcome::RoutineClientError => (&mut self.client_error, Some(&mut self.routine_client_error)),
            Outcome::Challenged => (&mut self.client_error, Some(&mut self.challenged)),
            Outcome::ServerError => (&mut self.server_error, None),
            Outcome::GeneratedServerError => (&mut self.server_error, Some(&mut self.generated_server_error)),
            Outcome::Abandoned => (&mut self.abandoned, None),
            Outcome::AbandonedLate => (&mut self.abandoned, Some(&mut self.abandoned_late)),
            Outcome::Refused => (&mut self.refused, None),
            Outcome::Interrupted => (&mut self.refused, Some(&mut self.interrupted)),
            Outcome::Denied => (&mut self.denied, None),
        };
        [total].into_iter().chain(part).for_each(|sum| *sum = sum.saturating_add(count));
    }

    pub fn saturating_add(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub fn saturating_sub(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            success: operation(self.success, other.success),
            client_error: operation(self.client_error, other.client_error),
            server_error: operation(self.server_error, other.server_error),
            abandoned: operation(self.abandoned, other.abandoned),
            refused: operation(self.refused, other.refused),
            denied: operation(self.denied, other.denied),
            routine_client_error: operation(self.routine_client_error, other.routine_client_error),
            generated_server_error: operation(self.generated_server_error, other.generated_server_error),
            abandoned_late: operation(self.abandoned_late, other.abandoned_late),
            challenged: operation(self.challenged, other.challenged),
            interrupted: operation(self.interrupted, other.interrupted),
        }
    }

    /// Returns the six outcomes that users see, with their counts.
    pub fn by_outcome(&self) -> [(Outcome, u64); 6] {
        [
            (Outcome::Success, self.success),
            (Outcome::ClientError, self.client_error),
            (Outcome::ServerError, self.server_error),
            (Outcome::Abandoned, self.abandoned),
            (Outcome::Refused, self.refused),
            (Outcome::Denied, self.denied),
        ]
    }

    pub fn total(&self) -> u64 {
        self.failures().saturating_add(self.success).saturating_add(self.client_error)
    }

    /// Returns the number of calls for which [`Outcome::is_failure`] holds.
    pub fn failures(&self) -> u64 {
        [self.server_error, self.abandoned, self.refused, self.denied]
            .into_iter()
            .fold(0, u64::saturating_add)
    }

    /// Returns the number of calls that have a symptom.
    pub fn count(&self, symptom: Symptom) -> u64 {
        match symptom {
            Symptom::NotDelivered => self.generated_server_error,
            Symptom::ServerErrors => self.server_error.saturating_sub(self.generated_server_error),
            Symptom::Refused => self.refused,
            Symptom::Abandoned => self.abandoned,
            Symptom::ClientErrors => self.client_error.saturating_sub(self.routine_client_error),
        }
    }

    /// Returns the symptoms that are problems among these calls of about a minute. There is at least one if a
    /// noticeable share of the calls does not succeed, in whatever mix of ways.
    pub fn problems(&self) -> Vec<Symptom> {
        let is_problem = |symptom: &Symptom| {
            let count = self.count_unexpected(*symptom);
            self.is_noticeable(count)
                || match symptom {
                    // Healthy traffic has none of these.
                    Symptom::NotDelivered | Symptom::ServerErrors => self.is_at_least(count, 1, 1),
                    Symptom::Refused => self.is_at_least(count.saturating_sub(self.interrupted), 1, 1),
                    // A client that waits for its timeouts makes few calls.
                    Symptom::Abandoned => self.is_at_least(count, 3, 20),
                    Symptom::ClientErrors => false,
                }
        };
        let mut found: Vec<_> = Symptom::ALL.into_iter().filter(is_problem).collect();
        let counts = Symptom::ALL.map(|symptom| self.count_unexpected(symptom));
        if found.is_empty() && self.is_noticeable(counts.into_iter().fold(0, u64::saturating_add)) {
            found.extend(Symptom::ALL.into_iter().max_by_key(|symptom| self.count_unexpected(*symptom)));
        }
        found
    }

    /// Returns `true` if a noticeable share of one backend's calls has a symptom, and far more than chance explains.
    /// `all` has the calls of all backends, including this one.
    pub fn stands_out(&self, symptom: Symptom, all: &Self) -> bool {
        let others = all.saturating_sub(*self);
        // The added call keeps a few good calls to other backends from counting as a perfect record.
        let share = (others.count(symptom) as f64 + 1.0) / (others.total() as f64 + 1.0);
        let expected = share * self.total() as f64;
        let count = self.count_unexpected(symptom);
        self.is_at_least(count, 3, NOTICEABLE_PERCENT)
            && count as f64 >= 2.0 + expected + 5.0 * expected.sqrt()
    }

    /// Like [`Self::count`], but leaves out what may be long polls and login challenges, unless most calls end so.
    pub fn count_unexpected(&self, symptom: Symptom) -> u64 {
        let count = self.count(symptom);
        count.saturating_sub(match symptom {
            Symptom::Abandoned if !self.is_at_least(count, 5, 67) => self.abandoned_late,
            // A client that authenticates only when challenged gets a 401 for half of its requests.
            Symptom::ClientErrors if !self.is_at_least(count, 5, 60) => self.challenged,
            _ => 0,
        })
    }

    fn is_noticeable(&self, count: u64) -> bool {
        // To the application, a challenge and its answer are one call.
        let calls = Self { client_error: self.client_error.saturating_sub(self.challenged), ..*self };
        calls.is_at_least(count, 5, NOTICEABLE_PERCENT)
    }

    fn is_at_least(&self, count: u64, min_count: u64, min_percent: u64) -> bool {
        count >= min_count && u128::from(count) * 100 >= u128::from(self.total()) * u128::from(min_percent)
    }
}

impl Sum for OutcomeCounts {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Self::saturating_add)
    }
}

impl OutcomeCounters {
    #[inline]
    pub fn record(&self, outcome: Outcome, count: u64) {
        self.0[outcome as usize].fetch_add(count, Relaxed);
    }

    pub fn load(&self) -> OutcomeCounts {
        let mut counts = OutcomeCounts::default();
        Outcome::ALL
            .into_iter()
            .for_each(|outcome| counts.record(outcome, self.0[outcome as usize].load(Relaxed)));
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome::*, *};
    use crate::diagnosis::Code;

    fn counts(calls: &[(Outcome, u64)]) -> OutcomeCounts {
        let mut counts = OutcomeCounts::default();
        calls.iter().for_each(|(outcome, count)| counts.record(*outcome, *count));
        counts
    }

    fn problems(calls: &[(Outcome, u64)]) -> Vec<(Code, u64)> {
        let counts = counts(calls);
        counts.problems().into_iter().map(|symptom| (symptom.code(), counts.count(symptom))).collect()
    }

    #[test]
    fn any_mix_of_failures_in_a_tenth_of_calls_is_problem() {
        let kinds = [ClientError, ServerError, GeneratedServerError, Abandoned, Refused, Interrupted];
        for mix in 0..6usize.pow(6) {
            let failed = (0..6).map(|digit| (kinds[mix / 6usize.pow(digit) % 6], 1));
            let calls: Vec<_> = failed.chain([(Success, 54)]).collect();
            assert_ne!(problems(&calls), [], "{calls:?}");
        }
    }

    #[test]
    fn challenges_do_not_hide_wrong_passwords() {
        assert_eq!(
            counts(&[(Challenged, 60), (Success, 54), (ClientError, 6)]).problems(),
            [Symptom::ClientErrors]
        );
    }

    #[test]
    fn backend_stands_out_only_beyond_chance() {
        for (own, others, expected) in [(3, 0, true), (20, 60, true), (4, 60, false), (2, 0, false)] {
            let backend = counts(&[(ClientError, own), (Success, 20 - own)]);
            let all = backend.saturating_add(counts(&[(ClientError, others), (Success, 2000)]));
            assert_eq!(backend.stands_out(Symptom::ClientErrors, &all), expected, "{own} and {others}");
        }
    }

    #[test]
    fn ordinary_traffic_is_no_problem() {
        let late = Outcome::abandoned_after(Duration::from_secs(25));
        for calls in [
            &[(RoutineClientError, 500)][..],
            &[(Challenged, 50), (Success, 50)],
            &[(late, 20), (Success, 20)],
            &[(late, 2)],
            &[(Abandoned, 7), (Success, 93)],
            &[(Interrupted, 4), (Success, 4)],
            &[(ServerError, 1), (Success, 1000)],
        ] {
            assert_eq!(problems(calls), [], "{calls:?}");
        }
    }

    #[test]
    fn each_failure_has_its_own_code() {
        for (outcome, code) in [
            (Outcome::abandoned_after(Duration::from_secs(2)), Code::CallsAbandoned),
            (Outcome::abandoned_after(Duration::from_secs(30)), Code::CallsAbandoned),
            (Outcome::for_status(404), Code::ClientErrors),
            (Challenged, Code::ClientErrors),
            (Outcome::for_status(500), Code::ServerErrors),
            (GeneratedServerError, Code::CallsNotDelivered),
            (Refused, Code::ConnectionsRefused),
        ] {
            assert_eq!(problems(&[(outcome, 20), (Success, 2)]), [(code, 20)]);
        }
    }

    #[test]
    fn every_call_counts_once() {
        let counters = OutcomeCounters::default();
        Outcome::ALL.into_iter().for_each(|outcome| counters.record(outcome, 1));
        let counts = counters.load();
        assert_eq!(counts.by_outcome().map(|(_, count)| count), [1, 3, 2, 2, 2, 1]);
        assert_eq!((counts.total(), counts.failures()), (11, 7));
    }
}
