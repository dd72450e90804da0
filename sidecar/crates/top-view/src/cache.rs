//! S3 cache statistics of a listener.

use serde::Serialize;

use super::{
    count::CounterStats,
    exposition::Sample,
    text::{UNKNOWN_VALUE_PLACEHOLDER, format_byte_rate},
};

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
    /// The effect on the origin's traffic since the sidecar started.
    pub origin: OriginTraffic,
}

/// The traffic that a cache has taken from its origin, and has caused there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct OriginTraffic {
    /// The responses that clients got without the origin, including prefetched ones.
    pub saved: Volume,
    /// The requests for pieces and prefetches, and the bytes of prefetches.
    pub added: Volume,
    /// The prefetches that no client has read.
    pub wasted: Volume,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Volume {
    pub requests: u64,
    pub bytes: u64,
}

impl OriginTraffic {
    /// Adds a sample of a listener's metrics.
    pub fn record(&mut self, sample: &Sample<'_>) {
        let total = match sample.name.strip_prefix("sidecar_http_cache_") {
            Some("requests_total") if sample.label("result") == Some("Fresh") => &mut self.saved.requests,
            Some("bytes_total") => &mut self.saved.bytes,
            Some("added_requests_total") => &mut self.added.requests,
            Some("prefetched_bytes_total") => &mut self.added.bytes,
            Some("unused_prefetches") => &mut self.wasted.requests,
            Some("unused_prefetched_bytes") => &mut self.wasted.bytes,
            _ => return,
        };
        *total = total.saturating_add(sample.value as u64);
    }

    /// Returns a line for each kind of traffic, such as `Saved 3 GiB and 600 requests`.
    pub fn describe(&self) -> [String; 3] {
        [("Saved", self.saved), ("Added", self.added), ("Wasted", self.wasted)].map(|(label, volume)| {
            let noun = if volume.requests == 1 { "request" } else { "requests" };
            format!("{label} {} and {} {noun}", format_byte_rate(Some(volume.bytes as f64)), volume.requests)
        })
    }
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
        cache.iter_mut().for_each(|cache| cache.origin.record(sample));
    }

    pub(super) fn since(&self, earlier: Option<&Self>, seconds: Option<f64>) -> Self {
        Self {
            hits: self.hits.since(earlier.map(|cache| cache.hits), seconds),
            misses: self.misses.since(earlier.map(|cache| cache.misses), seconds),
            bytes: self.bytes.since(earlier.map(|cache| cache.bytes), seconds),
            origin: self.origin,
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
    fn origin_traffic_sums_its_series() {
        let metrics = r#"sidecar_http_cache_requests_total{result="Hit"} 100
sidecar_http_cache_requests_total{result="Fresh"} 9
sidecar_http_cache_bytes_total 3072
sidecar_http_cache_prefetched_bytes_total 2048
sidecar_http_cache_unused_prefetches 1
sidecar_http_cache_unused_prefetched_bytes 500
sidecar_http_cache_added_requests_total{cause="Piece"} 3
sidecar_http_cache_added_requests_total{cause="Prefetch"} 4
# EOF
"#;
        let mut traffic = OriginTraffic::default();
        crate::for_each_sample(metrics, |sample| traffic.record(&sample)).unwrap();
        assert_eq!(
            traffic.describe(),
            ["Saved 3.0 KiB and 9 requests", "Added 2.0 KiB and 7 requests", "Wasted 500 B and 1 request"]
        );
    }

    #[test]
    fn hit_ratio_prefers_last_interval() {
        let count = |total| CounterStats { total, per_second: None };
        let snapshot =
            |hits, misses| CacheReport { hits: count(hits), misses: count(misses), ..CacheReport::default() };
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
