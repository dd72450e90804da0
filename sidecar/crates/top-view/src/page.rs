//! The HTML dashboard: the `top` table plus sparklines of the last minute. Metrics are sampled only when the
//! page is requested, so it costs nothing otherwise.

use std::{collections::VecDeque, time::Duration};

use maud::{Html, html};
use tokio::time::Instant;

use super::{
    ScrapeError,
    document::render_document,
    live::Reporter,
    report::{Report, TrafficStats},
    row::{TableRow, TextStyle},
    snapshot::MetricsSnapshot,
    table::{self, COLUMNS},
    text::{format_byte_rate, format_latency, format_rate},
};

/// The time span covered by the sparklines.
const HISTORY_WINDOW: Duration = Duration::from_secs(60);
/// Minimum time between two metrics samples, because rates over shorter periods are too noisy. Requests in
/// between get the cached page.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_ROWS: usize = 1_000;
/// Size of a sparkline's SVG view box. The browser stretches it to fit.
const SPARKLINE_WIDTH: f64 = 120.0;
const SPARKLINE_HEIGHT: f64 = 32.0;

/// Renders the dashboard and keeps the recent history, which all viewers share.
#[derive(Default)]
pub struct Dashboard {
    reporter: Reporter,
    history: VecDeque<HistoryPoint>,
    cached_page: Option<(Instant, String)>,
}

/// The traffic rates at one point in time.
struct HistoryPoint {
    sampled_at: Instant,
    totals: TrafficStats,
    /// Requests per second, by listener name.
    listener_rates: Vec<(String, Option<f64>)>,
}

/// Extracts the value to plot from a traffic summary.
type ValueExtractor = fn(&TrafficStats) -> Option<f64>;
type ValueFormatter = fn(Option<f64>) -> String;

const FIRST_NUMERIC_COLUMN: usize = 2;

impl Dashboard {
    /// Renders the dashboard. `metrics` returns the sidecar's `/metrics` output, and `notes` are shown as
    /// warnings at the top.
    pub fn render(
        &mut self,
        name: &str,
        notes: &[String],
        metrics: impl FnOnce() -> String,
    ) -> Result<String, ScrapeError> {
        let now = Instant::now();
        let cache_age = self.cached_page.as_ref().map(|(at, _)| now - *at);
        if let Some((_, page)) =
            self.cached_page.as_ref().filter(|_| cache_age.is_some_and(|age| age < MIN_SAMPLE_INTERVAL))
        {
            return Ok(page.clone());
        }
        if cache_age.is_some_and(|age| age > HISTORY_WINDOW) {
            // The last sample is too old to compute a current rate from, so discard the history.
            *self = Self::default();
        }
        let report = self.reporter.report(MetricsSnapshot::parse(&metrics())?);
        self.history.retain(|point| now - point.sampled_at < HISTORY_WINDOW);
        if report.seconds.is_some() {
            let listeners = report.listeners.iter();
            let listeners =
                listeners.map(|listener| (listener.name.clone(), listener.traffic.requests.per_second));
            self.history.push_back(HistoryPoint {
                sampled_at: now,
                totals: report.totals.clone(),
                listener_rates: listeners.collect(),
            });
        }
        let page =
            render_document(&format!("{name} - sidecar"), &self.render_main(&report, name, notes, now));
        self.cached_page = Some((now, page.clone()));
        Ok(page)
    }

