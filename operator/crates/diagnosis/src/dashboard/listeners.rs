//! Adds up a listener's reports from all pods of a workload.

use std::collections::BTreeMap;

use serde::Serialize;
use top_view::{BackendState, ListenerProtocol, ListenerReport, SiteState, TrafficStats};

use super::traffic::Traffic;

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ListenerSummary {
    pub(super) protocol: ListenerProtocol,
    pub(super) traffic: Traffic,
    sent_per_second: f64,
    received_per_second: f64,
    pub(super) cache: Option<CacheSummary>,
    /// By route and site.
    routes: BTreeMap<String, BTreeMap<String, RouteSummary>>,
    /// By address.
    pub(super) backends: BTreeMap<String, BackendSummary>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BackendSummary {
    pub(super) pod: Option<String>,
    site: String,
    is_standby: bool,
    is_checked: bool,
    /// The number of sidecars that know the backend, and of those that consider it down or have ejected it.
    observers: u32,
    down: u32,
    pub(super) traffic: Traffic,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct RouteSummary {
    traffic: Traffic,
    is_withdrawn: bool,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CacheSummary {
    /// The totals count from the start of each sidecar.
    hits: f64,
    misses: f64,
    saved_bytes: f64,
    saved_per_second: f64,
}

impl ListenerSummary {
    pub(super) fn add(&mut self, report: &ListenerReport, seconds: f64, has_problem: bool) {
        let traffic = |stats: &TrafficStats| {
            Traffic::from_stats(stats, seconds, report.kind == ListenerProtocol::Http, has_problem)
        };
        self.protocol = report.kind;
        self.traffic.add(traffic(&report.traffic));
        self.sent_per_second += report.traffic.sent_bytes.per_second.unwrap_or_default();
        self.received_per_second += report.traffic.received_bytes.per_second.unwrap_or_default();
        if let Some(cache) = &report.cache {
            let sum = self.cache.get_or_insert_default();
            sum.hits += cache.hits.total as f64;
            sum.misses += cache.misses.total as f64;
            sum.saved_bytes += cache.bytes.total as f64;
            sum.saved_per_second += cache.bytes.per_second.unwrap_or_default();
        }
        for route in &report.routes {
            let sites = self.routes.entry(route.name.clone()).or_default();
            let sum = sites.entry(route.site.clone().unwrap_or_default()).or_default();
            let stats =
                TrafficStats { requests: route.requests, failures: route.failures, ..Default::default() };
            sum.traffic.add(traffic(&stats));
            sum.is_withdrawn |= route.withdrawn;
        }
        for site in &report.sites {
            for backend in &site.backends {
                let sum = self.backends.entry(backend.address.clone()).or_insert_with(|| BackendSummary {
                    pod: backend.pod.clone(),
                    site: site.name.clone(),
                    is_standby: true,
                    ..BackendSummary::default()
                });
                sum.is_standby &= site.state == SiteState::Standby;
                sum.is_checked |= backend.state != BackendState::Unchecked;
                sum.observers += 1;
                sum.down += u32::from(matches!(backend.state, BackendState::Down | BackendState::Ejected));
                sum.traffic.add(traffic(&backend.traffic));
            }
        }
    }
}
