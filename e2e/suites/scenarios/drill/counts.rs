//! Compares the traffic that `stat`, `edges` and the graph show with the client's calls.

use std::{
    ops::RangeInclusive,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, ensure};
use crds::diagnosis::Outcome;
use serde_json::Value;

use super::{
    client::{Call, OUTCOMES},
    row::{Counted, Row},
    views::{DASHBOARD, Reading},
};

/// How far apart a sidecar and the client's log may record the end of a call.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(3);
/// The calls that a sidecar may have counted before the client has logged them.
const MAX_UNLOGGED_CALLS: u64 = 2;
const LATENCY_TOLERANCE: f64 = 0.25;

/// Checks a view's traffic against the calls that the client had logged after the reading.
pub(super) fn check_traffic(row: &Row, reading: &Reading, calls: &[Call]) -> Result<()> {
    match (row.counted, reading.view) {
        (Counted::InService(service), "stat" | "edges" | DASHBOARD) => {
            let rows = traffic_rows(reading, Some(service));
            check_counts(reading, &rows, calls)?;
            if row.compares_latency { check_latency(reading, &rows, calls) } else { Ok(()) }
        }
        (Counted::AsDenials(service), "stat" | "edges" | DASHBOARD) => {
            let mut calls = calls.to_vec();
            for call in calls.iter_mut().filter(|call| Some(call.outcome) == row.client_sees) {
                call.outcome = Outcome::Denied;
            }
            check_counts(reading, &traffic_rows(reading, Some(service)), &calls)
        }
        // `stat` lists only Services.
        (Counted::AsRefusal, "edges" | DASHBOARD) => {
            ensure!(sum(&traffic_rows(reading, None), "refused")? > 0, "no row has a refused call");
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Checks that `stat` has seen the calls that the client does not log.
pub(super) fn check_other_calls(row: &Row, reading: &Reading) -> Result<()> {
    if reading.view == "stat" {
        for &(service, field) in row.other_calls {
            let count = sum(&traffic_rows(reading, Some(service)), field)?;
            ensure!(count > 0, "it counts no call to {service} as {field}");
        }
    }
    Ok(())
}

/// Returns the objects that have the `outcomes` of one Service, or of all destinations.
fn traffic_rows<'a>(reading: &'a Reading, service: Option<&str>) -> Vec<&'a Value> {
    let (list, callee) = if reading.view == DASHBOARD { ("links", "to") } else { ("items", "service") };
    let rows = reading.json[list].as_array().into_iter().flatten();
    // The callee is `NAME`, `NAMESPACE/NAME` or `TYPE/NAME`.
    rows.filter(|row| {
        service.is_none() || row[callee].as_str().and_then(|name| name.rsplit('/').next()) == service
    })
    .map(|row| if reading.view == DASHBOARD { &row["traffic"] } else { row })
    .collect()
}

/// Requires each count to include the calls that were certainly in the view's period, and no more than those that
/// may have been.
fn check_counts(reading: &Reading, rows: &[&Value], calls: &[Call]) -> Result<()> {
    let earliest_end = *reading.period_end.start() - CLOCK_TOLERANCE;
    let latest_end = *reading.period_end.end() + CLOCK_TOLERANCE;
    let certain = latest_end - *reading.period_length.start()..=earliest_end;
    let possible = earliest_end - *reading.period_length.end()..=latest_end;
    let mut total = 0;
    for (outcome, field) in OUTCOMES {
        let count = |period: &RangeInclusive<SystemTime>| {
            calls.iter().filter(|call| call.outcome == outcome && period.contains(&call.ended_at)).count()
                as u64
        };
        let most = count(&possible);
        let expected = count(&certain)..=most + most.min(MAX_UNLOGGED_CALLS);
        let shown = sum(rows, field)?;
        ensure!(expected.contains(&shown), "it counts {shown} as {field}, but the client saw {expected:?}");
        total += shown;
    }
    ensure!(total > 0, "it counts no calls");
    if reading.view == DASHBOARD {
        return Ok(());
    }
    rows.iter().copied().try_for_each(check_success_rate)
}

fn check_success_rate(row: &Value) -> Result<()> {
    let total = OUTCOMES.iter().map(|(_, field)| sum(&[row], field)).sum::<Result<u64>>()?;
    if total > 0 {
        let expected = sum(&[row], "success")? as f64 / total as f64;
        let shown = row["successRate"].as_f64().context("`successRate` is missing")?;
        ensure!(
            (shown - expected).abs() < 0.001,
            "`successRate` is {shown}, but the outcomes give {expected}"
        );
    }
    Ok(())
}

fn check_latency(reading: &Reading, rows: &[&Value], calls: &[Call]) -> Result<()> {
    let mut seconds: Vec<f64> = calls.iter().map(|call| call.seconds).collect();
    seconds.sort_by(f64::total_cmp);
    let last = seconds.len().checked_sub(1).context("the client has made no calls")?;
    let unit = if reading.view == DASHBOARD { "" } else { "Seconds" };
    // The view has only some of a few dozen calls, so its percentile may be a neighboring one of the client.
    for (name, low, high) in [("p50", 40, 60), ("p99", 90, 100)] {
        let shortest = seconds[last * low / 100] * (1.0 - LATENCY_TOLERANCE);
        let longest = seconds[last * high / 100] * (1.0 + LATENCY_TOLERANCE);
        let field = format!("{name}{unit}");
        let shown: Vec<f64> = rows.iter().filter_map(|row| row[&field].as_f64()).collect();
        ensure!(
            !shown.is_empty() && shown.iter().all(|value| (shortest..=longest).contains(value)),
            "`{field}` is {shown:?}, but should be between {shortest:.2} and {longest:.2}"
        );
    }
    Ok(())
}

fn sum(rows: &[&Value], field: &str) -> Result<u64> {
    rows.iter()
        .map(|row| row["outcomes"][field].as_u64().with_context(|| format!("a row lacks `outcomes.{field}`")))
        .sum()
}
