//! Adds up tapped requests by path. Sidecars do not count paths themselves, because a path can hold personal
//! data and anyone may read the admin port.

use std::{cmp::Reverse, collections::BTreeMap};

use crds::diagnosis::Outcome;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::{TrafficCounters, TrafficSummary};

/// Further paths are counted together under [`OVERFLOW_NAME`].
const MAX_PATHS: usize = 1000;
const OVERFLOW_NAME: &str = "(other)";
const MIN_HEX_ID_LEN: usize = 16;

/// The counters by listener, method and path.
#[derive(Debug, Default)]
pub struct PathTable(BTreeMap<[String; 3], TrafficCounters>);

#[derive(Debug, Serialize)]
pub struct PathTraffic {
    /// A listener, `NAMESPACE/SERVICE:PORT` or `inbound:PORT`.
    pub to: String,
    pub method: String,
    pub path: String,
    #[serde(flatten)]
    pub traffic: TrafficSummary,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TappedRequest {
    listener: String,
    method: Option<String>,
    path: Option<String>,
    status: Option<u16>,
    /// `None` for a health check.
    outcome: Option<String>,
    duration_seconds: f64,
}

impl PathTable {
    /// Counts a line of a tap. Returns `false` if it is a notice instead of a request.
    pub fn record(&mut self, line: &str) -> bool {
        let Ok(request) = serde_json::from_str::<TappedRequest>(line) else { return false };
        let outcome = request.outcome.as_deref().and_then(Outcome::from_label);
        let outcome = outcome.or(request.status.map(Outcome::for_status)).unwrap_or(Outcome::Refused);
        let to = request.listener.trim_start_matches("mesh:").to_owned();
        let mut key = [to, request.method.unwrap_or_default(), fold_ids(&request.path.unwrap_or_default())];
        if self.0.len() >= MAX_PATHS && !self.0.contains_key(&key) {
            key = ["", "", OVERFLOW_NAME].map(str::to_owned);
        }
        self.0.entry(key).or_default().record_request(outcome, request.duration_seconds);
        true
    }

    /// Returns the paths, busiest first, with their rates over `seconds`.
    pub fn summarize(&self, seconds: f64) -> Vec<PathTraffic> {
        let paths = self.0.clone().into_iter().map(|([to, method, path], mut counters)| {
            counters.requests_per_second = Some(counters.requests as f64 / seconds.max(1.0));
            PathTraffic { to, method, path, traffic: counters.summarize() }
        });
        paths.sorted_by_key(|path| Reverse(path.traffic.counters.requests)).collect()
    }
}

/// Removes the query, and replaces each number, UUID or hash with `{id}`.
fn fold_ids(target: &str) -> String {
    let is_id = |segment: &str| match segment.len() {
        0 => false,
        1..MIN_HEX_ID_LEN => segment.bytes().all(|byte| byte.is_ascii_digit()),
        _ => segment.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-'),
    };
    let segments = target.split(['?', '#']).next().unwrap_or_default().split('/');
    segments.map(|segment| if is_id(segment) { "{id}" } else { segment }).collect::<Vec<_>>().join("/")
}