    fn render_main(&self, report: &Report, name: &str, notes: &[String], now: Instant) -> Html {
        let title = table::render_title(report, name, usize::MAX);
        let figure = |caption, get_value, format_value| {
            self.render_stat_with_sparkline(caption, &report.totals, get_value, format_value, now)
        };
        html! {
            header {
                @for (index, (style, text)) in title.iter().filter(|(_, text)| text != " - ").enumerate() {
                    @if index == 0 { h1 { (text) } } @else { span class=(css_class(*style)) { (text) } }
                }
            }
            @if !notes.is_empty() {
                ul { @for note in notes { li .warning { (note) } } }
            }
            div .figures {
                (figure("Requests/s", |all| all.requests.per_second, format_rate))
                (figure("Failures/s", |all| all.failures.per_second, format_rate))
                (figure("p99 latency", |all| all.latency.map(|latency| latency.p99), format_latency))
                (figure("Received/s", |all| all.received_bytes.per_second, format_byte_rate))
                @for listener in &report.listeners {
                    @if let Some(cache) = &listener.cache {
                        figure {
                            figcaption { "Cache hits of " (listener.name) }
                            strong { (cache.format_hit_ratio()) }
                            @for line in cache.origin.describe() { div .faint { (line) } }
                        }
                    }
                }
            }
            @if !report.listeners.is_empty() || report.key_value_store.is_some() { (self.render_table(report, now)) }
        }
    }

    fn render_stat_with_sparkline(
        &self,
        caption: &str,
        totals: &TrafficStats,
        get_value: ValueExtractor,
        format_value: ValueFormatter,
        now: Instant,
    ) -> Html {
        let values: Vec<_> = self
            .history
            .iter()
            .filter_map(|point| Some((now - point.sampled_at, get_value(&point.totals)?)))
            .collect();
        let max = values.iter().map(|(_, value)| *value).reduce(f64::max);
        html! {
            figure {
                figcaption { (caption) }
                strong { (format_value(get_value(totals))) @if max.is_some() { small { "1 min peak " (format_value(max)) } } }
                (render_sparkline(caption, &values))
            }
        }
    }

    fn render_table(&self, report: &Report, now: Instant) -> Html {
        let rows = table::build_rows(report);
        let totals = table::totals_row(report);
        let is_populated = |index: &usize| {
            rows.iter().any(|row| row.cells.get(*index).is_some_and(|(_, cell)| !cell.is_empty()))
        };
        let mut numeric_columns: Vec<usize> =
            (FIRST_NUMERIC_COLUMN..COLUMNS.len()).filter(is_populated).collect();
        // The last columns can be beyond the right edge of the window.
        numeric_columns.sort_by_key(|index| !COLUMNS[*index].title.contains("HIT"));
        let omitted = rows.len().saturating_sub(MAX_ROWS);
        html! {
            div .table #listeners {
                table {
                    thead {
                        tr {
                            @for column in &COLUMNS[..FIRST_NUMERIC_COLUMN] { th scope="col" { (column.title) } }
                            th scope="col" { "LAST MINUTE" }
                            @for index in &numeric_columns { th scope="col" .number { (COLUMNS[*index].title) } }
                        }
                    }
                    tbody {
                        @for row in rows.iter().take(MAX_ROWS) { (render_row(row, &numeric_columns, &self.listener_sparkline(row, now))) }
                        @if omitted > 0 {
                            tr { th colspan=(FIRST_NUMERIC_COLUMN + 1 + numeric_columns.len()) { (omitted) " more; run " code { "sidecar top" } " to see all rows" } }
                        }
                    }
                    tfoot { (render_row(&totals, &numeric_columns, &Html::default())) }
                }
            }
        }
    }

    /// Renders the request rate sparkline for a listener row. Other rows get empty markup.
    fn listener_sparkline(&self, row: &TableRow, now: Instant) -> Html {
        let Some(listener) = &row.listener else { return Html::default() };
        let values = self.history.iter().filter_map(|point| {
            let (_, rate) = point.listener_rates.iter().find(|(name, _)| name == listener)?;
            Some((now - point.sampled_at, (*rate)?))
        });
        render_sparkline("Requests/s", &values.collect::<Vec<_>>())
    }
}

/// Renders a table row: name, state, sparkline and the given numeric columns.
fn render_row(row: &TableRow, numeric_columns: &[usize], sparkline: &Html) -> Html {
    let cell = |index: usize| {
        row.cells.get(index).map_or((TextStyle::Plain, ""), |(style, text)| (*style, text.as_str()))
    };
    let name = cell(0).1;
    let (state_style, state) = cell(1);
    let level = (name.len() - name.trim_start().len()) / 2;
    html! {
        tr class=(["top", "level1", "level2"][level.min(2)]) {
            th scope="row" { (name.trim_start()) }
            td class=(css_class(state_style)) { (state) }
            td { (sparkline) }
            @for (style, text) in numeric_columns.iter().map(|index| cell(*index)) { td class=(format!("number {}", css_class(style))) { (text) } }
        }
    }
}

