//! Validation of settings shared by several listener types.

use std::collections::HashMap;

use crds::{
    config::{
        BackendSource, BackendTls, BackendTlsSettings, CheckSchedule, DnsRecordType, ListenerTls,
        ListenerTlsSettings, OutlierDetection, TlsVersion, WeightedSource,
    },
    units::{Address, Duration, ValueError},
};

use super::field_scope::FieldScope;

pub(super) fn check_listener_tls(tls: &ListenerTls, scope: &mut FieldScope<'_>) {
    let ListenerTlsSettings { self_signed, identity, min_version, .. } = &tls.settings;
    check_tls_versions(*min_version, tls.max_version, scope);
    if tls.certificate().is_some() {
        return;
    }
    if identity.is_some() {
        let message = "identity already determines the certificate and which clients are allowed";
        let remedy = "remove either identity, or the files, acme, selfSigned and clientCa";
        return scope.field("identity").report(message, remedy);
    }
    if tls.acme.is_some() {
        let message = "with acme, the sidecar orders the listener's certificates itself";
        let remedy = "remove selfSigned and move your own files to certificates, or remove acme";
        return scope.field("acme").report(message, remedy);
    }
    let set_files = "set certificateFile and keyFile";
    let (message, remedy) = match (&tls.certificate_file, &tls.key_file, self_signed) {
        (None, None, None) => {
            ("no certificate is configured", format!("{set_files}, acme, selfSigned or identity"))
        }
        (_, _, Some(_)) => (
            "selfSigned cannot be combined with certificate files",
            "remove either the files or selfSigned".to_owned(),
        ),
        (Some(_), _, None) => ("the certificate's key is missing", format!("{set_files} together")),
        (None, Some(_), None) => ("the key's certificate is missing", format!("{set_files} together")),
    };
    scope.report(message, remedy);
}

pub(super) fn check_backend_tls(tls: Option<&BackendTls>, scope: &mut FieldScope<'_>) {
    let Some(tls) = tls else { return };
    let BackendTlsSettings { insecure_skip_verify, min_version, max_version, .. } = tls.settings;
    check_tls_versions(min_version, max_version, scope);
    let has_manual_settings =
        tls.ca_file.is_some() || tls.client_certificate.is_some() || insecure_skip_verify;
    if tls.identity.is_some() && has_manual_settings {
        let message = "identity already determines the trusted CAs and the client certificate";
        let remedy = "remove either identity, or caFile, clientCertificate and insecureSkipVerify";
        scope.field("identity").report(message, remedy);
    }
}

fn check_tls_versions(min: TlsVersion, max: TlsVersion, scope: &mut FieldScope<'_>) {
    if min > max {
        scope.field("minVersion").report("must not be newer than maxVersion", "remove one of the two");
    }
}

pub(super) fn check_health_check_schedule(schedule: &CheckSchedule, scope: &mut FieldScope<'_>) {
    check_nonzero(schedule.interval, &mut scope.field("interval"));
    check_nonzero(schedule.timeout, &mut scope.field("timeout"));
}

pub(super) fn check_nonzero(value: impl Into<Option<Duration>>, scope: &mut FieldScope<'_>) {
    if value.into().is_some_and(|value| value.as_std().is_zero()) {
        scope.report("must not be zero", "use a duration such as 5s or 500ms");
    }
}

pub(super) fn check_outlier_detection(rules: &OutlierDetection, scope: &mut FieldScope<'_>) {
    let base = rules.base_ejection_time;
    let max = rules.max_ejection_time;
    let mut scope = scope.field("outlierDetection.baseEjectionTime");
    if base.as_std().is_zero() {
        let remedy = "use a duration such as 30s, or set consecutiveErrors: 0 to disable ejection";
        scope.report("must not be zero", remedy);
    } else if base > max {
        let message = format!("{base} is longer than maxEjectionTime ({max})");
        scope.report(message, "raise maxEjectionTime or lower baseEjectionTime");
    }
}

/// Validates the backend sources in `field`. `listen_address` is rejected as a backend because it would create
/// a loop; pass `None` to allow it.
pub(super) fn check_sources(
    field: &str,
    sources: &[WeightedSource],
    listen_address: Option<&Address>,
    scope: &mut FieldScope<'_>,
) {
    for (index, backend) in sources.iter().enumerate() {
        let mut scope = scope.list_item(field, index);
        match &backend.source {
            BackendSource::Dns(dns) => match (dns.record, dns.port) {
                (DnsRecordType::Addresses, 0) => {
                    scope
                        .field("dns.port")
                        .report("required field is missing", "add port (the port to use for every address)");
                }
                (DnsRecordType::Srv, 1..) => {
                    scope.field("dns.port").report("SRV records already specify their ports", "remove it");
                }
                _ => {}
            },
            BackendSource::Addresses(patterns) => {
                for (index, pattern) in patterns.iter().enumerate() {
                    if let Some(ValueError { message, remedy }) =
                        pattern.check_usable_as_backends(listen_address)
                    {
                        scope.list_item("addresses", index).report(message, remedy);
                    }
                }
            }
            BackendSource::Service(_) | BackendSource::Unresolved(_) => {}
        }
    }
}

/// Reports a duplicate name. `names` maps each name seen so far to its path.
pub(super) fn check_unique_name<'a>(
    name: &'a str,
    kind: &str,
    names: &mut HashMap<&'a str, String>,
    scope: &mut FieldScope<'_>,
) {
    match names.get(name) {
        Some(first) => {
            let message = format!("the name {name:?} is already used by {first}");
            scope.field("name").report(message, format!("give each {kind} a unique name"));
        }
        None => {
            names.insert(name, scope.path().to_owned());
        }
    }
}
