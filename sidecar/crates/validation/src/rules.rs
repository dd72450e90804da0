//! Cross-field validation rules that the schema cannot express.

use std::{collections::HashMap, net::SocketAddr};

use crds::config::{
    AwsCredentials, BalanceAlgorithm, HTTP2_WINDOW_RANGE, HealthCheck, Http2Settings, HttpListener,
    HttpSettings, HttpTimeouts, MIN_PING_INTERVAL, Site,
};
use serde_json::Value;

use super::{
    Problem, acme, cache,
    common::{
        check_backend_tls, check_health_check_schedule, check_listener_tls, check_nonzero,
        check_outlier_detection, check_sources, check_unique_name,
    },
    field_scope::FieldScope,
    kv, l4,
    listeners::{AnyListener, ListenerSet},
    middleware, route_rules, sockets,
};

/// Rejects an `http://` identity issuer, because an on-path attacker could steal the token and impersonate
/// the sidecar. This checks the raw value, so it also works if other fields fail to deserialize.
pub(super) fn check_identity_issuer_uses_https(value: &Value) -> Option<Problem> {
    let issuer = value.get("identity")?.get("issuer")?.as_str()?;
    let is_plaintext = issuer.starts_with("http://");
    is_plaintext
        .then(|| Problem::for_field("identity.issuer", "tokens are only sent over TLS", "use an https URL"))
}

/// Checks that the session duration is in the range that token exchange services (STS) accept.
pub(super) fn check_aws_credentials(credentials: &AwsCredentials) -> Option<Problem> {
    let seconds = credentials.settings.duration.as_std().as_secs();
    let message = format!("{} is out of range", credentials.settings.duration);
    let is_out_of_range = !(15 * 60..=12 * 3600).contains(&seconds);
    is_out_of_range.then(|| {
        Problem::for_field("awsCredentials.duration", message, "use a duration from 15m to 12h, such as 1h")
    })
}

/// Validates all listeners that were deserialized, and the key-value store.
pub(super) fn check_listeners(listeners: &ListenerSet<'_>, admin_address: SocketAddr) -> Vec<Problem> {
    let mut problems = Vec::new();
    sockets::check_sockets(listeners, admin_address, &mut problems);
    acme::check_acme(listeners, &mut problems);
    for (listener, view) in &listeners.entries {
        let scope = &mut FieldScope::new(view.field_path(), &mut problems);
        match listener {
            AnyListener::Http(listener) => check_http_listener(listener, scope),
            AnyListener::Tcp(listener) => l4::check_tcp_listener(listener, scope),
            AnyListener::Udp(listener) => l4::check_udp_listener(listener, scope),
        }
    }
    if let Some(store) = listeners.kv {
        kv::check_kv_store(store, &mut FieldScope::new("kv", &mut problems));
    }
    problems
}

pub(super) fn check_http_listener(listener: &HttpListener, scope: &mut FieldScope<'_>) {
    if let Some(tls) = &listener.tls {
        check_listener_tls(tls, &mut scope.field("tls"));
    }
    let settings = &listener.settings;
    check_health(&settings.health, &mut scope.field("health"));
    check_timeouts(&settings.timeouts, &mut scope.field("timeouts"));
    check_http2(&settings.http2, &mut scope.field("http2"));
    check_hash_header(settings, &mut scope.field("hashHeader"));
    check_outlier_detection(&settings.outlier_detection, scope);
    middleware::check_middleware(listener, scope);
    cache::check_cache(listener, &mut scope.field("cache"));
    route_rules::check_routes(listener, scope);
    let listen_address = listener.view(0).address_causing_proxy_loop();
    let mut names = HashMap::new();
    for (index, Site { name, backends, tls, .. }) in listener.sites.iter().enumerate() {
        let scope = &mut scope.list_item("sites", index);
        check_unique_name(name, "site", &mut names, scope);
        check_backend_tls(tls.as_ref(), &mut scope.field("tls"));
        check_sources("backends", backends, listen_address.as_ref(), scope);
    }
}

fn check_health(health: &HealthCheck, scope: &mut FieldScope<'_>) {
    check_health_check_schedule(&health.schedule, scope);
    let has_host = health.host.is_some() && health.grpc.is_none();
    for (field, set) in [("lastSitePath", health.last_site_path.is_some()), ("host", has_host)] {
        if set && health.path.is_none() {
            let message = "has no effect without path, because the health check is then a TCP connect";
            scope.field(field).report(message, "add the path to use for health checks");
        }
    }
}

fn check_timeouts(timeouts: &HttpTimeouts, scope: &mut FieldScope<'_>) {
    check_nonzero(timeouts.connect, &mut scope.field("connect"));
    check_nonzero(timeouts.first_byte, &mut scope.field("firstByte"));
    check_nonzero(timeouts.idle, &mut scope.field("idle"));
    check_nonzero(timeouts.total, &mut scope.field("total"));
}

fn check_http2(settings: &Http2Settings, scope: &mut FieldScope<'_>) {
    let windows =
        [("streamWindow", settings.stream_window()), ("connectionWindow", settings.connection_window())];
    for (field, bytes) in windows {
        if !HTTP2_WINDOW_RANGE.contains(&bytes) {
            scope.field(field).report("the window is out of range", "use a size from 64Ki to 1Gi");
        }
    }
    if let Some(interval) = settings.ping_interval.filter(|interval| *interval < MIN_PING_INTERVAL) {
        let remedy = format!("use at least {MIN_PING_INTERVAL}, or remove it to disable keepalive PINGs");
        scope.field("pingInterval").report(format!("{interval} is too short"), remedy);
    }
    check_nonzero(settings.ping_timeout, &mut scope.field("pingTimeout"));
}

fn check_hash_header(settings: &HttpSettings, hash_header: &mut FieldScope<'_>) {
    let by_hash = settings.balance == BalanceAlgorithm::HeaderHash;
    if by_hash && settings.hash_header.is_none() {
        let remedy = "set the header to hash, such as X-Tenant";
        hash_header.report("required when balance is HeaderHash", remedy);
    }
    if !by_hash && settings.hash_header.is_some() {
        hash_header
            .report("only used when balance is HeaderHash", "set balance: HeaderHash, or remove hashHeader");
    }
}
