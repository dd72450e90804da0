//! Finds the calls that would fail and the data that would be lost if a pod got another configuration.

use crds::{
    config::{HttpListener, KvStore, PathMatchType, RouteMatch, SidecarConfig, TcpListener},
    names::S3_PORT,
};

use super::{Effect, Finding};

const ADD_CATCH_ALL: &str = "add a route without matches, such as {name: default}";
const LEAVE_S3: &str = "first roll out pods that set AWS_ENDPOINT_URL_S3 to the store's own endpoint";
const KEEP_PORT: &str = "keep it until no client uses it";
const EXPORT_DATA: &str = "save the data first with `kubectl sidecar kv export`";

/// Compares the configuration that a workload has, if any, with the one that it would get.
pub(super) fn compare_configs(old: Option<&SidecarConfig>, new: &SidecarConfig) -> Vec<Finding> {
    let mut findings = Vec::new();
    for listener in &new.http {
        let is_same = |other: &&HttpListener| {
            other.names.captured == listener.names.captured
                && other.port == listener.port
                && (other.port.is_some() || other.address == listener.address)
        };
        let previous = old.and_then(|old| old.http.iter().find(is_same));
        findings.extend(check_routes(previous, listener, old.is_some()));
        findings.extend(previous.and_then(|previous| check_tls(previous, listener)));
        findings.extend(previous.and_then(|previous| check_sessions(previous, listener)));
    }
    if let Some(old) = old {
        findings.extend(new.tcp.iter().filter_map(|listener| check_tcp_default(&old.tcp, listener)));
        findings.extend(check_closed_ports(old, new));
        findings.extend(old.kv.as_ref().and_then(|store| check_store(store, new.kv.as_ref())));
    }
    findings
}

/// Reports requests that would match no route. Without a listener, a running pod's calls all reach the Service.
fn check_routes(old: Option<&HttpListener>, new: &HttpListener, is_running: bool) -> Option<Finding> {
    let matches = route_matches(new);
    let is_served = |old: &RouteMatch| matches.iter().any(|new| covers(new, old));
    if is_served(&RouteMatch::default()) {
        return None;
    }
    let (effect, cause) = match old.map(route_matches) {
        Some(old) => match old.iter().find(|old| !is_served(old))? {
            _ if old.contains(&RouteMatch::default()) => {
                (Effect::Outage, "loses its catch-all route".to_owned())
            }
            lost => (Effect::Outage, format!("no longer routes all requests for {}", lost.path.value)),
        },
        None => {
            let has_calls = is_running && new.names.captured.is_some();
            (if has_calls { Effect::Outage } else { Effect::Warning }, "has no catch-all route".to_owned())
        }
    };
    let message = format!("listener {} {cause}, so requests that match no route would get a 404", new.name);
    Some(Finding::new(effect, message).with_fix(ADD_CATCH_ALL))
}

fn route_matches(listener: &HttpListener) -> Vec<RouteMatch> {
    let mut matches: Vec<_> = listener.routes.iter().flat_map(|route| &route.matches).cloned().collect();
    if listener.routes.is_empty() || listener.routes.iter().any(|route| route.matches.is_empty()) {
        matches.push(RouteMatch::default());
    }
    matches
}

/// Returns `true` if every request that satisfies `narrow` certainly satisfies `wide`.
fn covers(wide: &RouteMatch, narrow: &RouteMatch) -> bool {
    let prefix = wide.path.value.trim_end_matches('/');
    let is_below = narrow.path.kind != PathMatchType::RegularExpression
        && narrow
            .path
            .value
            .strip_prefix(prefix)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let covers_path = match wide.path.kind {
        PathMatchType::PathPrefix => prefix.is_empty() || is_below,
        PathMatchType::RegularExpression => [".*", "/.*"].contains(&prefix.trim_matches(['^', '$'])),
        PathMatchType::Exact => false,
    };
    (covers_path || wide.path == narrow.path)
        && (wide.method.is_none() || wide.method == narrow.method)
        && (wide.grpc_method.is_none() || wide.grpc_method == narrow.grpc_method)
        && wide.headers.iter().all(|header| narrow.headers.contains(header))
        && wide.query_params.iter().all(|parameter| narrow.query_params.contains(parameter))
}

