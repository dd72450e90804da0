//! Metric declarations. Each metric is declared once with [`metrics!`](crate::metrics!). Both the `/metrics`
//! endpoint and the metrics reference use that declaration.

use std::fmt::{self, Write};

pub use prometheus_client::metrics::MetricType;
use prometheus_client::{
    encoding::{DescriptorEncoder, MetricEncoder},
    registry::{self, Registry},
};

/// Declares metrics. Each entry gives the constant, type, name, labels, help text and usage hint. If the
/// input starts with `const NAME;`, the macro also defines `NAME` as the list of all entries.
#[macro_export]
macro_rules! metrics {
    ($(#[$of_list:meta])* $list_vis:vis const $LIST:ident;
     $($vis:vis $METRIC:ident: $Kind:ident = $name:expr, $labels:expr, $help:expr, $look:expr;)+) => {
        $(#[$of_list])*
        $list_vis const $LIST: &[&$crate::metrics::Metric] = &[$(&$METRIC),+];

        $crate::metrics! { $($vis $METRIC: $Kind = $name, $labels, $help, $look;)+ }
    };
    ($($vis:vis $METRIC:ident: $Kind:ident = $name:expr, $labels:expr, $help:expr, $look:expr;)+) => {
        $($vis const $METRIC: $crate::metrics::Metric = $crate::metrics::Metric {
            name: $name,
            kind: $crate::metrics::MetricType::$Kind,
            labels: $labels,
            help: $help,
            usage_hint: $look,
        };)+
    };
}

/// Describes a metric family.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The name without the type suffix (`_total`, `_bucket` or `_info`).
    pub name: &'static str,
    pub kind: MetricType,
    /// Label names.
    pub labels: &'static [&'static str],
    /// Help text, without a trailing period.
    pub help: &'static str,
    /// Tells the reader of the metrics reference when to check this metric. Has no trailing period.
    pub usage_hint: &'static str,
}

/// The metrics of one component, shown as one table in the reference.
#[derive(Debug)]
pub struct MetricGroup {
    pub title: &'static str,
    pub metrics: Vec<&'static Metric>,
}

impl Metric {
    /// Registers `metric` with this name and help text.
    pub fn register(&self, registry: &mut Registry, metric: impl registry::Metric) {
        registry.register(self.name, self.help, metric);
    }

    /// Encodes the metric's descriptor and returns an encoder for its series.
    pub fn encode<'a>(
        &'a self,
        encoder: &'a mut DescriptorEncoder<'_>,
    ) -> Result<MetricEncoder<'a>, fmt::Error> {
        encoder.encode_descriptor(self.name, &format!("{}.", self.help), None, self.kind)
    }

    /// Returns the metric's name in queries. For a histogram, the caller must append `_bucket`, `_sum` or
    /// `_count`.
    fn query_name(&self) -> String {
        let suffix = match self.kind {
            MetricType::Counter => "_total",
            MetricType::Info => "_info",
            MetricType::Gauge | MetricType::Histogram | MetricType::Unknown => "",
        };
        format!("{}{suffix}", self.name)
    }

    /// Infers the unit from the name's suffix.
    fn unit(&self) -> &'static str {
        let has_suffix = |unit: &str| self.name.ends_with(unit);
        match self.kind {
            MetricType::Info => "",
            _ if has_suffix("_timestamp_seconds") || has_suffix("_time_seconds") => "seconds since 1970",
            _ if has_suffix("_seconds") => "seconds",
            _ if has_suffix("_bytes") => "bytes",
            _ => "",
        }
    }
}

/// Renders one program's section of the metrics reference, with a table per group.
pub fn render_reference(program: &str, introduction: &str, groups: &[MetricGroup]) -> String {
    let mut page = format!("## {program}\n\n{introduction}\n");
    for MetricGroup { title, metrics } in groups {
        // Writing to a String cannot fail.
        let _ = write!(page, "\n### {title}\n\n| metric | type | labels | description | when to check |\n");
        page.push_str("|---|---|---|---|---|\n");
        for metric in metrics {
            let labels: Vec<_> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
            let unit = metric.unit();
            let kind = [metric.kind.as_str(), unit];
            let kind: Vec<_> = kind.into_iter().filter(|part| !part.is_empty()).collect();
            let _ = writeln!(
                page,
                "| `{}` | {} | {} | {}. | {}. |",
                metric.query_name(),
                kind.join(", "),
                labels.join(", "),
                metric.help,
                metric.usage_hint,
            );
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use prometheus_client::{encoding::text::encode, metrics::counter::Counter};

    use super::*;

    crate::metrics! {
        const PART;

        SENT: Counter = "sent_bytes", &["backend"],
            "Bytes sent",
            "Whenever";
    }

    #[test]
    fn exposition_and_reference_names_match() {
        let mut registry = Registry::default();
        SENT.register(&mut registry, Counter::<u64>::default());
        let mut page = String::new();
        encode(&mut page, &registry).unwrap();
        assert_eq!(
            page,
            "# HELP sent_bytes Bytes sent.\n# TYPE sent_bytes counter\nsent_bytes_total 0\n# EOF\n"
        );
        let reference =
            render_reference("Program", "Of it.", &[MetricGroup { title: "Part", metrics: PART.to_vec() }]);
        let row = "| `sent_bytes_total` | counter, bytes | `backend` | Bytes sent. | Whenever. |\n";
        assert!(reference.ends_with(row), "{reference}");
    }
}
