//! Decides when to request an identity certificate. Performs no I/O.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use sidecar_base::{clock::now, housekeeping::REST_INTERVAL};
use sidecar_net::tls::IdentityCertificate;
use tokio::time::Instant;

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum backoff while the sidecar has no certificate. It is shorter than [`MAX_BACKOFF`], because
/// listeners reject clients in the meantime.
const MAX_BACKOFF_WITHOUT_IDENTITY: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// Upper bound on the issuer's `Retry-After`, which may exceed the maximum backoff.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);

/// Minimum time between two successful certificate requests. It prevents a request loop when every new
/// certificate seems due, for example because the clock is wrong.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

#[derive(educe::Educe)]
#[educe(Default)]
pub(super) struct RenewalSchedule {
    /// The current certificate's expiry and the renewal time chosen for it, as Unix timestamps.
    expiry_and_renewal_time: Option<(i64, i64)>,
    #[educe(Default = new_backoff())]
    backoff: ExponentialBackoff,
    /// Earliest time for the next request.
    earliest_next_request: Option<Instant>,
}

impl RenewalSchedule {
    /// Returns `true` if a certificate should be requested now: there is none, it belongs to another trust
    /// domain, or two thirds of its lifetime have passed.
    pub(super) fn is_due(
        &mut self,
        certificate: Option<&IdentityCertificate>,
        trust_domain: Option<&str>,
    ) -> bool {
        if self.earliest_next_request.is_some_and(|not_before| Instant::now() < not_before) {
            return false;
        }
        let Some(certificate) = certificate else { return true };
        if trust_domain.is_some_and(|domain| domain != certificate.trust_domain()) {
            return true;
        }
        let (issued, expires) = certificate.validity();
        let renewal = match self.expiry_and_renewal_time {
            Some((cached_expiry, renew_at)) if cached_expiry == expires => renew_at,
            _ => {
                let renew_at = renewal_time(issued, expires, fastrand::f64());
                self.expiry_and_renewal_time = Some((expires, renew_at));
                renew_at
            }
        };
        now() >= renewal
    }

    /// Returns `true` if a request or a retry may become due before a sidecar at rest would check again.
    pub(super) fn is_due_soon(&self, certificate: Option<&IdentityCertificate>) -> bool {
        let renewal = self.expiry_and_renewal_time.filter(|_| certificate.is_some());
        renewal.is_none_or(|(_, renew_at)| now() + REST_INTERVAL.as_secs() as i64 >= renew_at)
            && self.earliest_next_request.is_none_or(|earliest| earliest <= Instant::now() + REST_INTERVAL)
    }

    pub(super) fn record_success(&mut self) {
        self.backoff = new_backoff();
        self.earliest_next_request = Some(Instant::now() + MIN_RENEWAL_INTERVAL);
    }

    /// `time_left` is the remaining lifetime of the current certificate. Retries get more frequent as it runs out.
    pub(super) fn record_failure(&mut self, time_left: Option<Duration>, retry_after: Option<Duration>) {
        let max_backoff = time_left
            .map_or(MAX_BACKOFF_WITHOUT_IDENTITY, |left| (left / 4).clamp(INITIAL_BACKOFF, MAX_BACKOFF));
        let delay = self.backoff.next().unwrap_or(max_backoff).min(max_backoff);
        let requested_delay = retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
        self.earliest_next_request = Some(Instant::now() + delay.max(requested_delay));
    }
}

/// Returns a random time around two thirds of the lifetime, so that pods started together do not renew
/// together.
fn renewal_time(issued: i64, expires: i64, jitter: f64) -> i64 {
    let lifetime = expires.saturating_sub(issued).max(0) as f64;
    issued + (lifetime * (0.6 + jitter * 0.4 / 3.0)) as i64
}

fn new_backoff() -> ExponentialBackoff {
    ExponentialBuilder::default()
        .with_min_delay(INITIAL_BACKOFF)
        .with_max_delay(MAX_BACKOFF)
        .without_max_times()
        .with_jitter()
        .build()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[test]
    fn renews_around_two_thirds_of_lifetime() {
        let day = 24 * 3600;
        assert_eq!(renewal_time(1_000, 1_000 + day, 0.5), 1_000 + day * 2 / 3);
        for (jitter, hours) in [(0.0, 14.4), (1.0, 17.6)] {
            let after = renewal_time(0, day, jitter) as f64 / 3600.0;
            assert!((after - hours).abs() < 0.01, "{after}");
        }
        assert_eq!(renewal_time(5, 5, 1.0), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn backoff_depends_on_remaining_lifetime() {
        let seconds = Duration::from_secs;
        for (time_left, max_backoff) in [
            (None, MAX_BACKOFF_WITHOUT_IDENTITY),
            (Some(seconds(60)), seconds(15)),
            (Some(seconds(8 * 3600)), MAX_BACKOFF),
        ] {
            let mut schedule = RenewalSchedule::default();
            let mut requests = 0;
            let start = Instant::now();
            while start.elapsed() < Duration::from_secs(3600) {
                if schedule.is_due(None, None) {
                    requests += 1;
                    schedule.record_failure(time_left, None);
                }
                advance(Duration::from_secs(1)).await;
            }
            let min_requests = 3600 / max_backoff.as_secs();
            assert!((min_requests..min_requests + 20).contains(&requests), "{requests}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retry_after_is_clamped() {
        for (retry_after, delay) in [(20, 20), (100_000, MAX_RETRY_AFTER.as_secs())] {
            let mut schedule = RenewalSchedule::default();
            schedule.record_failure(None, Some(Duration::from_secs(retry_after)));
            advance(Duration::from_secs(delay - 1)).await;
            assert!(!schedule.is_due(None, None));
            advance(Duration::from_secs(1)).await;
            assert!(schedule.is_due(None, None));
        }
    }
}