fn css_class(style: TextStyle) -> &'static str {
    match style {
        TextStyle::Plain => "plain",
        TextStyle::Heading => "heading",
        TextStyle::Dim => "faint",
        TextStyle::Success => "good",
        TextStyle::Warning => "warning",
        TextStyle::Error => "bad",
    }
}

/// Plots the last minute from left to right, scaled to the peak value. Empty if there are fewer than two
/// values.
fn render_sparkline(description: &str, values: &[(Duration, f64)]) -> Html {
    let max = values.iter().map(|(_, value)| *value).fold(0.0, f64::max);
    let points = values.iter().map(|(age, value)| {
        let x = SPARKLINE_WIDTH * (1.0 - age.as_secs_f64() / HISTORY_WINDOW.as_secs_f64());
        let height = if max > 0.0 { value / max } else { 0.0 };
        format!("{x:.1},{:.1}", (SPARKLINE_HEIGHT - 1.0) - (SPARKLINE_HEIGHT - 2.0) * height)
    });
    let points = points.collect::<Vec<_>>().join(" ");
    html! {
        @if values.len() > 1 {
            svg viewBox=(format!("0 0 {SPARKLINE_WIDTH} {SPARKLINE_HEIGHT}")) preserveAspectRatio="none" role="img"
                aria-label=(format!("{description} over the last minute")) {
                polyline points=(points);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metrics(requests: u32) -> String {
        format!(
            "sidecar_build_info{{version=\"0.1.0\"}} 1\nsidecar_started 1\n\
             sidecar_http_backend_up{{listener=\"<b>web\",site=\"main\",backend=\"10.0.0.1:80\"}} 1\n\
             sidecar_http_requests_total{{listener=\"<b>web\",site=\"main\",backend=\"10.0.0.1:80\",code=\"2xx\"}} {requests}\n# EOF\n"
        )
    }

    #[tokio::test(start_paused = true)]
    async fn shows_rates_after_second_sample() {
        let mut dashboard = Dashboard::default();
        let notes = ["port <80> is taken".to_owned()];
        let mut render = |requests: u32| dashboard.render("web-1", &notes, || metrics(requests)).unwrap();
        let first = render(0);
        assert!(
            first.contains("<h1>sidecar 0.1.0 at web-1</h1>") && first.contains("all backends up"),
            "{first}"
        );
        assert!(
            first.contains("port &lt;80&gt; is taken")
                && first.contains("&lt;b&gt;web")
                && !first.contains("<b>")
        );
        assert!(!first.contains("<polyline"), "the first sample should have no rates");
        assert_eq!(render(500), first, "page should be cached for one second");
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(render(500).contains("<strong>250<small>"));
        tokio::time::advance(Duration::from_secs(2)).await;
        let third = render(600);
        assert!(third.contains("<strong>50<small>") && third.contains("1 min peak 250"), "{third}");
        tokio::time::advance(HISTORY_WINDOW * 2).await;
        assert!(!render(9_000).contains("<polyline"), "history should be reset after a gap");
    }

    #[test]
    fn cache_hits_precede_other_columns() {
        let cache = "sidecar_http_cache_requests_total{listener=\"s3\",result=\"Hit\"} 3\n";
        let page = Dashboard::default().render("a", &[], || format!("{cache}{}", metrics(1))).unwrap();
        assert!(page.contains("Cache hits of s3</figcaption><strong>100%"), "{page}");
        assert!(page.find("HIT").unwrap() < page.find("REQUESTS").unwrap(), "{page}");
    }

    #[test]
    fn invalid_metrics_return_error() {
        assert!(Dashboard::default().render("a", &[], || "sidecar_started 1\n".to_owned()).is_err());
    }
}
