//! Schedules orders and renewals based on the outcome of previous orders. Performs no I/O. All times are Unix
//! timestamps in seconds.

use std::collections::BTreeMap;

use crds::units::HttpUrl;
use serde::{Deserialize, Serialize};
use sidecar_base::problem::Problem;

/// Backoff after the first failed order. CAs limit failures: Let's Encrypt allows five per name per hour.
const INITIAL_BACKOFF_SECS: i64 = 2 * 60;
const BACKOFF_MULTIPLIER: i64 = 3;
const MAX_BACKOFF_SECS: i64 = 12 * 3600;
/// Upper bound on a CA's `Retry-After`, which may exceed the maximum backoff.
const MAX_RETRY_AFTER_SECS: i64 = 7 * 24 * 3600;
/// Number of failed variants of the settings that are remembered per CA. Further variants do not end the
/// backoff.
const MAX_FAILED_SETTINGS: usize = 64;

/// Minimum time between two renewals for one host, even if the CA suggests renewing sooner. For short-lived
/// certificates, a third of the lifetime is used if that is shorter.
const MIN_RENEWAL_INTERVAL_SECS: i64 = 6 * 3600;

/// Bounds on the interval between renewal information queries, regardless of the CA's `Retry-After`.
const RENEWAL_INFO_POLL_SECS: std::ops::RangeInclusive<i64> = 3600..=24 * 3600;

/// How long to wait before ordering from a CA again, after its last certificate was replaced by one from
/// another CA. The delay respects Let's Encrypt's limit of five certificates per name per week.
const REPLACED_BY_OTHER_CA_BACKOFF_SECS: i64 = 2 * 24 * 3600;

/// The order history of one host. It is persisted so that failure counts survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct OrderHistory {
    /// Directory URL of the CA that issued the current certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer: Option<String>,
    /// The order state of each CA, keyed by directory URL. Sidecars that share this history may use different
    /// CAs.
    authorities: BTreeMap<String, CaOrderState>,
    renewal: RenewalSchedule,
}

/// The outcome of past orders at one CA.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct CaOrderState {
    /// Number of failed orders since the last certificate.
    failures: u32,
    /// Earliest time for the next order.
    next_order: i64,
    /// Error of the last failed order.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The fix for `error`. Older releases include it there.
    #[serde(skip_serializing_if = "String::is_empty")]
    remedy: String,
    /// End of the delay that the CA asked for with `Retry-After`. Other settings do not end that delay.
    retry_after_end: i64,
    /// Fingerprints of the settings that have been tried since the last certificate. There may be several,
    /// because sidecars that share this history must not keep ending each other's backoff.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tried_settings: Vec<String>,
    /// When this CA last issued a certificate.
    issued: i64,
}

/// The renewal schedule of the current certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RenewalSchedule {
    /// The renewal window suggested by the CA, if any.
    window: Option<(i64, i64)>,
    /// When to query the CA for renewal information again.
    next_look: i64,
    /// Earliest renewal time, regardless of the suggested window.
    earliest: i64,
}

impl OrderHistory {
    /// Returns `true` if no backoff prevents an order at this CA.
    pub(super) fn is_backoff_over(&self, directory: &HttpUrl, now: i64) -> bool {
        let next = self.ca_state(directory).map_or(0, |orders| orders.next_order);
        // A deadline further away than the longest possible backoff was saved while the clock was wrong, so
        // ignore it.
        now >= next || next - now > MAX_RETRY_AFTER_SECS
    }

    /// Records the settings for the next order at this CA. If they differ from all that have failed, the
    /// backoff ends. Failures that an older sidecar recorded are attributed to these settings.
    pub(super) fn record_settings(&mut self, directory: &HttpUrl, fingerprint: &str) {
        let orders = self.authorities.entry(directory.as_str().to_owned()).or_default();
        if orders.tried_settings.len() >= MAX_FAILED_SETTINGS
            || orders.tried_settings.iter().any(|tried| tried == fingerprint)
        {
            return;
        }
        if !orders.tried_settings.is_empty() {
            orders.failures = 0;
            orders.next_order = orders.next_order.min(orders.retry_after_end);
        }
        orders.tried_settings.push(fingerprint.to_owned());
    }

    /// Shortens each backoff to half of the certificate's remaining validity, so that there are several more
    /// attempts before it expires. The last attempts keep a minimum distance, because CAs limit failures.
    pub(super) fn limit_backoff_to_validity(&mut self, (not_before, not_after): (i64, i64), now: i64) {
        let remaining = not_after.saturating_sub(now);
        if remaining <= 0 {
            return;
        }
        let min_delay = INITIAL_BACKOFF_SECS.min(not_after.saturating_sub(not_before) / 10);
        let latest = now + (remaining / 2).max(min_delay).min(remaining);
        let is_in_effect = |orders: &&mut CaOrderState| orders.next_order - now <= MAX_RETRY_AFTER_SECS;
        for orders in self.authorities.values_mut().filter(is_in_effect) {
            // The CA's own delay is kept if it ends in time.
            let requested = if orders.retry_after_end < not_after { orders.retry_after_end } else { 0 };
            orders.next_order = orders.next_order.min(latest.max(requested));
        }
    }

