//! Validation of TCP and UDP listeners.

use std::collections::HashMap;

use crds::{
    config::{
        BackendSource, L4BalanceAlgorithm, L4Site, PlainTextPolicy, ServerCheck, TCP_CHECK_TYPES,
        TcpListener, TcpSettings, UDP_CHECK_TYPES, UdpCheck, UdpListener, WeightedSource, join_with_or,
    },
    units::Address,
};

use super::{
    common::{self, check_nonzero, check_sources, check_unique_name},
    field_scope::FieldScope,
};

/// The reserved route name for a TCP listener's default backends, which are listed outside its routes.
pub const DEFAULT_ROUTE_NAME: &str = "all";

pub(super) fn check_tcp_listener(listener: &TcpListener, scope: &mut FieldScope<'_>) {
    if let Some(tls) = &listener.tls {
        common::check_listener_tls(&tls.settings, &mut scope.field("tls"));
        if tls.plain_text == PlainTextPolicy::Allow && tls.start_tls.is_none() {
            let message = "plainText requires startTls";
            scope.field("tls.plainText").report(message, "set startTls too, or remove it");
        }
    }
    if let Some(tls) = &listener.backend_tls {
        common::check_backend_tls(Some(&tls.settings), &mut scope.field("backendTls"));
    }
    check_sni_routes(listener, scope);
    check_health(&listener.health, &mut scope.field("health"));
    check_health_transport(&listener.health, TCP_CHECK_TYPES, "udp", scope);
    let settings = &listener.settings;
    common::check_outlier_detection(&settings.outlier_detection, scope);
    for (field, value) in [
        ("timeouts.connect", settings.timeouts.connect),
        ("keepAlive.after", settings.keep_alive.after),
        ("keepAlive.interval", settings.keep_alive.interval),
        ("backendLimits.queueTimeout", settings.backend_limits.queue_timeout),
    ] {
        check_nonzero(value, &mut scope.field(field));
    }
    check_nonzero(settings.timeouts.user, &mut scope.field("timeouts.user"));
    check_rebalance(settings, scope);
    let listen_address = listener.view(0).address_causing_proxy_loop();
    check_sites(&listener.sites, &listener.backends, scope, |backends, scope| {
        check_sources("backends", backends, listen_address.as_ref(), scope);
    });
}

