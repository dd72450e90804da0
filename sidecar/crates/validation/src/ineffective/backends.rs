//! Ineffective backend settings that all listener types share.

use crds::{
    config::{BackendSource, BackendTls, OutlierDetection, TrafficDistribution, WeightedSource},
    listener::ListenerView,
    units::Duration,
};

use crate::{Problem, field_scope::FieldScope};

pub(super) fn check_sources(listener: &ListenerView<'_, WeightedSource>, warnings: &mut Vec<Problem>) {
    let is_drained = listener.backends.iter().copied().flatten().all(|source| source.weight == 0);
    for (set, sources) in listener.backends.iter().enumerate() {
        for (index, WeightedSource { source, weight }) in sources.iter().enumerate() {
            let mut scope =
                FieldScope::new(format!("{}[{index}]", listener.backends_field_path(set)), warnings);
            if is_drained {
                scope
                    .field("weight")
                    .report("every backend has weight 0, so none gets traffic", "raise a weight");
            }
            if sources.len() == 1 {
                let remedy = "list the backends that share the traffic together";
                scope.report_unused(&[("weight", *weight > 1)], "on the only entry in backends", remedy);
            }
            if let BackendSource::Dns(dns) = source
                && dns.refresh.is_some_and(|refresh| refresh < Duration::from_secs(1))
            {
                scope
                    .field("dns.refresh")
                    .report("a name is resolved at most once per second", "use at least 1s");
            }
        }
    }
}

pub(super) fn check_zones(
    listener: &ListenerView<'_, WeightedSource>,
    distribution: TrafficDistribution,
    scope: &mut FieldScope<'_>,
) {
    let lacks_zone = |backend: &WeightedSource| {
        matches!(backend.source, BackendSource::Addresses(_) | BackendSource::Dns(_))
    };
    if listener.backends.iter().copied().flatten().all(lacks_zone) {
        let fields = [("trafficDistribution", distribution == TrafficDistribution::PreferSameZone)];
        let condition = "on addresses and dns backends, which have no zone";
        scope.report_unused(&fields, condition, "use a service backend");
    }
}

pub(super) fn check_outlier_detection(settings: &OutlierDetection, scope: &mut FieldScope<'_>) {
    let mut baseline = OutlierDetection::default();
    let switch = match (settings.consecutive_errors, settings.max_ejected_percent) {
        (0, _) => "consecutiveErrors",
        (_, 0) => "maxEjectedPercent",
        _ => return,
    };
    if settings.consecutive_errors == 0 {
        baseline.consecutive_errors = 0;
    }
    if settings.max_ejected_percent == 0 {
        baseline.max_ejected_percent = 0;
    }
    let condition = format!("with {switch}: 0, which disables ejection");
    scope.field("outlierDetection").report_unused_changes(
        settings,
        &baseline,
        &condition,
        &format!("raise {switch}"),
    );
}

pub(super) fn check_tls(tls: Option<&BackendTls>, scope: &mut FieldScope<'_>) {
    if let Some(tls) = tls.filter(|tls| tls.settings.insecure_skip_verify) {
        let fields = [("caFile", tls.ca_file.is_some())];
        scope.report_unused(&fields, "with insecureSkipVerify", "set insecureSkipVerify: false");
    }
}