    /// Counts an order as failed before it starts, so that an order that crashes the sidecar is not repeated
    /// on every restart.
    pub(super) fn record_attempt(&mut self, directory: &HttpUrl, now: i64) {
        let orders = self.authorities.entry(directory.as_str().to_owned()).or_default();
        orders.failures = orders.failures.saturating_add(1);
        orders.next_order = now + backoff_secs(orders.failures);
        orders.error = Some("the sidecar exited during the order".to_owned());
        orders.remedy.clear();
    }

    pub(super) fn record_failure(
        &mut self,
        directory: &HttpUrl,
        error: Problem,
        retry_after: Option<i64>,
        now: i64,
    ) {
        let orders = self.authorities.entry(directory.as_str().to_owned()).or_default();
        let requested_delay = retry_after.unwrap_or_default().clamp(0, MAX_RETRY_AFTER_SECS);
        orders.next_order = now + backoff_secs(orders.failures).max(requested_delay);
        orders.retry_after_end = now + requested_delay;
        orders.error = Some(Problem { remedy: String::new(), ..error }.to_string());
        orders.remedy = error.remedy;
    }

    /// Records that `issuer` issued a certificate with the given validity period.
    pub(super) fn record_success(&mut self, issuer: &HttpUrl, (not_before, not_after): (i64, i64), now: i64) {
        let min_interval = MIN_RENEWAL_INTERVAL_SECS.min(not_after.saturating_sub(not_before) / 3);
        self.renewal = RenewalSchedule { earliest: now + min_interval, ..RenewalSchedule::default() };
        self.issuer = Some(issuer.as_str().to_owned());
        self.authorities
            .insert(issuer.as_str().to_owned(), CaOrderState { issued: now, ..CaOrderState::default() });
    }

    /// Returns the earliest time to order from the CA at `directory` again after a certificate from another
    /// CA has replaced its own. Returns `None` if there is no need to wait.
    ///
    /// A quick replacement suggests that another sidecar shares the state directory and uses the other CA.
    /// Without a delay, the two sidecars would keep overwriting each other's certificate. The delay never
    /// extends past `renewal`, the regular renewal time, so the certificate is still renewed on time.
    pub(super) fn reorder_time_after_replacement(
        &self,
        directory: &HttpUrl,
        renewal: i64,
        now: i64,
    ) -> Option<i64> {
        let issued = self.ca_state(directory)?.issued;
        let end = renewal.min(issued + REPLACED_BY_OTHER_CA_BACKOFF_SECS);
        (issued..end).contains(&now).then_some(end)
    }

    fn ca_state(&self, directory: &HttpUrl) -> Option<&CaOrderState> {
        self.authorities.get(directory.as_str())
    }

    /// Returns `true` if the CA at `directory` issued the current certificate, or if the issuer is unknown.
    pub(super) fn is_current_issuer(&self, directory: &HttpUrl) -> bool {
        self.issuer.as_ref().is_none_or(|issuer| issuer == directory.as_str())
    }

    /// Returns the last error of each CA in `directories`, joined into one message, and the earliest time for
    /// the next order.
    pub(super) fn last_error_and_retry_time(
        &self,
        directories: impl Iterator<Item = HttpUrl>,
    ) -> Option<(Problem, i64)> {
        let orders = directories.filter_map(|directory| self.ca_state(&directory));
        let failed = orders.filter_map(|orders| {
            Some((Problem::new(orders.error.clone()?, orders.remedy.clone()), orders.next_order))
        });
        failed.reduce(|(first, next), (error, other)| {
            (Problem::new(format!("{first}; then {}", error.message), error.remedy), next.min(other))
        })
    }

    /// Returns `true` if it is time to query the CA for renewal information again.
    pub(super) fn should_poll_renewal_info(&self, now: i64) -> bool {
        now >= self.renewal.next_look || self.renewal.next_look - now > *RENEWAL_INFO_POLL_SECS.end()
    }

    /// Records the result of a renewal information query. If `window` is `None`, the previous window is kept.
    pub(super) fn record_renewal_info(
        &mut self,
        window: Option<(i64, i64)>,
        retry_after: Option<i64>,
        now: i64,
    ) {
        let delay = retry_after
            .unwrap_or_default()
            .clamp(*RENEWAL_INFO_POLL_SECS.start(), *RENEWAL_INFO_POLL_SECS.end());
        self.renewal = RenewalSchedule {
            window: window.or(self.renewal.window),
            next_look: now + delay,
            ..self.renewal
        };
    }