/// Validates a listener's sites, and calls `check_set` for each of its backend sets.
fn check_sites(
    sites: &[L4Site],
    backends: &[WeightedSource],
    scope: &mut FieldScope<'_>,
    check_set: impl Fn(&[WeightedSource], &mut FieldScope<'_>),
) {
    if !sites.is_empty() && !backends.is_empty() {
        scope.field("backends").report("cannot be combined with sites", "move the backends into a site");
    }
    check_set(backends, scope);
    let mut names = HashMap::new();
    for (index, site) in sites.iter().enumerate() {
        let mut scope = scope.list_item("sites", index);
        check_unique_name(&site.name, "site", &mut names, &mut scope);
        if site.name == DEFAULT_ROUTE_NAME {
            let message = format!("{DEFAULT_ROUTE_NAME:?} is reserved for listeners without sites");
            scope.field("name").report(message, "rename the site");
        }
        check_set(&site.backends, &mut scope);
    }
}

fn check_sni_routes(listener: &TcpListener, scope: &mut FieldScope<'_>) {
    if listener.routes.is_empty() && !listener.has_default_backends() {
        scope.field("backends").report("no backends are configured", "add at least one backend source");
    }
    let incompatible = [
        ("tls", listener.tls.is_some()),
        ("backendTls", listener.backend_tls.is_some()),
        ("protocol", listener.settings.protocol.is_some()),
        ("rebalance", listener.settings.rebalance.is_some()),
    ];
    for (field, _) in incompatible.iter().filter(|(_, set)| *set && !listener.routes.is_empty()) {
        scope.field(field).report(
            "cannot be combined with routes, which require TLS passthrough",
            "remove either this field or routes",
        );
    }
    let listen_address = listener.view(0).address_causing_proxy_loop();
    let mut names = HashMap::new();
    let mut route_by_server_name = HashMap::new();
    for (index, route) in listener.routes.iter().enumerate() {
        let mut scope = scope.list_item("routes", index);
        check_unique_name(&route.name, "route", &mut names, &mut scope);
        if route.name == DEFAULT_ROUTE_NAME {
            let message = format!("{DEFAULT_ROUTE_NAME:?} is reserved for backends that belong to no route");
            scope.field("name").report(message, "rename the route");
        }
        for (index, name) in route.server_names.iter().enumerate() {
            if let Some(first) = route_by_server_name.insert(name, &route.name) {
                let message = format!("{name} is already used by route {first:?}");
                scope.list_item("serverNames", index).report(message, "list each name in only one route");
            }
        }
        check_sources("backends", &route.backends, listen_address.as_ref(), &mut scope);
    }
}

pub(super) fn check_udp_listener(listener: &UdpListener, scope: &mut FieldScope<'_>) {
    if let Some(check) = &listener.health {
        check_health(check, &mut scope.field("health"));
        check_health_transport(check, UDP_CHECK_TYPES, "tcp", scope);
    }
    check_nonzero(listener.settings.session_timeout, &mut scope.field("sessionTimeout"));
    if listener.backends.is_empty() && listener.sites.is_empty() {
        scope.field("backends").report("no backends are configured", "add at least one backend source");
    }
    let listen_address = listener.view(0).address_causing_proxy_loop();
    check_sites(&listener.sites, &listener.backends, scope, |backends, scope| {
        check_sources("backends", backends, listen_address.as_ref(), scope);
        check_no_unix_sockets(backends, scope);
    });
}

fn check_no_unix_sockets(backends: &[WeightedSource], scope: &mut FieldScope<'_>) {
    for (index, backend) in backends.iter().enumerate() {
        let is_unix = |address: &Address| address.ip().is_none();
        let BackendSource::Addresses(patterns) = &backend.source else { continue };
        let patterns = patterns.iter().enumerate();
        for (address, _) in patterns.filter(|(_, pattern)| pattern.addresses().iter().any(is_unix)) {
            let message = "UDP backends cannot be Unix sockets";
            let remedy = "use an address such as 10.0.0.1:53";
            scope.list_item("backends", index).list_item("addresses", address).report(message, remedy);
        }
    }
}

fn check_rebalance(settings: &TcpSettings, scope: &mut FieldScope<'_>) {
    let Some(rebalance) = &settings.rebalance else { return };
    check_nonzero(rebalance.quiet, &mut scope.field("rebalance.quiet"));
    if settings.balance == L4BalanceAlgorithm::SourceHash {
        let message = "has no effect with balance: SourceHash, which sends a client back to the same backend";
        scope.field("rebalance").report(message, "remove it, or change balance");
    }
}

/// Reports health check types of the wrong transport, such as a UDP check on a TCP listener.
fn check_health_transport(
    check: &ServerCheck,
    supported: &[&str],
    other_transport: &str,
    scope: &mut FieldScope<'_>,
) {
    for check_type in
        check.configured_types().into_iter().filter(|check_type| !supported.contains(check_type))
    {
        let message = format!("this health check type is only for {other_transport} listeners");
        let remedy = format!("use {}, or a plain connect check", join_with_or(supported));
        scope.field("health").field(check_type).report(message, remedy);
    }
}

fn check_health(check: &ServerCheck, scope: &mut FieldScope<'_>) {
    common::check_health_check_schedule(&check.schedule, scope);
    let check_types = check.configured_types();
    if check_types.len() > 1 {
        scope.report(
            format!("{} health check types are configured: {}", check_types.len(), check_types.join(", ")),
            "keep only one",
        );
    }
    if let Some(tls) = &check.tls {
        common::check_backend_tls(Some(tls), &mut scope.field("tls"));
        if check.udp.is_some() {
            scope.field("tls").report("UDP checks cannot use TLS", "remove either tls or udp");
        }
    }
    if let Some(redis) = check.redis.as_ref().filter(|redis| redis.user.is_some())
        && redis.password.path.is_none()
    {
        scope.field("redis.user").report("the user has no password", "add passwordFile");
    }
    if let Some(udp) = &check.udp {
        check_udp_probe(udp, &mut scope.field("udp"));
    }
}

fn check_udp_probe(check: &UdpCheck, scope: &mut FieldScope<'_>) {
    if check.payload().is_none() {
        let message = match check.send {
            None => "no payload to send is configured",
            Some(_) => "both send and sendHex are set",
        };
        scope.report(message, "set exactly one of send (a string) and sendHex");
    }
    if check.expect.is_some() && check.expect_hex.is_some() {
        scope.report("the expected reply is specified twice", "remove either expect or expectHex");
    }
}
