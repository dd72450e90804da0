//! Keeps each node's traffic from the snapshots of the last 15 minutes.

use std::collections::HashMap;

use serde::Serialize;

use super::{Snapshot, traffic::Traffic};

const RETENTION_SECONDS: i64 = 15 * 60;
const MAX_NODES: usize = 500;

#[derive(Default)]
pub(super) struct History {
    by_node: HashMap<String, Vec<HistoryPoint>>,
}

#[derive(Serialize)]
pub(super) struct HistoryPoint {
    time: i64,
    rate: Option<f32>,
    success: Option<f32>,
    p99: Option<f32>,
}

impl History {
    /// Records the calls that each node serves or, if it serves none, makes.
    pub(super) fn record(&mut self, snapshot: &Snapshot) {
        let time = snapshot.time;
        self.by_node.retain(|_, points| {
            points.retain(|point| time - point.time <= RETENTION_SECONDS && point.time < time);
            !points.is_empty()
        });
        for (id, node) in &snapshot.graph.nodes {
            // A node that has lost its calls drops to zero.
            let idle =
                self.by_node.contains_key(id).then(|| Traffic { rate: Some(0.0), ..Traffic::default() });
            let Some(traffic) = node.inbound.or(node.outbound).or(idle) else { continue };
            if self.by_node.len() < MAX_NODES || self.by_node.contains_key(id) {
                let [rate, success, p99] = [traffic.rate, traffic.success(), traffic.p99]
                    .map(|value| value.map(|value| value as f32));
                self.by_node.entry(id.clone()).or_default().push(HistoryPoint { time, rate, success, p99 });
            }
        }
    }

    pub(super) fn points(&self, node: &str) -> &[HistoryPoint] {
        self.by_node.get(node).map_or(&[], Vec::as_slice)
    }
}