    /// Returns when to renew a certificate with this validity period. `jitter`, from 0 to 1, spreads out
    /// certificates that were issued together.
    pub(super) fn renewal_time(&self, (not_before, not_after): (i64, i64), jitter: f64) -> i64 {
        let lifetime = not_after.saturating_sub(not_before).max(0);
        let two_thirds = not_after - lifetime / 3;
        let (start, end) = self.renewal.window.unwrap_or((two_thirds - lifetime / 50, two_thirds));
        let chosen = start + (end.saturating_sub(start).max(0) as f64 * jitter) as i64;
        chosen.max(self.renewal.earliest)
    }
}

fn backoff_secs(failures: u32) -> i64 {
    BACKOFF_MULTIPLIER
        .checked_pow(failures.saturating_sub(1))
        .map_or(MAX_BACKOFF_SECS, |factor| INITIAL_BACKOFF_SECS.saturating_mul(factor).min(MAX_BACKOFF_SECS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600;

    fn ca() -> HttpUrl {
        "https://ca.test/".parse().unwrap()
    }

    fn other_ca() -> HttpUrl {
        "https://other.test/".parse().unwrap()
    }

    /// Simulates a restart by serializing and deserializing the history.
    fn round_trip(history: &OrderHistory) -> OrderHistory {
        serde_json::from_str(&serde_json::to_string(history).unwrap()).unwrap()
    }

    #[test]
    fn backoff_grows_and_survives_restart() {
        let mut history = OrderHistory::default();
        let mut now = 1_000_000;
        let mut orders = Vec::new();
        let start = now;
        while now < start + 3 * DAY {
            if history.is_backoff_over(&ca(), now) {
                orders.push((now - start) / 60);
                history.record_attempt(&ca(), now);
                history = round_trip(&history);
                history.record_failure(&ca(), Problem::new("no", ""), None, now);
            }
            now += 60;
        }
        assert_eq!(orders, [0, 2, 8, 26, 80, 242, 728, 1448, 2168, 2888, 3608]);
        assert!(history.is_backoff_over(&other_ca(), now), "the backoff should not apply to another CA");
    }

    /// Each sidecar polls every five seconds.
    #[test]
    fn sidecars_share_backoff_per_ca() {
        let mut history = OrderHistory::default();
        let mut orders = 0;
        let sidecars = [vec![ca()], vec![ca(), other_ca()]];
        for now in (0..3600).step_by(5) {
            for directory in sidecars.iter().flatten() {
                if history.is_backoff_over(directory, now) {
                    history.record_attempt(directory, now);
                    history.record_failure(directory, Problem::new("no", ""), None, now);
                    orders += usize::from(*directory == ca());
                }
            }
        }
        assert_eq!(orders, 4, "Let's Encrypt allows five failures per hour");
        let problem = |directories: &Vec<HttpUrl>| {
            history.last_error_and_retry_time(directories.clone().into_iter()).unwrap().0.message
        };
        assert_eq!(sidecars.each_ref().map(problem), ["no", "no; then no"]);
    }

    #[test]
    fn issuer_conflict_delays_certificate_replacement() {
        let mut history = OrderHistory::default();
        history.record_success(&ca(), (0, 90 * DAY), 0);
        assert_eq!(
            history.reorder_time_after_replacement(&other_ca(), 60 * DAY, 5),
            None,
            "a new CA should be tried immediately"
        );
        history.record_success(&other_ca(), (0, 90 * DAY), 5);
        let history = round_trip(&history);
        assert_eq!(history.reorder_time_after_replacement(&ca(), 60 * DAY, 10), Some(2 * DAY));
        assert_eq!(history.reorder_time_after_replacement(&ca(), 60 * DAY, 2 * DAY), None);
        assert_eq!(history.reorder_time_after_replacement(&ca(), DAY, 10), Some(DAY));
        assert_eq!(
            history.reorder_time_after_replacement(&ca(), DAY, DAY),
            None,
            "a conflict should not delay a due renewal"
        );
    }

    /// Returns the times, within `duration`, at which an order fails. Each sidecar has one of `fingerprints`.
    fn failed_orders(fingerprints: &[&str], validity: (i64, i64), duration: i64) -> Vec<i64> {
        let mut history = OrderHistory::default();
        let mut orders = Vec::new();
        for now in (0..duration).step_by(5) {
            for fingerprint in fingerprints {
                history.record_settings(&ca(), fingerprint);
                history.limit_backoff_to_validity(validity, now);
                if history.is_backoff_over(&ca(), now) {
                    history.record_attempt(&ca(), now);
                    history.record_failure(&ca(), Problem::new("no", ""), None, now);
                    orders.push(now);
                }
            }
        }
        orders
    }

    #[test]
    fn only_untried_settings_end_backoff() {
        assert_eq!(failed_orders(&["a", "b"], (0, 0), 3600), [0, 0, 120, 480, 1560]);
        let many: Vec<String> = (0..2 * MAX_FAILED_SETTINGS).map(|index| index.to_string()).collect();
        let orders = failed_orders(&many.iter().map(String::as_str).collect::<Vec<_>>(), (0, 0), 100);
        assert_eq!(orders, [0; MAX_FAILED_SETTINGS]);
    }

    #[test]
    fn new_settings_honor_retry_after() {
        let mut history = OrderHistory::default();
        history.record_settings(&ca(), "a");
        history.record_attempt(&ca(), 0);
        history.record_failure(&ca(), Problem::new("no", ""), Some(3600), 0);
        let mut history = round_trip(&history);
        history.record_settings(&ca(), "b");
        assert!(!history.is_backoff_over(&ca(), 3599) && history.is_backoff_over(&ca(), 3600));
    }

    #[test]
    fn upgrade_keeps_backoff_until_settings_change() {
        let stored = r#"{"authorities": {"https://ca.test/": {"failures": 3, "nextOrder": 900, "error": "no", "issued": 0}}}"#;
        let mut history: OrderHistory = serde_json::from_str(stored).unwrap();
        history.record_settings(&ca(), "a");
        assert!(!history.is_backoff_over(&ca(), 1));
        history.record_settings(&ca(), "b");
        assert!(history.is_backoff_over(&ca(), 1));
    }

    #[test]
    fn backoff_ends_before_certificate_expires() {
        for (lifetime, expiry) in [(6 * DAY, 2 * DAY), (300, 100)] {
            let orders = failed_orders(&["a"], (expiry - lifetime, expiry), expiry);
            let last = orders.last().unwrap();
            assert!(expiry - last <= 120.min(lifetime / 10) + 5 && orders.len() < 20, "{orders:?}");
        }
    }

    #[test]
    fn retry_after_is_clamped() {
        for (retry_after, delay) in [(-5, 120), (3600, 3600), (i64::MAX, 7 * DAY)] {
            let mut history = OrderHistory::default();
            history.record_attempt(&ca(), 0);
            history.record_failure(&ca(), Problem::new("no", ""), Some(retry_after), 0);
            assert!(!history.is_backoff_over(&ca(), delay - 1));
            assert!(history.is_backoff_over(&ca(), delay));
        }
    }

    #[test]
    fn ignores_deadlines_far_in_future() {
        let mut history = OrderHistory::default();
        history.record_attempt(&ca(), 1000 * DAY);
        history.record_renewal_info(None, None, 1000 * DAY);
        assert!(history.is_backoff_over(&ca(), DAY) && history.should_poll_renewal_info(DAY));
    }

    #[test]
    fn renews_in_suggested_window_or_at_two_thirds() {
        let mut history = OrderHistory::default();
        assert!(history.should_poll_renewal_info(0));
        for (jitter, day) in [(0.0, 58.2), (1.0, 60.0)] {
            assert_eq!(history.renewal_time((0, 90 * DAY), jitter), (day * DAY as f64) as i64);
        }
        history.record_renewal_info(Some((10 * DAY, 12 * DAY)), Some(6 * 3600), 0);
        assert_eq!(history.renewal_time((0, 90 * DAY), 0.5), 11 * DAY);
        assert!(
            !history.should_poll_renewal_info(6 * 3600 - 1) && history.should_poll_renewal_info(6 * 3600)
        );
        history.record_renewal_info(None, None, DAY);
        assert_eq!(
            history.renewal_time((0, 90 * DAY), 0.5),
            11 * DAY,
            "a failed query should keep the previous window"
        );
        history.record_success(&ca(), (0, 90 * DAY), DAY);
        assert_eq!(
            history.renewal_time((0, 90 * DAY), 1.0),
            60 * DAY,
            "a new certificate should discard the previous window"
        );
        assert_eq!(OrderHistory::default().renewal_time((5, 5), 1.0), 5);
    }

    #[test]
    fn enforces_minimum_renewal_interval() {
        for (lifetime, min_interval) in [(90 * DAY, 6 * 3600), (300, 100)] {
            let mut history = OrderHistory::default();
            history.record_attempt(&ca(), 0);
            history.record_success(&ca(), (0, lifetime), 0);
            history.record_renewal_info(Some((0, 0)), None, 0);
            assert_eq!(
                (
                    history.last_error_and_retry_time([ca()].into_iter()),
                    history.renewal_time((0, lifetime), 0.5)
                ),
                (None, min_interval)
            );
            assert!(history.is_backoff_over(&ca(), 1), "a lost certificate should be replaced immediately");
        }
    }
}
