//! Key set metrics: fetch results, age and number of keys. The series of a set disappear once no listener
//! uses it.

use std::{
    collections::BTreeMap,
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use prometheus_client::encoding::DescriptorEncoder;
use sidecar_core::telemetry::series::{self, MetricValue};

const SOURCE_LABELS: &[&str] = &["source"];

crds::metrics! {
    /// Descriptors of the key set metrics.
    pub const DESCRIPTORS;

    FETCHES: Counter = "sidecar_jwks_fetches", &["source", "result"],
        "Number of times the key set was fetched from its URL or reloaded from its file, by result: \
         `good` or `failed`. The `source` label is the URL without its query, or the file path",
        "When `failed` increases: see the sidecar's log for the cause. Tokens signed with new keys are rejected";

    LAST_GOOD: Gauge = "sidecar_jwks_last_good_timestamp_seconds", SOURCE_LABELS,
        "Unix time of the last successful key set load; absent if there was none. A file is reloaded only when it changes",
        "When it is much older than `refresh`, for a URL: keys that the issuer has revoked are still accepted";

    KEYS: Gauge = "sidecar_jwks_keys", SOURCE_LABELS,
        "Number of keys in the set currently used to verify tokens",
        "When it is 0: no key set has been loaded, and requests with a token get 503";
}

/// Counters for one key set source.
#[derive(Debug, Default)]
pub(super) struct JwksStats {
    successes: AtomicU64,
    failures: AtomicU64,
    /// Seconds since the Unix epoch, or 0 if no load has succeeded.
    last_success_secs: AtomicU64,
}

/// A snapshot of [`JwksStats`], merged across sources with the same name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JwksStatsSnapshot {
    successes: u64,
    failures: u64,
    last_success_secs: u64,
    keys: u64,
}

impl JwksStats {
    /// Records a successful load at `now`, in seconds since the Unix epoch.
    pub(super) fn record_success(&self, now: u64) {
        self.successes.fetch_add(1, Ordering::Relaxed);
        self.last_success_secs.store(now, Ordering::Relaxed);
    }

    pub(super) fn record_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn snapshot(&self, keys: usize) -> JwksStatsSnapshot {
        JwksStatsSnapshot {
            successes: self.successes.load(Ordering::Relaxed),
            failures: self.failures.load(Ordering::Relaxed),
            last_success_secs: self.last_success_secs.load(Ordering::Relaxed),
            keys: keys as u64,
        }
    }
}

impl JwksStatsSnapshot {
    /// Merges the stats of another key set source. Counters are summed. For each gauge the lower value is
    /// kept, so that a healthy source does not hide a stale one.
    pub(super) fn merge(&mut self, other: Self) {
        self.successes += other.successes;
        self.failures += other.failures;
        self.last_success_secs = self.last_success_secs.min(other.last_success_secs);
        self.keys = self.keys.min(other.keys);
    }
}

fn sample(source: &str, value: u64) -> ([(&'static str, &str); 1], MetricValue) {
    ([("source", source)], MetricValue::Count(value))
}

pub(super) fn encode(
    encoder: &mut DescriptorEncoder<'_>,
    sources: &BTreeMap<String, JwksStatsSnapshot>,
) -> fmt::Result {
    let fetches = sources.iter().flat_map(|(source, stats)| {
        let results = [("good", stats.successes), ("failed", stats.failures)];
        results.map(|(result, count)| {
            ([("source", source.as_str()), ("result", result)], MetricValue::Count(count))
        })
    });
    series::encode_family(encoder, &FETCHES, fetches)?;
    let loaded = sources.iter().filter(|(_, stats)| stats.last_success_secs > 0);
    series::encode_family(
        encoder,
        &LAST_GOOD,
        loaded.map(|(source, stats)| sample(source, stats.last_success_secs)),
    )?;
    series::encode_family(encoder, &KEYS, sources.iter().map(|(source, stats)| sample(source, stats.keys)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_reports_worst_source() {
        let healthy = JwksStats::default();
        let failing = JwksStats::default();
        healthy.record_success(7);
        healthy.record_success(9);
        failing.record_failure();
        let mut merged = healthy.snapshot(2);
        assert_eq!(merged, JwksStatsSnapshot { successes: 2, failures: 0, last_success_secs: 9, keys: 2 });
        merged.merge(failing.snapshot(0));
        assert_eq!(merged, JwksStatsSnapshot { successes: 2, failures: 1, last_success_secs: 0, keys: 0 });
    }
}
