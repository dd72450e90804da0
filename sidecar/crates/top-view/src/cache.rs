//! S3 cache statistics of a listener.

use serde::Serialize;

use super::{count::CounterStats, exposition::Sample, text::UNKNOWN_VALUE_PLACEHOLDER};

/// Cache activity between two snapshots. A snapshot holds one without rates.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CacheReport {
    /// Requests served from the cache.
    pub hits: CounterStats,
    /// Requests that a backend had to serve.
    pub misses: CounterStats,
    /// Body bytes served from the cache.
    pub bytes: CounterStats,
}

impl CacheReport {
    /// Records a cache sample. `cache` stays `None` for a listener without cache metrics.
    pub(super) fn record(cache: &mut Option<Self>, metric: &str, sample: &Sample<'_>) {
        let value = sample.value as u64;
        match metric {
            "cache_requests_total" => {
                let cache = cache.get_or_insert_default();
                match sample.label("result") {
                    Some("Hit" | "Fresh") => cache.hits.add_to_total(value),
                    Some("Miss" | "Busy") => cache.misses.add_to_total(value),
                    // Uncacheable requests are neither hits nor misses.
                    _ => {}
                }
            }
            "cache_bytes_total" => cache.get_or_insert_default().bytes.total = value,
            _ => {}
        }
    }

    pub(super) fn since(&self, earlier: Option<&Self>, seconds: Option<f64>) -> Self {
        Self {
            hits: self.hits.since(earlier.map(|cache| cache.hits), seconds),
            misses: self.misses.since(earlier.map(|cache| cache.misses), seconds),
            bytes: self.bytes.since(earlier.map(|cache| cache.bytes), seconds),
        }
    }

    /// Formats the hit ratio over the last interval, or over all time if the interval had no requests.
    pub(super) fn format_hit_ratio(&self) -> String {
        let percent = |hits: f64, misses: f64| {
            let total = hits + misses;
            (total > 0.0).then(|| format!("{:.0}%", hits / total * 100.0))
        };
        let recent = self.hits.per_second.zip(self.misses.per_second);
        let recent = recent.and_then(|(hits, misses)| percent(hits, misses));
        let overall = || percent(self.hits.total as f64, self.misses.total as f64);
        recent.or_else(overall).unwrap_or_else(|| UNKNOWN_VALUE_PLACEHOLDER.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hit_ratio_prefers_last_interval() {
        let count = |total| CounterStats { total, per_second: None };
        let snapshot =
            |hits, misses| CacheReport { hits: count(hits), misses: count(misses), bytes: count(0) };
        for (earlier, later, expected) in [
            (None, snapshot(0, 0), "-"),
            (None, snapshot(1, 3), "25%"),
            (Some(snapshot(0, 90)), snapshot(9, 91), "90%"),
            (Some(snapshot(5, 5)), snapshot(5, 5), "50%"),
        ] {
            let report = later.since(earlier.as_ref(), earlier.is_some().then_some(1.0));
            assert_eq!(report.format_hit_ratio(), expected, "{earlier:?} {later:?}");
        }
    }
}
