//! Per-route statistics of a listener.

use serde::Serialize;

use super::{
    count::CounterStats,
    exposition::Sample,
    row::{TableRow, TextStyle},
    text::{format_count, format_rate, sanitize},
};

/// The traffic that one route sent to one site between two snapshots. A snapshot holds one without rates.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RouteReport {
    pub name: String,
    /// Null if the route names no sites.
    pub site: Option<String>,
    pub requests: CounterStats,
    /// Requests that got a 5xx response.
    pub failures: CounterStats,
    /// Whether this is a canary site that currently gets no traffic, because it failed more often than the
    /// route's other sites.
    pub withdrawn: bool,
}

impl RouteReport {
    /// Records a route sample, and ignores all other metrics.
    pub(super) fn record(routes: &mut Vec<Self>, metric: &str, sample: &Sample<'_>) {
        let (Some(route), Some(site)) = (sample.label("route"), sample.label("site")) else { return };
        if !matches!(metric, "route_requests_total" | "route_withdrawn") {
            return;
        }
        let entry = routes.iter().position(|entry| entry.name == route && entry.targets_site(site));
        let index = entry.unwrap_or_else(|| {
            let site = (!site.is_empty()).then(|| site.to_owned());
            routes.push(Self { name: route.to_owned(), site, ..Self::default() });
            routes.len() - 1
        });
        let snapshot = &mut routes[index];
        let value = sample.value as u64;
        if metric == "route_withdrawn" {
            snapshot.withdrawn = value > 0;
            return;
        }
        snapshot.requests.add_to_total(value);
        if sample.label("code") == Some("5xx") {
            snapshot.failures.total = value;
        }
    }

    pub(super) fn targets_site(&self, site: &str) -> bool {
        self.site.as_deref().unwrap_or_default() == site
    }

    pub(super) fn since(&self, earlier: &[Self], seconds: Option<f64>) -> Self {
        let earlier = earlier.iter().find(|route| route.name == self.name && route.site == self.site);
        Self {
            requests: self.requests.since(earlier.map(|route| route.requests), seconds),
            failures: self.failures.since(earlier.map(|route| route.failures), seconds),
            ..self.clone()
        }
    }

    pub(super) fn to_row(&self) -> TableRow {
        let site = self.site.as_deref().map(|site| format!(" > {}", sanitize(site))).unwrap_or_default();
        let state =
            if self.withdrawn { (TextStyle::Error, "withdrawn") } else { (TextStyle::Plain, "route") };
        let failing = self.failures.per_second.is_some_and(|rate| rate > 0.0);
        let plain = |text| (TextStyle::Plain, text);
        TableRow::plain(vec![
            plain(format!("  {}{site}", sanitize(&self.name))),
            (state.0, state.1.to_owned()),
            plain(format_rate(self.requests.per_second)),
            plain(format_count(self.requests.total)),
            (
                if failing { TextStyle::Error } else { TextStyle::Plain },
                format_rate(self.failures.per_second),
            ),
            plain(format_count(self.failures.total)),
        ])
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{
        report::{Report, SiteState},
        snapshot::MetricsSnapshot,
        table::{ScreenSize, plain_text, render_table, render_title},
    };

    fn metrics_text(requests: u32) -> String {
        let up = |site: &str, up: u8| {
            format!(
                "sidecar_http_backend_up{{listener=\"web\",site=\"{site}\",backend=\"10.0.0.1:80\"}} {up}\n"
            )
        };
        let routed = |route: &str, site: &str, code: &str, count: u32| {
            format!(
                "sidecar_http_route_requests_total{{listener=\"web\",route=\"{route}\",site=\"{site}\",code=\"{code}\"}} {count}\n"
            )
        };
        let labels = "listener=\"web\",route=\"split\",site=\"next\"";
        [
            "sidecar_started 1\n".to_owned(),
            up("stable", 0),
            up("next", 1),
            routed("split", "stable", "2xx", requests),
            routed("split", "next", "2xx", 1),
            routed("split", "next", "5xx", 9),
            routed("others", "", "2xx", 3),
            format!("sidecar_http_route_withdrawn{{{labels}}} 1\n# EOF\n"),
        ]
        .concat()
    }

    #[test]
    fn route_has_one_row_per_site() {
        let [first, second] =
            [100, 300].map(|requests| MetricsSnapshot::parse(&metrics_text(requests)).unwrap());
        let report = Report::new(Some((&first, Duration::from_secs(2))), &second);
        let lines = render_table(&report, ScreenSize::UNLIMITED, 0).lines;
        let lines: Vec<String> = lines
            .iter()
            .map(|line| plain_text(line).split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        for row in
            ["split > stable route 100 300 0 0", "split > next withdrawn 0 10 0 9", "others route 0 3 0 0"]
        {
            assert!(lines.iter().any(|line| line.starts_with(row)), "{row} is not in {lines:#?}");
        }
        let states: Vec<_> = report.listeners[0].sites.iter().map(|site| site.state).collect();
        assert_eq!(states, [SiteState::Down, SiteState::Serving]);
        let title = plain_text(&render_title(&report, "here", 200));
        assert!(
            !title.contains("failed over"),
            "title should not report a failover for a listener with routes: {title}"
        );
    }
}
