//! Downgrades the route, template and site settings that need configuration version 5.

use super::{
    BackendRef, BackendSource, HttpListener, HttpRoute, L4Site, RouteFilter, RouteMatch, SidecarConfig, Site,
    UnresolvedBackend, WeightedSource,
};

pub(super) const VERSION: u32 = 5;

/// Name of the site that answers requests with 500, instead of serving them without their filters.
const UNSUPPORTED_FILTER_SITE: &str = "(too-old)";

/// A file that never exists. An older sidecar reads it instead of a key prefix, so that it keeps the last
/// rendered file and reports this path as missing.
const UNSUPPORTED_PREFIX_FILE: &str = "/sidecar-is-too-old-for-prefix/recreate-the-pod";

/// Returns `true` if the configuration has any setting that [`downgrade`] changes.
pub(super) fn is_required(config: &SidecarConfig) -> bool {
    let is_new_route = |route: &HttpRoute| {
        route.session_persistence.is_some()
            || route.filters.iter().any(is_cors)
            || route.backend_refs.iter().any(|backend| !backend.filters.is_empty())
            || route.matches.iter().any(|route_match| route_match.grpc_method.is_some())
    };
    let mut templates = config.files.iter().flat_map(|files| &files.items).flat_map(|item| &item.template);
    config.http.iter().flat_map(|listener| &listener.routes).any(is_new_route)
        || config.tcp.iter().any(|listener| !listener.sites.is_empty())
        || config.udp.iter().any(|listener| !listener.sites.is_empty())
        || templates.any(|template| {
            template.quiet_period.is_some()
                || template.values.iter().any(|value| value.prefix.is_some() || value.default.is_some())
        })
}

pub(super) fn downgrade(config: &mut SidecarConfig) {
    config.http.iter_mut().for_each(downgrade_routes);
    for listener in &mut config.tcp {
        keep_first_site(&mut listener.sites, &mut listener.backends);
    }
    for listener in &mut config.udp {
        keep_first_site(&mut listener.sites, &mut listener.backends);
    }
    let items = config.files.iter_mut().flat_map(|files| &mut files.items);
    for template in items.flat_map(|item| &mut item.template) {
        template.quiet_period = None;
        for value in &mut template.values {
            value.default = None;
            if value.prefix.take().is_some() {
                value.source.file = Some(UNSUPPORTED_PREFIX_FILE.to_owned());
            }
        }
    }
}

/// Removes the new route settings. Requests that depend on a filter fail, because the filter may remove
/// credentials or restrict origins.
fn downgrade_routes(listener: &mut HttpListener) {
    let unsupported = |weight| BackendRef::for_site(UNSUPPORTED_FILTER_SITE.to_owned(), weight);
    let mut has_unsupported_filter = false;
    for route in &mut listener.routes {
        route.session_persistence = None;
        route.matches.iter_mut().for_each(RouteMatch::convert_grpc_method_to_path);
        let filtered = route.backend_refs.extract_if(.., |backend| !backend.filters.is_empty());
        let filtered_weight = filtered.map(|backend| backend.weight).reduce(u32::saturating_add);
        route.backend_refs.extend(filtered_weight.map(unsupported));
        has_unsupported_filter |= filtered_weight.is_some();
        // `replacePrefixMatch` is invalid once a gRPC method match has become a regular expression.
        let is_invalid = |index| route.describe_invalid_filter_in(&route.filters, index).is_some();
        if route.filters.iter().any(is_cors) || (0..route.filters.len()).any(is_invalid) {
            route.filters.clear();
            route.backend_refs = vec![unsupported(1)];
            has_unsupported_filter = true;
        }
    }
    if has_unsupported_filter {
        let unresolved = UnresolvedBackend {
            what: "filters".to_owned(),
            message: "this pod's sidecar is too old to support CORS filters, filters in backendRefs, and \
                      replacePrefixMatch with grpcMethod: recreate the pod to get a newer sidecar"
                .to_owned(),
            invalid: true,
        };
        let mut site = Site::new(UNSUPPORTED_FILTER_SITE, vec![BackendSource::Unresolved(unresolved).into()]);
        site.settings.only_by_route = true;
        listener.sites.push(site);
    }
}

