//! Whether a backend answers, as shown by its responses and by probes. All workers share this state, and it does
//! not depend on health checks or retries.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// How long a response or a refusal describes a backend.
const RESULT_LIFETIME: Duration = Duration::from_secs(5);

const STATE_BITS: u32 = 3;

/// Reference point for timestamps that are stored in atomics.
pub(super) static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// There is no recent evidence.
    Unknown = 0,
    Probing = 1,
    /// The backend has left a request and a probe unanswered.
    Hung = 2,
    Responsive = 3,
    /// The backend refuses new connections. Servers do that while they finish their requests at shutdown.
    Closed = 4,
    /// Datagrams to the backend keep causing ICMP errors.
    Unreachable = 5,
}

/// A [`Liveness`] in the lowest bits, and the time at which it was set in the others.
#[derive(Debug, Default)]
pub struct LivenessState(AtomicU64);

impl LivenessState {
    pub fn get(&self, now: Instant) -> Liveness {
        decode(self.0.load(Relaxed), now)
    }

    /// Returns `true` if the backend has completed a response or passed a probe after `time`.
    pub fn has_responded_since(&self, time: Instant) -> bool {
        let bits = self.0.load(Relaxed);
        bits % (1 << STATE_BITS) == Liveness::Responsive as u64 && bits >> STATE_BITS > timestamp_millis(time)
    }

    pub fn set(&self, liveness: Liveness, now: Instant) {
        self.0.store(encode(liveness, now), Relaxed);
    }

    /// Changes the state only if it is `from`, so that a probe never overrides a newer response. Returns `true`
    /// if it did.
    pub fn transition(&self, from: Liveness, to: Liveness, now: Instant) -> bool {
        self.0
            .try_update(Relaxed, Relaxed, |bits| (decode(bits, now) == from).then(|| encode(to, now)))
            .is_ok()
    }

    /// Tests for a state, and reads the clock only if that was the last one set.
    #[inline]
    pub(super) fn is(&self, liveness: Liveness) -> bool {
        self.0.load(Relaxed) % (1 << STATE_BITS) == liveness as u64 && self.current() == liveness
    }

    #[cold]
    fn current(&self) -> Liveness {
        self.get(Instant::now())
    }
}

fn encode(liveness: Liveness, now: Instant) -> u64 {
    timestamp_millis(now) << STATE_BITS | liveness as u64
}

fn decode(bits: u64, now: Instant) -> Liveness {
    let age = Duration::from_millis(timestamp_millis(now).saturating_sub(bits >> STATE_BITS));
    match bits % (1 << STATE_BITS) {
        1 => Liveness::Probing,
        2 => Liveness::Hung,
        _ if age >= RESULT_LIFETIME => Liveness::Unknown,
        3 => Liveness::Responsive,
        4 => Liveness::Closed,
        5 => Liveness::Unreachable,
        _ => Liveness::Unknown,
    }
}

pub(super) fn timestamp_millis(time: Instant) -> u64 {
    time.saturating_duration_since(*EPOCH).as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::{Liveness::*, *};

    #[test]
    fn only_results_expire() {
        let state = LivenessState::default();
        for (liveness, later) in [
            (Responsive, Unknown),
            (Closed, Unknown),
            (Unreachable, Unknown),
            (Probing, Probing),
            (Hung, Hung),
        ] {
            state.set(liveness, *EPOCH);
            assert_eq!((state.get(*EPOCH), state.get(*EPOCH + RESULT_LIFETIME)), (liveness, later));
        }
    }

    #[test]
    fn response_overrides_running_probe() {
        let state = LivenessState::default();
        assert!(state.transition(Unknown, Probing, *EPOCH));
        assert!(!state.transition(Unknown, Probing, *EPOCH), "only one worker probes");
        state.set(Responsive, *EPOCH);
        assert!(!state.transition(Probing, Hung, *EPOCH));
    }
}
