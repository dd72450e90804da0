//! Tracks the sites that are *pending*: they have no healthy backend yet, but have not failed either, because
//! discovery or the first health checks are still running. Traffic waits for such a site instead of failing
//! over. Performs no I/O.

use std::{collections::HashMap, sync::Arc};

use tokio::time::{Duration, Instant};

use super::{HealthStatus, picker::SiteSnapshot};

/// A site that is still pending after this long counts as failed.
pub(super) const PENDING_SITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The sites that have no healthy backend, by name.
#[derive(Default)]
pub(super) struct SiteStartup(HashMap<Arc<str>, SiteState>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum SiteState {
    PendingUntil(Instant),
    /// Traffic has failed over. New backends do not interrupt it while they are being checked.
    Failed,
}

impl SiteStartup {
    /// Sets [`SiteSnapshot::is_pending`] for each site. Discovery is awaited until `discovery_deadline`.
    pub(super) fn update<D>(
        &mut self,
        sites: &mut [SiteSnapshot<D>],
        discovery_deadline: Instant,
        now: Instant,
    ) {
        let previous = std::mem::take(&mut self.0);
        // With one site, traffic cannot go to the wrong one.
        if sites.len() < 2 {
            return;
        }
        for site in sites {
            let backends = &site.backend_snapshots;
            if backends.iter().any(|backend| backend.is_usable() && !backend.ejected) {
                continue;
            }
            let awaits_result = site.backend_set.awaits_first_lookup() && now < discovery_deadline
                || backends
                    .iter()
                    .any(|backend| backend.health == HealthStatus::Pending && backend.weight > 0);
            let state = match previous.get(&site.name) {
                None if awaits_result => SiteState::PendingUntil(now + PENDING_SITE_TIMEOUT),
                Some(&SiteState::PendingUntil(end)) if awaits_result && now < end => {
                    SiteState::PendingUntil(end)
                }
                _ => SiteState::Failed,
            };
            site.is_pending = state != SiteState::Failed;
            self.0.insert(Arc::clone(&site.name), state);
        }
    }

    /// Returns when the next pending site times out.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.0.values().filter_map(|state| match state {
            SiteState::PendingUntil(deadline) => Some(*deadline),
            SiteState::Failed => None,
        });
        deadlines.min()
    }
}
