//! Statistics of the sidecar's key-value store.

use serde::Serialize;

use super::{
    count::CounterStats,
    exposition::Sample,
    row::{TableRow, TextStyle},
    text::{format_count, format_rate},
};

const KV_METRIC_PREFIX: &str = "sidecar_kv_";

/// Key-value store activity between two snapshots. A snapshot holds one without rates.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreReport {
    pub requests: CounterStats,
    pub keys: u64,
    pub used_bytes: u64,
    pub max_bytes: u64,
    /// Number of other stores in the group, connected or not.
    pub peers: u64,
    pub connected_peers: u64,
    /// Fraction of the connected peers that have the same data.
    pub agreeing: f64,
}

impl StoreReport {
    /// Records a key-value store sample. `store` stays `None` if there are no such metrics.
    pub(super) fn record(store: &mut Option<Self>, sample: &Sample<'_>) {
        let Some(metric) = sample.name.strip_prefix(KV_METRIC_PREFIX) else { return };
        let store = store.get_or_insert_default();
        let value = sample.value as u64;
        match metric {
            "requests_total" => store.requests.add_to_total(value),
            "keys" => store.keys = value,
            "used_bytes" => store.used_bytes = value,
            "max_bytes" => store.max_bytes = value,
            "peers" => store.peers = value,
            "connected_peers" => store.connected_peers = value,
            "agreeing_ratio" => store.agreeing = sample.value,
            _ => {}
        }
    }

    pub(super) fn since(&self, earlier: Option<&Self>, seconds: Option<f64>) -> Self {
        Self { requests: self.requests.since(earlier.map(|store| store.requests), seconds), ..*self }
    }

    /// Returns one row for the store, and another for its peers if it has any.
    pub(super) fn to_rows(&self) -> impl Iterator<Item = TableRow> {
        let percent = self.used_bytes.saturating_mul(100).checked_div(self.max_bytes).unwrap_or_default();
        // The store rejects new values once it is 80% full.
        let style = if percent >= 80 { TextStyle::Error } else { TextStyle::Plain };
        let keys = if self.keys == 1 { "key" } else { "keys" };
        let store = vec![
            (TextStyle::Plain, format!("key-value store: {} {keys}", format_count(self.keys))),
            (style, format!("{percent}% full")),
            (TextStyle::Plain, format_rate(self.requests.per_second)),
            (TextStyle::Plain, format_count(self.requests.total)),
        ];
        let (style, state) = match (self.connected_peers, self.agreeing) {
            (0, _) => (TextStyle::Error, "isolated".to_owned()),
            (_, 1.0) => (TextStyle::Success, "in sync".to_owned()),
            // Healthy peers differ whenever a write is on its way.
            _ => (TextStyle::Plain, "syncing".to_owned()),
        };
        let name = format!("  {} of {} peers connected", self.connected_peers, self.peers);
        let peers = (self.peers > 0).then(|| vec![(TextStyle::Plain, name), (style, state)]);
        std::iter::once(store).chain(peers).map(TableRow::plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exposition::parse_samples;

    fn snapshot(requests: u64, connected: u64) -> StoreReport {
        let page = format!(
            "sidecar_kv_requests_total{{operation=\"get\"}} {requests}\nsidecar_kv_requests_total{{operation=\"put\"}} 1\n\
             sidecar_kv_keys 3\nsidecar_kv_used_bytes 85\nsidecar_kv_max_bytes 100\nsidecar_kv_peers 2\n\
             sidecar_kv_connected_peers {connected}\nsidecar_kv_agreeing_ratio 0.5\n# EOF\n"
        );
        let mut store = None;
        parse_samples(&page).unwrap().iter().for_each(|sample| StoreReport::record(&mut store, sample));
        store.unwrap()
    }

    #[test]
    fn shows_store_and_peer_rows() {
        let report = snapshot(29, 1).since(Some(&snapshot(9, 1)), Some(2.0));
        let rows: Vec<Vec<_>> = report.to_rows().map(|row| row.cells).collect();
        assert_eq!(rows[0][0].1, "key-value store: 3 keys");
        assert_eq!(rows[0][1], (TextStyle::Error, "85% full".to_owned()));
        assert_eq!((rows[0][2].1.as_str(), rows[0][3].1.as_str()), ("10", "30"));
        assert_eq!(rows[1][1], (TextStyle::Plain, "syncing".to_owned()));
        let isolated = snapshot(9, 0).since(None, None);
        assert_eq!(isolated.to_rows().nth(1).unwrap().cells[1], (TextStyle::Error, "isolated".to_owned()));
    }
}
