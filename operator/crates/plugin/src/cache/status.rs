//! `kubectl sidecar cache status`: one row for each member, from its metrics.

use std::{
    cell::RefCell,
    io::{self, Write},
};

use anyhow::{Result, anyhow, bail, ensure};
use futures::{StreamExt, stream};
use serde::Serialize;
use top_view::{MetricsSource, OriginTraffic, for_each_sample};

use super::group::{Group, Member};
use crate::{
    cluster::{
        connection::Connection,
        pod_proxy::{MAX_CONCURRENT_QUERIES, PodProxy},
    },
    output::{OutputArgs, Printable},
    traffic::table::Table,
};

#[derive(Serialize)]
struct GroupStatus<'a> {
    members: Vec<MemberStatus<'a>>,
    /// The sum over the members without an error.
    total: Usage,
    /// Covers what the members have requested and served, and not their readers' own prefetches.
    origin: OriginTraffic,
}

#[derive(Serialize)]
struct MemberStatus<'a> {
    pod: &'a str,
    usage: Option<Usage>,
    error: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Usage {
    objects: u64,
    stored_bytes: u64,
    capacity_bytes: u64,
    hits: u64,
    misses: u64,
    served_bytes: u64,
}

pub(super) async fn print(
    connection: &Connection,
    group: &Group,
    output: OutputArgs,
    out: impl Write,
) -> Result<()> {
    let origin = &RefCell::new(OriginTraffic::default());
    let queries = stream::iter(&group.members).map(async |member| {
        let result = query(connection, member, &group.listener, origin).await;
        MemberStatus {
            pod: &member.pod,
            error: result.as_ref().err().map(ToString::to_string),
            usage: result.ok(),
        }
    });
    let members: Vec<_> = queries.buffered(MAX_CONCURRENT_QUERIES).collect().await;
    let total = members.iter().filter_map(|member| member.usage).fold(Usage::default(), Usage::plus);
    let is_complete = members.iter().all(|member| member.error.is_none());
    output.print(&GroupStatus { members, total, origin: origin.take() }, out)?;
    ensure!(
        is_complete,
        "the total omits the members with errors; run `kubectl sidecar explain POD` for those"
    );
    Ok(())
}

async fn query(
    connection: &Connection,
    member: &Member,
    listener: &str,
    origin: &RefCell<OriginTraffic>,
) -> Result<Usage> {
    if let Some(reason) = &member.down_reason {
        bail!("{reason}");
    }
    let metrics = PodProxy::new(&connection.client, &connection.namespace, &member.pod).scrape().await;
    let usage = Usage::parse(&metrics.map_err(|error| anyhow!(error))?, listener, &mut origin.borrow_mut())?;
    Ok(Usage { capacity_bytes: member.capacity_bytes, ..usage })
}

impl Usage {
    fn parse(metrics: &str, listener: &str, origin: &mut OriginTraffic) -> Result<Self> {
        let directory = format!("/{listener}");
        let is_disk = |store: &str| store.starts_with('/') && store.ends_with(&directory);
        let mut usage = Self::default();
        let mut is_disk_up = None;
        for_each_sample(metrics, |sample| {
            if sample.label("listener") != Some(listener) && !sample.label("store").is_some_and(is_disk) {
                return;
            }
            origin.record(&sample);
            let counter = match (sample.name, sample.label("result")) {
                ("sidecar_cache_stored_objects", _) => &mut usage.objects,
                ("sidecar_cache_stored_bytes", _) => &mut usage.stored_bytes,
                ("sidecar_http_cache_bytes_total", _) => &mut usage.served_bytes,
                ("sidecar_http_cache_requests_total", Some("Hit" | "Fresh")) => &mut usage.hits,
                ("sidecar_http_cache_requests_total", Some("Miss" | "Busy")) => &mut usage.misses,
                ("sidecar_cache_store_up", _) => {
                    *is_disk_up.get_or_insert(true) &= sample.value > 0.0;
                    return;
                }
                _ => return,
            };
            *counter = counter.saturating_add(sample.value as u64);
        })?;
        ensure!(is_disk_up == Some(true), "it cannot use its disk; its log has the cause");
        Ok(usage)
    }

    fn plus(self, other: Self) -> Self {
        Self {
            objects: self.objects.saturating_add(other.objects),
            stored_bytes: self.stored_bytes.saturating_add(other.stored_bytes),
            capacity_bytes: self.capacity_bytes.saturating_add(other.capacity_bytes),
            hits: self.hits.saturating_add(other.hits),
            misses: self.misses.saturating_add(other.misses),
            served_bytes: self.served_bytes.saturating_add(other.served_bytes),
        }
    }
}

impl Printable for GroupStatus<'_> {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        let total = MemberStatus { pod: "TOTAL", usage: Some(self.total), error: None };
        let rows = self.members.iter().chain([&total]).map(|member| {
            let cell = |format: fn(Usage) -> String| member.usage.map(format).unwrap_or_default();
            [
                member.pod.to_owned(),
                cell(|usage| usage.objects.to_string()),
                cell(|usage| format_size(usage.stored_bytes)),
                cell(|usage| format_size(usage.capacity_bytes)),
                cell(|usage| usage.hits.to_string()),
                cell(|usage| usage.misses.to_string()),
                cell(|usage| format_size(usage.served_bytes)),
                member.error.clone().unwrap_or_default(),
            ]
        });
        let titles = &["MEMBER", "OBJECTS", "USED", "CAPACITY", "HITS", "MISSES", "SERVED", "ERRORS"];
        Table { titles, optional: &[], max_width: None }.write(out, rows)?;
        writeln!(out, "\n{}.", self.origin.describe().join(". "))
    }
}

fn format_size(bytes: u64) -> String {
    match bytes.div_ceil(1 << 20) {
        mebibytes @ ..1024 => format!("{mebibytes}Mi"),
        mebibytes => format!("{:.1}Gi", mebibytes as f64 / 1024.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METRICS: &str = r#"sidecar_cache_store_up{store="/cache/group/s3",operation="read"} 1
sidecar_cache_store_up{store="/cache/group/full",operation="fill"} 0
sidecar_cache_store_up{store="/cache/group/full",operation="read"} 1
sidecar_cache_stored_bytes{store="/cache/group/s3"} 5
sidecar_cache_stored_bytes{store="/cache/group/full"} 70
sidecar_cache_stored_bytes{store="http://minio/s3"} 900
sidecar_http_cache_requests_total{listener="s3",result="Hit"} 1
sidecar_http_cache_requests_total{listener="s3",result="Fresh"} 2
sidecar_http_cache_requests_total{listener="s3",result="Bypass"} 4
sidecar_http_cache_requests_total{listener="full",result="Miss"} 8
# EOF
"#;

    #[test]
    fn usage_omits_other_listeners_and_bucket() {
        let mut origin = OriginTraffic::default();
        let usage = Usage::parse(METRICS, "s3", &mut origin).unwrap();
        assert_eq!(origin.saved.requests, 2);
        assert_eq!((usage.stored_bytes, usage.hits, usage.misses), (5, 3, 0));
    }

    #[test]
    fn failing_or_missing_disk_is_error() {
        for listener in ["full", "missing"] {
            assert!(
                Usage::parse(METRICS, listener, &mut OriginTraffic::default())
                    .unwrap_err()
                    .to_string()
                    .contains("its disk")
            );
        }
    }
}
