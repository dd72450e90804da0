//! Reports a sidecar's activity over about a minute, however often it is scraped.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    exposition::{ExpositionError, Sample, for_each_sample},
    report::Report,
    snapshot::MetricsSnapshot,
};

const WINDOW: Duration = Duration::from_secs(60);
/// Minimum time between two retained scrapes.
const STEP: Duration = Duration::from_secs(15);

/// The recent scrapes of one sidecar.
#[derive(Default)]
pub struct MetricsWindow {
    scrapes: VecDeque<Scrape>,
}

struct Scrape {
    taken_at: Instant,
    metrics: MetricsSnapshot,
    obstacles: BTreeMap<CacheObstacle, f64>,
}

/// A reason why a cache gets few hits, with the most serious first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CacheObstacle {
    StoreDown,
    NoMemory,
    SlowStore,
    NoSpace,
}

impl MetricsWindow {
    /// Adds a scrape, and compares it with the oldest one in the window. The first report has no rates.
    pub fn record(&mut self, text: &str) -> Result<(Report, Option<CacheObstacle>), ExpositionError> {
        let metrics = MetricsSnapshot::parse(text)?;
        let mut obstacles = BTreeMap::new();
        if metrics.listeners.iter().any(|listener| listener.cache.is_some()) {
            for_each_sample(text, |sample| {
                if let Some(obstacle) = CacheObstacle::from_sample(&sample) {
                    *obstacles.entry(obstacle).or_insert(0.0) += sample.value;
                }
            })?;
        }
        self.scrapes.retain(|scrape| scrape.taken_at.elapsed() <= WINDOW + STEP);
        let oldest = self.scrapes.front();
        let report = Report::new(oldest.map(|scrape| (&scrape.metrics, scrape.taken_at.elapsed())), &metrics);
        let obstacle = obstacles.iter().find_map(|(obstacle, count)| {
            let earlier = oldest.and_then(|scrape| scrape.obstacles.get(obstacle)).unwrap_or(&0.0);
            (*obstacle == CacheObstacle::StoreDown || count > earlier).then_some(*obstacle)
        });
        if self.scrapes.back().is_none_or(|scrape| scrape.taken_at.elapsed() >= STEP) {
            self.scrapes.push_back(Scrape { taken_at: Instant::now(), metrics, obstacles });
        }
        Ok((report, obstacle))
    }
}

impl CacheObstacle {
    fn from_sample(sample: &Sample<'_>) -> Option<Self> {
        match (sample.name.strip_prefix("sidecar_cache_")?, sample.label("reason").unwrap_or_default()) {
            ("store_up", _) if sample.value == 0.0 => Some(Self::StoreDown),
            ("abandoned_fills_total", "no-memory") | ("evicted_total", "index-full") => Some(Self::NoMemory),
            ("abandoned_fills_total", "slow") => Some(Self::SlowStore),
            ("abandoned_fills_total", "too-large") | ("evicted_total", "unused") => Some(Self::NoSpace),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn burst_is_reported_until_it_leaves_window() {
        let mut window = MetricsWindow::default();
        let mut record = async |count: u32| {
            tokio::time::advance(Duration::from_secs(30)).await;
            let text = format!(
                "sidecar_http_cache_requests_total{{listener=\"s3\",result=\"Fresh\"}} {count}\n\
                 sidecar_cache_evicted_total{{store=\"disk\",reason=\"unused\"}} {count}\n# EOF\n"
            );
            let (report, obstacle) = window.record(&text).unwrap();
            (report.totals.requests.per_second, obstacle)
        };
        assert_eq!(record(0).await, (None, None));
        assert_eq!(record(60).await, (Some(2.0), Some(CacheObstacle::NoSpace)));
        assert_eq!(record(60).await, (Some(1.0), Some(CacheObstacle::NoSpace)));
        assert_eq!(record(60).await, (Some(0.0), None));
    }
}
