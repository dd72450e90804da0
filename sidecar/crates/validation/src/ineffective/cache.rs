//! Ineffective settings of a listener's cache.

use std::net::IpAddr;

use crds::{
    config::{AddressingStyle, Cache, CacheSettings, HttpListener, HttpRoute},
    units::HttpUrl,
};

use super::routes::uses_failover;
use crate::field_scope::FieldScope;

pub(super) fn check_cache(listener: &HttpListener, scope: &mut FieldScope<'_>) {
    let Some(cache) = &listener.cache else { return };
    let settings = &cache.settings;
    match &settings.endpoint {
        Some(endpoint) => check_bucket(cache, endpoint, scope),
        None => check_without_bucket(cache, scope),
    }
    if let Some(local) = settings.local.as_ref().filter(|local| local.capacity.bytes() == 0) {
        let fields = [("local.directory", local.directory.is_some())];
        scope.report_unused(&fields, "with local.capacity: 0", "raise local.capacity");
    }
    if settings.revalidation_interval().is_none() {
        let fields = [("immutable", !settings.immutable.is_empty())];
        scope.report_unused(&fields, "without revalidateAfter", "set revalidateAfter");
    }
    if cache.group.is_none() {
        scope.report_unused(&[("zones", settings.zones.is_some())], "without group", "add a group");
    }
    if settings.timeout.as_std().is_zero() {
        scope
            .field("timeout")
            .report("reads from the cache time out at once", "use a duration such as 250ms");
    }
    if !listener.routes.is_empty() && !listener.routes.iter().any(uses_cache) {
        let message =
            "has no effect, because every route chooses its own sites, changes the request or redirects";
        scope.report(message, "add a route without backendRefs and such filters, or remove the cache");
    }
}

fn uses_cache(route: &HttpRoute) -> bool {
    uses_failover(route)
        && route
            .filters
            .iter()
            .all(|filter| filter.url_rewrite.is_none() && filter.request_header_modifier.is_none())
}

fn check_without_bucket(cache: &Cache, scope: &mut FieldScope<'_>) {
    let settings = &cache.settings;
    if let Some(capacity) = &settings.capacity {
        let remedy = format!("to size the disk, replace it with local.capacity: {capacity}");
        scope.field("capacity").report("has no effect without bucket", remedy);
    }
    let defaults = CacheSettings::default();
    let fields = [
        ("region", settings.region != defaults.region),
        ("addressing", settings.addressing != defaults.addressing),
        ("minSize", settings.min_size != defaults.min_size),
        ("maxSize", settings.max_size != defaults.max_size),
        ("caFile", cache.ca_file.is_some()),
    ];
    scope.report_unused(&fields, "without bucket", "configure a bucket");
}

fn check_bucket(cache: &Cache, endpoint: &HttpUrl, scope: &mut FieldScope<'_>) {
    let settings = &cache.settings;
    if !endpoint.is_secure() {
        let fields = [("caFile", cache.ca_file.is_some())];
        scope.report_unused(&fields, "with an http endpoint", "use an https URL");
    }
    if endpoint.host().trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        let fields = [("addressing", settings.addressing == AddressingStyle::VirtualHost)];
        scope.report_unused(&fields, "with an IP address in endpoint", "use a host name");
    }
    for (field, limit) in [("maxSize", &settings.max_size), ("capacity", &settings.bucket_capacity())] {
        if limit.bytes() < settings.min_size.bytes() {
            let message =
                format!("is less than minSize ({}), so the bucket keeps nothing", settings.min_size);
            scope.field(field).report(message, "raise it, or lower minSize");
        }
    }
}