/// Replaces the sites with the backends of the first one, which receives the traffic unless it is down.
fn keep_first_site(sites: &mut Vec<L4Site>, backends: &mut Vec<WeightedSource>) {
    if let Some(first) = std::mem::take(sites).into_iter().next() {
        *backends = first.backends;
    }
}

fn is_cors(filter: &RouteFilter) -> bool {
    filter.cors.is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the configuration as a version 4 sidecar gets it.
    fn downgraded(config: Value) -> Value {
        let config: SidecarConfig = serde_json::from_value(config).unwrap();
        assert_eq!((config.required_version(), &config.for_version(5)), (5, &config));
        let older = config.for_version(4);
        assert!(older.required_version() <= 4 && older.for_version(4) == older);
        serde_json::to_value(older).unwrap()
    }

    #[test]
    fn older_sidecars_never_skip_filters() {
        let remove =
            json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": ["Cookie"]}});
        let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/v2"});
        let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"path": path}});
        let unsupported = json!({"name": UNSUPPORTED_FILTER_SITE});
        let converted = json!([{"path": {"type": "RegularExpression", "value": "/[^/]+/(?:Get)"}}]);
        for (route, expected) in [
            (
                json!({"name": "r", "backendRefs": [{"name": "a", "filters": [remove]}, {"name": "b"}]}),
                json!({"name": "r", "backendRefs": [{"name": "b"}, unsupported]}),
            ),
            (
                json!({"name": "r", "filters": [{"type": "CORS", "cors": {}}]}),
                json!({"name": "r", "backendRefs": [unsupported]}),
            ),
            (json!({"name": "r", "sessionPersistence": {}}), json!({"name": "r"})),
            (
                json!({"name": "r", "matches": [{"grpcMethod": "Get"}]}),
                json!({"name": "r", "matches": converted}),
            ),
            (
                json!({"name": "r", "matches": [{"grpcMethod": "Get"}], "filters": [rewrite]}),
                json!({"name": "r", "matches": converted, "backendRefs": [unsupported]}),
            ),
        ] {
            let older =
                downgraded(json!({"http": [{"name": "a", "port": 1, "sites": [], "routes": [route]}]}));
            assert_eq!(older["http"][0]["routes"][0], expected);
            let has_placeholder = older["http"][0]["sites"][0]["name"] == UNSUPPORTED_FILTER_SITE;
            assert_eq!(has_placeholder, expected.get("backendRefs").is_some());
        }
    }

    #[test]
    fn older_sidecars_use_first_site() {
        let first = json!([{"addresses": ["10.0.0.1:53"]}]);
        let sites = json!([{"name": "a", "backends": first}, {"name": "b", "backends": [{"addresses": ["10.0.0.2:53"]}]}]);
        for kind in ["tcp", "udp"] {
            let older = downgraded(json!({kind: [{"name": "a", "port": 1, "sites": sites}]}));
            assert_eq!((&older[kind][0]["backends"], older[kind][0].get("sites")), (&first, None));
        }
    }

    #[test]
    fn older_sidecars_keep_template_item() {
        let values = json!([{"name": "a", "prefix": "/a/"}, {"name": "b", "key": "/b", "default": ""}]);
        let item = json!({"path": "a", "template": {"text": "a", "values": values, "quietPeriod": "1s"}});
        let older = downgraded(json!({"files": {"directory": "/a", "items": [item]}}));
        let values = json!([{"name": "a", "file": UNSUPPORTED_PREFIX_FILE}, {"name": "b", "key": "/b"}]);
        assert_eq!(older["files"]["items"][0]["template"], json!({"text": "a", "values": values}));
    }
}
