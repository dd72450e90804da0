//! A member of a key-value group that measures propagation delay. It periodically writes a counter under its
//! own name, reads the counters of the other members from the same store, and records how long each update
//! took to arrive. This relies on pods on one node sharing a clock.

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context, bail};
use bytes::Bytes;
use clap::Args;
use http::{Method, Response, StatusCode, Uri};
use http_body_util::Full;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::{get::KeepAliveClient, log_progress, server};

/// Prefix of each heartbeat key, followed by the pod name. The shared prefix makes it possible to list all
/// heartbeats.
const KEY_PREFIX: &str = "beat/";
/// How often the keys of the other members are listed.
const KEY_LISTING_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of observed heartbeats to keep in the report. The oldest are dropped first.
const MAX_OBSERVED_HEARTBEATS: usize = 4096;
const MAX_FAILURES: usize = 10;

#[derive(Debug, Args)]
pub struct HeartbeatArgs {
    /// URL of the key-value store.
    #[arg(long, default_value = "http://127.0.0.1:7070")]
    url: Uri,
    /// Writes per second.
    #[arg(long = "rate", value_name = "RATE", default_value = "2", value_parser = parse_rate_as_period)]
    write_period: Duration,
    /// Reads per second. The measured propagation delay can be too high by up to one read interval.
    #[arg(long = "read-rate", value_name = "RATE", default_value = "200", value_parser = parse_rate_as_period)]
    read_period: Duration,
    /// Serve the current report on this port, at any path.
    #[arg(long)]
    report_port: u16,
}

/// Parses a rate per second into the interval between events.
fn parse_rate_as_period(rate: &str) -> Result<Duration, &'static str> {
    let rate = rate.parse::<f64>().ok().filter(|rate| (0.01..=1000.0).contains(rate));
    rate.map(|rate| Duration::from_secs_f64(rate.recip())).ok_or("give a number from 0.01 to 1000")
}

/// The heartbeats that one pod has written and observed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeartbeatReport {
    /// Counter value of the last write that the store accepted.
    pub written: u64,
    /// Number of requests that failed or got an unexpected response.
    pub failed: u64,
    /// The most recent failures.
    pub failures: VecDeque<String>,
    /// The latest counter of each pod, including this one.
    pub seen: BTreeMap<String, u64>,
    /// The most recent arrivals.
    pub arrivals: VecDeque<ObservedHeartbeat>,
}

/// A heartbeat from another pod, recorded when this pod first read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObservedHeartbeat {
    pub writer: String,
    pub count: u64,
    /// Delay between the heartbeat being written and this pod reading it, in milliseconds.
    pub after_ms: u64,
}

/// The relevant fields of a key listing from the store.
#[derive(Debug, Deserialize)]
struct KeyListing {
    keys: Vec<KeyListingEntry>,
}

#[derive(Debug, Deserialize)]
struct KeyListingEntry {
    key: String,
}

impl HeartbeatArgs {
    pub(super) async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let name = env::var("HOSTNAME").context("HOSTNAME is not set; set it to the name of this writer")?;
        let beats = Arc::<Mutex<HeartbeatReport>>::default();
        let listener = server::listen_on_all(self.report_port).await?;
        let reported = beats.clone();
        let handler = move |_| {
            let body = serde_json::to_vec(&*lock_report(&reported)).unwrap_or_default();
            async move { Response::new(Full::new(Bytes::from(body))) }
        };
        tokio::spawn(server::serve(listener, None, stop.clone(), handler));
        let writing = write_heartbeats_periodically(
            KeepAliveClient::new(self.url.clone())?,
            &name,
            self.write_period,
            &beats,
        );
        let reading =
            read_heartbeats_periodically(KeepAliveClient::new(self.url)?, &name, self.read_period, &beats);
        log_progress(&format!("{name} writes {KEY_PREFIX}{name}"));
        tokio::select! {
            () = stop.cancelled() => Ok(()),
            () = writing => Ok(()),
            () = reading => Ok(()),
        }
    }
}

async fn write_heartbeats_periodically(
    mut client: KeepAliveClient,
    name: &str,
    period: Duration,
    beats: &Mutex<HeartbeatReport>,
) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let target = format!("/map?k={KEY_PREFIX}{name}");
    for count in 1..=u64::MAX {
        ticks.tick().await;
        let value = format!("{count} {}", unix_millis());
        match client.send(Method::PUT, &target, value.into(), REQUEST_TIMEOUT).await {
            Ok((StatusCode::CREATED | StatusCode::NO_CONTENT, _)) => lock_report(beats).written = count,
            response => lock_report(beats).record_failure(&response),
        }
    }
}

