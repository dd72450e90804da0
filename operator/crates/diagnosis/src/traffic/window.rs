//! Derives the edges of any period from a sidecar's metrics at its start and end.

use std::collections::BTreeMap;

use crds::{
    diagnosis::Outcome,
    mesh::{Edge, EdgeKey, EdgeStats},
};
use serde_json::json;
use top_view::{ExpositionError, Sample, for_each_sample};

/// A sidecar's counters since it started. Each latency bucket includes the faster ones.
#[derive(Default)]
pub struct EdgeTotals {
    edges: BTreeMap<EdgeKey, EdgeStats>,
    process_start_time: u64,
}

impl EdgeTotals {
    pub fn from_metrics(text: &str) -> Result<Self, ExpositionError> {
        let mut totals = Self::default();
        for_each_sample(text, |sample| totals.record(&sample))?;
        Ok(totals)
    }

    fn record(&mut self, sample: &Sample<'_>) {
        let value = sample.value as u64;
        if sample.name == "process_start_time_seconds" {
            self.process_start_time = value;
        }
        let Some(name) = sample.name.strip_prefix("sidecar_mesh_") else { return };
        let Some(key) = parse_key(sample) else { return };
        let stats = self.edges.entry(key).or_default();
        match name {
            "requests_total" => stats.requests = value,
            "failures_total" => stats.failures = value,
            "outcomes_total" => {
                if let Some(outcome) = sample.label("outcome").and_then(Outcome::from_label) {
                    stats.outcomes.record(outcome, value);
                }
            }
            "denied_total" => stats.denied = value,
            "open_connections" => stats.open_connections = value,
            "request_duration_seconds_bucket" => stats.fine_latency.push(value),
            _ => {}
        }
    }

    /// Returns the edges that had calls since `earlier`, or have an open connection.
    pub fn edges_since(self, earlier: &Self) -> Vec<Edge> {
        let is_same_process = self.process_start_time == earlier.process_start_time;
        let edges = self.edges.into_iter().map(|(key, mut stats)| {
            // A counter also starts again from zero after the sidecar has forgotten an idle edge.
            if let Some(old) =
                earlier.edges.get(&key).filter(|old| is_same_process && old.requests <= stats.requests)
            {
                let counts = [&mut stats.requests, &mut stats.failures, &mut stats.denied]
                    .into_iter()
                    .chain(&mut stats.fine_latency);
                let old_counts =
                    [&old.requests, &old.failures, &old.denied].into_iter().chain(&old.fine_latency);
                counts.zip(old_counts).for_each(|(count, old)| *count = count.saturating_sub(*old));
                stats.outcomes = stats.outcomes.saturating_sub(old.outcomes);
            }
            let mut faster = 0;
            for count in &mut stats.fine_latency {
                (*count, faster) = (count.saturating_sub(faster), *count);
            }
            Edge { key, stats }
        });
        edges.filter(|edge| edge.stats.requests > 0 || edge.stats.open_connections > 0).collect()
    }
}

fn parse_key(sample: &Sample<'_>) -> Option<EdgeKey> {
    let mut key = json!({"port": sample.label("port")?.parse::<u16>().ok()?});
    for name in ["direction", "peer", "service", "protocol", "transport"] {
        key[name] = sample.label(name).unwrap_or_default().into();
    }
    serde_json::from_value(key).ok()
}
