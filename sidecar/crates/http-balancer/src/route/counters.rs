//! Per-site response counters for a route, which also drive canary withdrawal.

use std::{
    ops::Add,
    sync::{
        LazyLock, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crds::config::HttpRoute;
use sidecar_core::telemetry::histogram::Histogram;

use super::canary::{CanaryBackoff, RecentRequests, RequestCounts};
use crate::metrics::status_class_index;

/// The reference point for the timestamps used in canary failure tracking.
static START_TIME: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Response counters for one route.
#[derive(Debug)]
pub(crate) struct RouteCounters {
    pub(crate) name: String,
    /// One entry per site in the route's traffic split.
    sites: Vec<SiteCounters>,
    /// The position in `sites` of each of the route's `backendRefs`, which may name a site more than once.
    site_positions: Vec<usize>,
    /// Counts requests that were not assigned to a specific site.
    without_site: SiteCounters,
    has_canary: bool,
}

/// Response counts for one site, by status class.
#[derive(Debug, Default)]
pub(crate) struct SiteCounters {
    /// Empty for the counters of requests that were not assigned to a specific site.
    pub(crate) name: String,
    pub(crate) responses: [AtomicU64; 5],
    /// Allocated with the first response, so that unused routes stay small.
    pub(crate) durations: OnceLock<Box<Histogram>>,
    recent: RecentRequests,
    /// Present only for a canary.
    canary: Option<CanaryBackoff>,
}

impl RouteCounters {
    pub(super) fn new(route: &HttpRoute) -> Self {
        let mut sites: Vec<SiteCounters> = Vec::new();
        let mut site_positions = Vec::new();
        for backend in &route.backend_refs {
            let position = sites.iter().position(|site| site.name == backend.name).unwrap_or(sites.len());
            if position == sites.len() {
                sites.push(SiteCounters { name: backend.name.clone(), ..SiteCounters::default() });
            }
            if backend.canary {
                sites[position].canary.get_or_insert_default();
            }
            site_positions.push(position);
        }
        Self {
            name: route.name.clone(),
            sites,
            site_positions,
            without_site: SiteCounters::default(),
            has_canary: route.backend_refs.iter().any(|backend| backend.canary),
        }
    }

    /// Returns `true` if these counters can be reused for `route`: it has the same name and sites, though the
    /// weights may differ.
    pub(super) fn is_reusable_for(&self, route: &HttpRoute) -> bool {
        let sites = route.backend_refs.iter().map(|backend| (&backend.name, backend.canary));
        let counted = self.site_positions.iter().map(|position| &self.sites[*position]);
        self.name == route.name && counted.map(|site| (&site.name, site.canary.is_some())).eq(sites)
    }

    fn site(&self, site_index: Option<usize>) -> &SiteCounters {
        site_index.map_or(&self.without_site, |site_index| &self.sites[self.site_positions[site_index]])
    }

    pub(super) fn record_duration(&self, site_index: Option<usize>, duration: Duration) {
        self.site(site_index).durations.get_or_init(Box::default).observe(duration);
    }

    /// Records a response. If that withdraws a canary, returns the length of the withdrawal.
    pub(super) fn record_response(&self, site_index: Option<usize>, status: u16) -> Option<Duration> {
        let site = self.site(site_index);
        site.responses[status_class_index(status)].fetch_add(1, Ordering::Relaxed);
        if !self.has_canary {
            return None;
        }
        let now = START_TIME.elapsed();
        let failed = status >= 500;
        site.recent.record(now, failed);
        let canary = site.canary.as_ref().filter(|_| failed)?;
        let baseline =
            self.sites.iter().filter(|other| !std::ptr::eq(*other, site) && other.canary.is_none());
        let baseline =
            baseline.map(|other| other.recent.counts(now)).fold(RequestCounts::default(), RequestCounts::add);
        if site.recent.counts(now).is_failure_rate_outlier(baseline) { canary.withdraw(now) } else { None }
    }

    /// Returns `true` if the site at `site_index` is a canary that is currently withdrawn.
    pub(super) fn is_canary_withdrawn(&self, site_index: usize) -> bool {
        self.has_canary && self.site(Some(site_index)).is_withdrawn() == Some(true)
    }

    pub(super) fn site_name(&self, site_index: usize) -> &str {
        &self.site(Some(site_index)).name
    }

    /// Returns the counters of each site, or of the whole route if it has no sites.
    pub(crate) fn sites(&self) -> impl Iterator<Item = &SiteCounters> {
        self.sites.iter().chain(self.sites.is_empty().then_some(&self.without_site))
    }
}

impl SiteCounters {
    /// Returns whether the canary is withdrawn, or `None` if the site is not a canary.
    pub(crate) fn is_withdrawn(&self) -> Option<bool> {
        self.canary.as_ref().map(|canary| canary.is_withdrawn_from_traffic(START_TIME.elapsed()))
    }
}