async fn read_heartbeats_periodically(
    mut client: KeepAliveClient,
    name: &str,
    period: Duration,
    beats: &Mutex<HeartbeatReport>,
) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut discovery_ticks = interval(KEY_LISTING_INTERVAL);
    let mut target = None;
    loop {
        tokio::select! {
            _ = discovery_ticks.tick() => match list_heartbeat_keys(&mut client).await {
                Ok(keys) => {
                    let keys: Vec<String> = keys.iter().map(|key| format!("k={key}")).collect();
                    target = (!keys.is_empty()).then(|| format!("/map?{}", keys.join("&")));
                }
                Err(error) => lock_report(beats).record_failure(&error),
            },
            _ = ticks.tick() => if let Some(target) = &target {
                match client.send(Method::GET, target, Bytes::new(), REQUEST_TIMEOUT).await {
                    Ok((StatusCode::OK, lines)) => lock_report(beats).record_read(name, &lines),
                    response => lock_report(beats).record_failure(&response),
                }
            },
        }
    }
}

async fn list_heartbeat_keys(client: &mut KeepAliveClient) -> anyhow::Result<Vec<String>> {
    let response = client
        .send(Method::GET, &format!("/keys?prefix={KEY_PREFIX}"), Bytes::new(), REQUEST_TIMEOUT)
        .await?;
    let (StatusCode::OK, text) = response else { bail!("{response:?}") };
    let page: KeyListing =
        serde_json::from_str(&text).with_context(|| format!("not a page of keys: {text}"))?;
    Ok(page.keys.into_iter().map(|key| key.key).collect())
}

impl HeartbeatReport {
    /// Records the store's response to a read. Each line has the form `beat/POD=COUNT MILLISECONDS`.
    fn record_read(&mut self, own_pod_name: &str, lines: &str) {
        let now = unix_millis();
        for line in lines.lines() {
            let parsed = line.strip_prefix(KEY_PREFIX).and_then(|line| {
                let (writer, value) = line.split_once('=')?;
                let (count, written) = value.split_once(' ')?;
                Some((writer, count.parse().ok()?, written.parse::<u64>().ok()?))
            });
            let Some((writer, count, written)) = parsed else {
                self.record_failure(&format!("not a beat: {line}"));
                continue;
            };
            let previous = self.seen.insert(writer.to_owned(), count);
            // Skip the first heartbeat seen from each pod. It may have been written before this pod started,
            // which would inflate the measured delay.
            if writer != own_pod_name && previous.is_some_and(|previous| previous != count) {
                let after_ms = now.saturating_sub(written);
                push_bounded(
                    &mut self.arrivals,
                    ObservedHeartbeat { writer: writer.to_owned(), count, after_ms },
                    MAX_OBSERVED_HEARTBEATS,
                );
            }
        }
    }

    fn record_failure(&mut self, cause: &impl std::fmt::Debug) {
        self.failed += 1;
        push_bounded(&mut self.failures, format!("{cause:?}"), MAX_FAILURES);
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, max_len: usize) {
    if queue.len() == max_len {
        queue.pop_front();
    }
    queue.push_back(item);
}

fn lock_report(report: &Mutex<HeartbeatReport>) -> parking_lot::MutexGuard<'_, HeartbeatReport> {
    report.lock()
}

fn unix_millis() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_peer_counter_changes_are_arrivals() {
        let mut beats = HeartbeatReport::default();
        beats.record_read("a", &format!("beat/a=1 {0}\nbeat/b=7 {0}\n", unix_millis()));
        assert!(beats.arrivals.is_empty());
        beats.record_read("a", &format!("beat/a=2 {0}\nbeat/b=7 {0}\n", unix_millis()));
        assert!(beats.arrivals.is_empty());
        beats.record_read("a", &format!("beat/b=9 {}\n", unix_millis() - 30));
        assert_eq!(beats.arrivals.len(), 1);
        assert!(beats.arrivals[0].count == 9 && beats.arrivals[0].after_ms >= 30, "{beats:?}");
        assert_eq!(beats.seen["b"], 9);
        beats.record_read("a", "beat/b\n");
        assert_eq!(beats.failed, 1);
    }
}
