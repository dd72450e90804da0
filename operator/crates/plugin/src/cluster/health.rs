//! Finds the listeners that have no healthy backend. They are derived from the sidecar's metrics.

use std::fmt;

use operator_injection::sidecar_report::sanitize;
use serde::Serialize;
use top_view::{ListenerReport, MetricsSource, Report, SiteState};

use super::{applied_config::AppliedConfig, pod_proxy::PodProxy};

/// A listener without a healthy backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct UnhealthyListener {
    name: String,
    /// The number of known backends, all of which are down or ejected.
    backends: usize,
}

impl fmt::Display for UnhealthyListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "listener {} has no healthy backend", self.name)?;
        match self.backends {
            0 => write!(f, " (none discovered)"),
            count => write!(f, " ({count} down)"),
        }
    }
}

/// Scrapes a sidecar. Returns `None` if it is unknown whether any listener is unhealthy.
pub(crate) async fn fetch_unhealthy_listeners(
    sidecar: &PodProxy,
    applied: Option<&AppliedConfig>,
) -> Option<Vec<UnhealthyListener>> {
    let report = Report::from_metrics(&sidecar.scrape().await.ok()?).ok().filter(|report| report.started)?;
    // Metrics do not distinguish a listener that needs no backends from one that has discovered none.
    let forwarding = applied.and_then(|applied| applied.forwarding_listeners.as_deref());
    let count =
        |listener: &ListenerReport| listener.sites.iter().map(|site| site.backends.len()).sum::<usize>();
    let unhealthy = report.listeners.iter().filter(|listener| {
        (count(listener) > 0 || forwarding.unwrap_or_default().contains(&listener.name))
            && listener.sites.iter().all(|site| site.state == SiteState::Down)
    });
    let unhealthy: Vec<_> = unhealthy
        .map(|listener| UnhealthyListener { name: sanitize(&listener.name), backends: count(listener) })
        .collect();
    let is_complete = forwarding.is_some() || report.listeners.iter().all(|listener| count(listener) > 0);
    (is_complete || !unhealthy.is_empty()).then_some(unhealthy)
}