/// Reports TLS that is turned on or off at only one end of a connection.
fn check_tls(old: &HttpListener, new: &HttpListener) -> Option<Finding> {
    let toggled_site = new.sites.iter().find(|site| {
        let mut same = old.sites.iter().filter(|other| other.backends == site.backends).peekable();
        same.peek().is_some() && same.all(|other| other.tls.is_some() != site.tls.is_some())
    });
    let (is_on, peers) = match toggled_site {
        Some(site) => (site.tls.is_some(), format!("the backends of site {}", site.name)),
        None if old.tls.is_some() != new.tls.is_some() => (new.tls.is_some(), "its clients".to_owned()),
        None => return None,
    };
    let state = if is_on { "on" } else { "off" };
    let message =
        format!("listener {} turns TLS {state} for {peers}, so calls would fail until they do too", new.name);
    Some(Finding::new(Effect::Outage, message).with_fix("serve the new protocol on another port first"))
}

fn check_sessions(old: &HttpListener, new: &HttpListener) -> Option<Finding> {
    let accepts_any = |listener: &HttpListener| {
        listener.sites.iter().flat_map(|site| &site.aws_sigv4).any(|signing| signing.any_session_acts_as_pod)
    };
    let message =
        format!("listener {} loses anySessionActsAsPod, so it would deny running pods with IRSA", new.name);
    (accepts_any(old) && !accepts_any(new)).then(|| Finding::new(Effect::Outage, message).with_fix(LEAVE_S3))
}

fn check_tcp_default(old: &[TcpListener], new: &TcpListener) -> Option<Finding> {
    let has_default = |listener: &TcpListener| !listener.backends.is_empty() || !listener.sites.is_empty();
    if has_default(new) || !old.iter().any(|old| old.name == new.name && has_default(old)) {
        return None;
    }
    let message = format!("listener {} would close the connections that match no route", new.name);
    Some(Finding::new(Effect::Outage, message).with_fix("keep its backends next to the routes"))
}

/// Reports the addresses that the sidecar would stop serving. Calls to a captured name pass through instead.
fn check_closed_ports(old: &SidecarConfig, new: &SidecarConfig) -> Vec<Finding> {
    let mut closed = Vec::new();
    for listener in old.listeners().filter(|listener| !listener.is_captured) {
        let is_served = new.listeners().any(|other| {
            let is_wildcard = other.address.ip().is_some_and(|ip| ip.is_unspecified());
            !other.is_captured
                && (other.port, other.is_udp()) == (listener.port, listener.is_udp())
                && (other.address == listener.address || is_wildcard)
        });
        if !is_served {
            let port = if listener.port == 0 { String::new() } else { format!(" port {}", listener.port) };
            let fix = if listener.port == S3_PORT { LEAVE_S3 } else { KEEP_PORT };
            closed
                .push((format!("listener {} stops serving {}{port}", listener.name, listener.address), fix));
        }
    }
    if let (Some(old), Some(new)) = (&old.kv, &new.kv) {
        let ports = old.settings.client_ports().filter(|port| !new.settings.uses_port(*port));
        closed.extend(ports.map(|port| (format!("the store stops serving port {port}"), KEEP_PORT)));
    }
    let describe = |(cause, fix)| {
        Finding::new(Effect::Outage, format!("{cause}, so connections to it would be refused")).with_fix(fix)
    };
    closed.into_iter().map(describe).collect()
}

/// Reports the loss of a store's data. A new pod gets the data only from the peers in its group.
pub(super) fn check_store(old: &KvStore, new: Option<&KvStore>) -> Option<Finding> {
    let name = store_name(old);
    let (message, fix) = match new {
        None => (
            format!("new pods would have no store, so a restart would lose the data of store {name}"),
            format!("keep kv, or {EXPORT_DATA}"),
        ),
        Some(new) if new.group != old.group => (
            format!(
                "new pods would join store {}, so a restart would lose the data of store {name}",
                store_name(new)
            ),
            format!("set `kv.name: {name}` in their policy, or {EXPORT_DATA}"),
        ),
        Some(new) if new.settings.max_size.bytes() < old.settings.max_size.bytes() => (
            format!(
                "kv.maxSize falls from {} to {}, so new pods could not hold all the data of store {name} if it has more",
                old.settings.max_size, new.settings.max_size
            ),
            format!("compare it with `kubectl sidecar top`, or {EXPORT_DATA}"),
        ),
        Some(_) => return None,
    };
    Some(Finding::new(Effect::DataLoss, message).with_fix(fix))
}

pub(super) fn store_name(store: &KvStore) -> &str {
    store.group.split_once('/').map_or(&store.group, |(_, name)| name)
}
