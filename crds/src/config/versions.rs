//! Downgrades a configuration for older sidecars, which would ignore fields that they do not know.

use super::{
    AnchoredRegex, Authentication, BASE_CONFIG_VERSION, BackendSource, BalanceAlgorithm, FieldMatchType,
    HttpListener, HttpRoute, NEWEST_CONFIG_VERSION, PathMatch, PathMatchType, RateLimitScope, SidecarConfig,
    Site, TcpListener, UnresolvedBackend, WeightedSource,
    identity::{http_needs_identity, tcp_needs_identity},
    version5, version6, version7, version8,
};

/// The first configuration version that supports workload identities.
const IDENTITY_MIN_CONFIG_VERSION: u32 = 2;
/// The first configuration version that supports HTTP routes and listeners that intercept a host name.
const ROUTES_MIN_CONFIG_VERSION: u32 = 3;
/// The first configuration version that supports trusted proxies, logins, file templates and directories, and
/// AWS credentials.
const TRUSTED_PROXIES_MIN_CONFIG_VERSION: u32 = 4;
/// The first configuration version that supports `retry` in routes. Older sidecars reject a listener if one
/// of its routes has an unknown field. They only log unknown fields of the listener itself, so `retries` and
/// `http2` need no new version.
const ROUTE_RETRY_MIN_CONFIG_VERSION: u32 = 5;

const _: () = assert!(version8::VERSION == NEWEST_CONFIG_VERSION);

/// The first configuration version in which a Service in a TCP route may have a fallback address or session
/// affinity. Only routes need this version: elsewhere, older sidecars log and ignore these fields.
const TCP_ROUTE_FALLBACK_MIN_CONFIG_VERSION: u32 = 5;

/// The first configuration version that supports the full RE2 syntax. Older sidecars reject the entire
/// configuration if one pattern does not compile.
const FULL_RE2_MIN_CONFIG_VERSION: u32 = 5;

/// The first configuration version that supports a cache on disk, `revalidateAfter` and `PathHash`. Older
/// sidecars reject a cache without a bucket, and an unknown algorithm.
const DISK_CACHE_MIN_CONFIG_VERSION: u32 = 5;

/// The first configuration version that supports the mesh.
const MESH_MIN_CONFIG_VERSION: u32 = 5;

/// The first configuration version that supports custom OIDC endpoints, parameters, claims and bearer tokens.
/// Older sidecars would ignore them and admit different users.
const CUSTOM_OIDC_MIN_CONFIG_VERSION: u32 = 5;

/// A pattern that never matches, substituted for patterns that older sidecars cannot compile.
const NEVER_MATCHING_PATTERN: &str = r"\b\B";

/// Implements [`SidecarConfig::required_version`].
pub(super) fn required_version(config: &SidecarConfig) -> u32 {
    let captured =
        config.listeners().any(|listener| listener.is_captured).then_some(ROUTES_MIN_CONFIG_VERSION);
    let files = config.files.iter().flat_map(|files| &files.items);
    let composite = files
        .filter_map(|item| item.is_template_or_directory().then_some(TRUSTED_PROXIES_MIN_CONFIG_VERSION));
    let mut health = config.http.iter().map(|listener| &listener.settings.health);
    let grpc = health
        .any(|health| health.grpc.is_some() && health.host.is_some())
        .then_some(TRUSTED_PROXIES_MIN_CONFIG_VERSION);
    let http = config.http.iter().map(required_version_for_http);
    let tcp = config.tcp.iter().map(required_version_for_tcp);
    let aws_credentials = config.aws_credentials.as_ref().map(|_| TRUSTED_PROXIES_MIN_CONFIG_VERSION);
    let routes = || config.http.iter().flat_map(|listener| &listener.routes);
    let split = routes().any(HttpRoute::splits_by_user).then_some(TRUSTED_PROXIES_MIN_CONFIG_VERSION);
    let retry = routes().any(|route| route.retry.is_some()).then_some(ROUTE_RETRY_MIN_CONFIG_VERSION);
    let features =
        captured.into_iter().chain(composite).chain(grpc).chain(aws_credentials).chain(split).chain(retry);
    let re2 = config.http.iter().any(needs_full_re2).then_some(FULL_RE2_MIN_CONFIG_VERSION);
    let disk_cache =
        config.http.iter().any(uses_disk_cache_features).then_some(DISK_CACHE_MIN_CONFIG_VERSION);
    let mesh = config.mesh.as_ref().map(|_| MESH_MIN_CONFIG_VERSION);
    let features = features.chain(disk_cache).chain(mesh);
    let features = features.chain(version5::is_required(config).then_some(version5::VERSION));
    let features = features.chain(version6::is_required(config).then_some(version6::VERSION));
    let features = features.chain(version7::is_required(config).then_some(version7::VERSION));
    let features = features.chain(version8::is_required(config).then_some(version8::VERSION));
    http.chain(tcp).chain(features).chain(re2).max().unwrap_or(BASE_CONFIG_VERSION)
}

/// Implements [`SidecarConfig::for_version`].
pub(super) fn downgrade(original: &SidecarConfig, version: u32) -> SidecarConfig {
    let mut config = match version < ROUTES_MIN_CONFIG_VERSION {
        true => original.filter_listeners(|listener| !listener.is_captured),
        false => original.clone(),
    };
    if version < MESH_MIN_CONFIG_VERSION {
        config.mesh = None;
    }
    if version < version8::VERSION {
        version8::downgrade(&mut config);
    }
    if version < version7::VERSION {
        version7::downgrade(&mut config);
    }
    if version < version6::VERSION {
        version6::downgrade(&mut config);
    }
    if version < version5::VERSION {
        version5::downgrade(&mut config);
    }
    if version < IDENTITY_MIN_CONFIG_VERSION {
        config.http.retain(|listener| !http_needs_identity(listener));
        config.tcp.retain(|listener| !tcp_needs_identity(listener));
    }
    if let Some(files) = config.files.as_mut().filter(|_| version < TRUSTED_PROXIES_MIN_CONFIG_VERSION) {
        // Drop templates and directories, because older sidecars would reject the entire configuration if it
        // contained one.
        files.items.retain(|item| !item.is_template_or_directory());
    }
    if version < TRUSTED_PROXIES_MIN_CONFIG_VERSION {
        config.aws_credentials = None;
    }
    for health in config.http.iter_mut().map(|listener| &mut listener.settings.health) {
        // Older sidecars ignore `grpc`. They would then see `host` without `path` and reject the entire
        // configuration, so clear both fields.
        if version < TRUSTED_PROXIES_MIN_CONFIG_VERSION && health.grpc.is_some() {
            (health.grpc, health.host) = (None, None);
        }
    }
    if version < TRUSTED_PROXIES_MIN_CONFIG_VERSION {
        // Older sidecars would reject `splitBy.user`. Fall back to a random split, which preserves the
        // weights.
        let routes = config.http.iter_mut().flat_map(|listener| &mut listener.routes);
        routes.filter(|route| route.splits_by_user()).for_each(|route| route.split_by = None);
    }
    if version < ROUTE_RETRY_MIN_CONFIG_VERSION {
        let routes = config.http.iter_mut().flat_map(|listener| &mut listener.routes);
        routes.for_each(|route| route.retry = None);
    }
    if version < DISK_CACHE_MIN_CONFIG_VERSION {
        config.http.iter_mut().for_each(remove_disk_cache_features);
    }
    if version < FULL_RE2_MIN_CONFIG_VERSION {
        let patterns = config.http.iter_mut().flat_map(regex_patterns_mut);
        for pattern in patterns.filter(|pattern| !AnchoredRegex::compiles_on_older_sidecars(pattern)) {
            NEVER_MATCHING_PATTERN.clone_into(pattern);
        }
    }
    if version < TCP_ROUTE_FALLBACK_MIN_CONFIG_VERSION {
        let routes = config.tcp.iter_mut().flat_map(|listener| &mut listener.routes);
        for service in routes.flat_map(|route| &mut route.backends).filter_map(WeightedSource::service_mut) {
            service.session_affinity_timeout = None;
            service.cluster_address = None;
            service.headless_dns = None;
            service.endpoints_optional = false;
        }
    }
    for listener in config.http.iter_mut().filter(|listener| required_version_for_http(listener) > version) {
        let missing = match (uses_login_features(listener), required_version_for_http(listener)) {
            (true, _) => "this authentication configuration",
            (false, TRUSTED_PROXIES_MIN_CONFIG_VERSION) => "trustedProxies and proxyProtocol",
            (false, _) => "routes",
        };
        if uses_login_features(listener) {
            // The downgrade removes authentication. Also disable the MinIO sidekick endpoints, which would
            // otherwise be open to everyone.
            (listener.authentication, listener.settings.sidekick) = Default::default();
            listener.settings.rate_limits.clear();
        }
        listener.routes.clear();
        (listener.settings.trusted_proxies, listener.settings.proxy_protocol) = Default::default();
        listener.sites = vec![placeholder_site_for_unsupported_feature(missing)];
    }
    config
}

fn required_version_for_http(listener: &HttpListener) -> u32 {
    let oidc = listener.authentication.as_ref().and_then(|settings| settings.oidc.as_ref());
    if oidc.is_some_and(|oidc| oidc.uses_version_5_fields()) {
        return CUSTOM_OIDC_MIN_CONFIG_VERSION;
    }
    let is_behind_proxies =
        !listener.settings.trusted_proxies.is_empty() || listener.settings.proxy_protocol.accept;
    let has_routes =
        !listener.routes.is_empty() || listener.sites.iter().any(|site| site.settings.only_by_route);
    match (is_behind_proxies || uses_login_features(listener), has_routes, http_needs_identity(listener)) {
        (true, _, _) => TRUSTED_PROXIES_MIN_CONFIG_VERSION,
        (false, true, _) => ROUTES_MIN_CONFIG_VERSION,
        (false, false, true) => IDENTITY_MIN_CONFIG_VERSION,
        (false, false, false) => BASE_CONFIG_VERSION,
    }
}

fn uses_disk_cache_features(listener: &HttpListener) -> bool {
    let mut caches = listener.cache.iter().map(|cache| &cache.settings);
    listener.settings.balance == BalanceAlgorithm::PathHash
        || caches
            .any(|cache| !cache.has_bucket() || cache.local.is_some() || cache.revalidate_after.is_some())
}

/// Removes the features that [`uses_disk_cache_features`] detects. This costs only cache hits.
fn remove_disk_cache_features(listener: &mut HttpListener) {
    listener.cache.take_if(|cache| !cache.settings.has_bucket());
    if let Some(cache) = &mut listener.cache {
        cache.settings.local = None;
        cache.settings.revalidate_after = None;
    }
    if listener.settings.balance == BalanceAlgorithm::PathHash {
        listener.settings.balance = BalanceAlgorithm::default();
    }
}

fn needs_full_re2(listener: &HttpListener) -> bool {
    regex_patterns_mut(&mut listener.clone())
        .any(|pattern| !AnchoredRegex::compiles_on_older_sidecars(pattern))
}

/// Returns all regular expressions in the listener's routes and in its rules for unauthenticated (`public`)
/// requests.
fn regex_patterns_mut(listener: &mut HttpListener) -> impl Iterator<Item = &mut String> {
    fn path_pattern(path: &mut PathMatch) -> Option<&mut String> {
        (path.kind == PathMatchType::RegularExpression).then_some(&mut path.value)
    }
    let routed = listener.routes.iter_mut().flat_map(|route| &mut route.matches).flat_map(|request| {
        let fields = request.headers.iter_mut().chain(&mut request.query_params);
        let fields = fields.filter(|field| field.kind == FieldMatchType::RegularExpression);
        fields.map(|field| &mut field.value).chain(path_pattern(&mut request.path))
    });
    let public = listener.authentication.iter_mut().flat_map(|settings| &mut settings.public);
    routed.chain(public.filter_map(|request| path_pattern(&mut request.path)))
}

/// Returns `true` if the listener uses Basic, OIDC or external authentication, public paths, or per-user rate
/// limits.
fn uses_login_features(listener: &HttpListener) -> bool {
    let uses_new_method = |auth: &Authentication| {
        auth.basic.is_some() || auth.oidc.is_some() || auth.external.is_some() || !auth.public.is_empty()
    };
    let by_user = listener.settings.rate_limits.iter().any(|limit| limit.scope == RateLimitScope::User);
    by_user || listener.authentication.as_deref().is_some_and(uses_new_method)
}

fn required_version_for_tcp(listener: &TcpListener) -> u32 {
    let has_new_fields = |backend: &WeightedSource| {
        matches!(&backend.source, BackendSource::Service(service)
            if service.session_affinity_timeout.is_some()
                || service.cluster_address.is_some()
                || service.headless_dns.is_some()
                || service.endpoints_optional)
    };
    if listener.routes.iter().flat_map(|route| &route.backends).any(has_new_fields) {
        return TCP_ROUTE_FALLBACK_MIN_CONFIG_VERSION;
    }
    if tcp_needs_identity(listener) { IDENTITY_MIN_CONFIG_VERSION } else { BASE_CONFIG_VERSION }
}

/// Returns a site with no backends. Requests to it fail with a message that the sidecar is too old for
/// `feature` and the pod must be recreated.
fn placeholder_site_for_unsupported_feature(feature: &str) -> Site {
    let unresolved = UnresolvedBackend {
        what: feature.to_owned(),
        message: format!(
            "this pod's sidecar is too old to support {feature}: recreate the pod to get a newer sidecar"
        ),
        invalid: false,
    };
    Site::new("too-old", vec![BackendSource::Unresolved(unresolved).into()])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn downgrade_drops_identity_listeners() {
        let trusted = json!({"identity": {"accounts": ["shop/web"]}});
        let sites = |tls: &serde_json::Value| json!([{"name": "s", "backends": [{"addresses": ["10.0.0.1:80"]}], "tls": tls}]);
        let config: SidecarConfig = serde_json::from_value(json!({
            "http": [
                {"name": "plain", "port": 1, "sites": sites(&json!({}))},
                {"name": "inbound", "port": 2, "tls": trusted, "sites": sites(&json!({}))},
                {"name": "outbound", "port": 3, "sites": sites(&trusted)},
                {"name": "keys", "port": 4, "sites": sites(&json!({})),
                 "authentication": {"jwt": {"issuer": "a", "audiences": ["b"], "jwks": {"url": "https://keys", "tls": trusted}}}},
                {"name": "traces", "port": 5, "sites": sites(&json!({})),
                 "tracing": {"export": {"url": "https://traces", "tls": trusted}}},
            ],
            "tcp": [
                {"name": "bytes", "port": 6, "backends": [], "tls": {"selfSigned": {"hosts": ["a"]}}},
                {"name": "in", "port": 7, "backends": [], "tls": trusted},
                {"name": "out", "port": 8, "backends": [], "backendTls": trusted},
                {"name": "checked", "port": 9, "backends": [], "health": {"tls": trusted}},
            ],
        }))
        .unwrap();
        assert_eq!(config.required_version(), 2);
        let downgraded = config.for_version(1);
        let names: Vec<&str> = downgraded
            .http
            .iter()
            .map(|listener| &*listener.name)
            .chain(downgraded.tcp.iter().map(|tcp| &*tcp.name))
            .collect();
        assert_eq!(names, ["plain", "bytes"]);
        assert_eq!(
            (downgraded.required_version(), downgraded.for_version(1)),
            (1, downgraded.clone()),
            "downgrading must be idempotent"
        );
    }

    #[test]
    fn downgrade_strips_disk_cache_features() {
        let config = |mut listener: serde_json::Value| -> SidecarConfig {
            listener["name"] = "a".into();
            listener["sites"] = json!([]);
            serde_json::from_value(json!({"http": [listener]})).unwrap()
        };
        let bucket = json!({"cache": {"endpoint": "http://a", "bucket": "abc", "sealKeyFile": "/key"}});
        let mut both = bucket.clone();
        both["cache"]["local"] = json!({});
        both["cache"]["revalidateAfter"] = "1s".into();
        for (new, old) in
            [(json!({"cache": {}}), json!({})), (json!({"balance": "PathHash"}), json!({})), (both, bucket)]
        {
            let new = config(new);
            let old = config(old);
            assert_eq!((new.required_version(), old.required_version()), (5, 1));
            assert_eq!((new.for_version(5), new.for_version(4)), (new, old));
        }
    }

    #[test]
    fn downgrade_drops_captured_listeners() {
        let config: SidecarConfig = serde_json::from_value(json!({
            "http": [{"name": "plain", "port": 1, "sites": []}, {"name": "a", "captured": "a.b.svc", "port": 80, "sites": []}],
            "tcp": [{"name": "db", "captured": "db.example.com", "port": 5432}, {"name": "bytes", "port": 2}],
            "udp": [{"name": "dns", "captured": "dns.example.com", "port": 53, "backends": []}],
        }))
        .unwrap();
        assert_eq!((config.required_version(), config.for_version(3)), (3, config.clone()));
        let older = config.for_version(2);
        let names: Vec<&str> = older.listeners().map(|listener| listener.name).collect();
        assert_eq!((names, older.required_version()), (vec!["plain", "bytes"], 1));
    }

    #[test]
    fn downgrade_replaces_unsupported_patterns() {
        let config = |pattern: &str| -> SidecarConfig {
            let path = json!({"type": "RegularExpression", "value": pattern});
            let header = json!({"type": "RegularExpression", "name": "a", "value": pattern});
            let listener = json!({
                "name": "a", "port": 1, "sites": [],
                "routes": [{"name": "a", "matches": [{"path": path, "headers": [header]}]}],
                "authentication": {"apiKeys": {"file": "/keys"}, "public": [{"path": path}]},
            });
            serde_json::from_value(json!({"http": [listener]})).unwrap()
        };
        let legacy = config("/users/[0-9]+");
        let full_re2 = config("/users/{id}");
        assert_eq!((legacy.required_version(), legacy.for_version(4)), (4, legacy));
        assert_eq!(
            (full_re2.required_version(), full_re2.for_version(4)),
            (5, config(NEVER_MATCHING_PATTERN))
        );
        assert_eq!(config(NEVER_MATCHING_PATTERN).required_version(), 4);
    }

    #[test]
    fn downgrade_strips_tcp_route_fallback() {
        let config = |routed: &serde_json::Value, other: &serde_json::Value| -> SidecarConfig {
            let route = json!({"name": "r", "serverNames": ["a.test"], "backends": [{"service": routed}]});
            let listener =
                json!({"name": "a", "port": 1, "backends": [{"service": other}], "routes": [route]});
            serde_json::from_value(json!({"tcp": [listener]})).unwrap()
        };
        let old = json!({"namespace": "shop", "name": "db"});
        for (field, value) in [
            ("clusterAddress", json!("10.96.0.9:80")),
            ("headlessDns", json!({"host": "db.shop.svc.cluster.local.", "port": 80})),
            ("sessionAffinityTimeout", json!("3h")),
        ] {
            let mut new = old.clone();
            new[field] = value;
            assert_eq!(
                (config(&new, &new).required_version(), config(&old, &new).required_version()),
                (5, 1),
                "{field}"
            );
            assert_eq!(config(&new, &new).for_version(5), config(&new, &new), "{field}");
            assert_eq!(config(&new, &new).for_version(4), config(&old, &new), "{field}");
        }
    }

    #[test]
    fn downgrade_disables_listeners_with_routes() {
        let sites = json!([{"name": "s", "backends": [{"addresses": ["10.0.0.1:80"]}]}]);
        let config: SidecarConfig = serde_json::from_value(json!({
            "http": [
                {"name": "routed", "port": 1, "sites": sites, "routes": [{"name": "a"}], "sidekick": {"health": true}},
                {"name": "plain", "port": 2, "sites": sites},
            ],
        }))
        .unwrap();
        assert_eq!(config.required_version(), 3);
        assert_eq!(config.for_version(3), config);
        let older = config.for_version(2);
        assert_eq!(older, config.for_version(1));
        assert_eq!(older.http[1], config.http[1]);
        let [routed, _] = &older.http[..] else { panic!("{older:?}") };
        assert!(routed.routes.is_empty());
        assert!(matches!(routed.sites[0].backends[0].source, BackendSource::Unresolved(_)));
    }

    #[test]
    fn downgrade_replaces_user_split_with_random() {
        let sites = json!([{"name": "s", "backends": [{"addresses": ["10.0.0.1:80"]}]}]);
        let routes = json!([
            {"name": "a", "splitBy": {"user": true}, "backendRefs": [{"name": "s"}]},
            {"name": "b", "splitBy": {"cookie": "user"}, "backendRefs": [{"name": "s"}]},
        ]);
        let keys = json!({"apiKeys": {"file": "/keys"}});
        let listener =
            json!({"name": "a", "port": 1, "sites": sites, "routes": routes, "authentication": keys});
        let config: SidecarConfig = serde_json::from_value(json!({"http": [listener]})).unwrap();
        assert_eq!((config.required_version(), config.for_version(4)), (4, config.clone()));
        let older = config.for_version(3);
        assert_eq!((older.required_version(), older.for_version(3)), (3, older.clone()));
        let [by_user, by_cookie] = &older.http[0].routes[..] else { panic!("{older:?}") };
        assert_eq!((&by_user.split_by, by_cookie), (&None, &config.http[0].routes[1]));
        assert_eq!(older.http[0].authentication, config.http[0].authentication);
    }

    #[test]
    fn downgrade_drops_templates_and_directories() {
        let template = json!({"text": "a", "values": [{"name": "a", "key": "a"}]});
        let items = json!([{"path": "a", "key": "a"}, {"path": "b", "template": template}, {"path": "c/", "key": "c/"}]);
        let config: SidecarConfig =
            serde_json::from_value(json!({"files": {"directory": "/a", "items": items}})).unwrap();
        assert_eq!((config.required_version(), config.for_version(4)), (4, config.clone()));
        let older = config.for_version(3);
        let items = &older.files.as_ref().unwrap().items;
        assert_eq!((items.len(), items[0].settings.path.as_str(), older.required_version()), (1, "a", 1));
    }

    #[test]
    fn downgrade_drops_grpc_health_check() {
        let sites = json!([{"name": "s", "backends": [{"addresses": ["10.0.0.1:80"]}]}]);
        let health = json!({"grpc": {}, "host": "a"});
        let config = json!({"http": [{"name": "a", "port": 1, "sites": sites, "health": health}]});
        let config: SidecarConfig = serde_json::from_value(config).unwrap();
        assert_eq!((config.required_version(), config.for_version(4)), (4, config.clone()));
        let older = config.for_version(3);
        let health = &older.http[0].settings.health;
        assert_eq!((older.required_version(), &health.grpc, &health.host), (1, &None, &None));
        assert_eq!(older.http[0].sites, config.http[0].sites);
    }

    #[test]
    fn downgrade_disables_listeners_behind_proxies() {
        for settings in
            [json!({"trustedProxies": ["10.0.0.0/8"]}), json!({"proxyProtocol": {"accept": true}})]
        {
            let mut listener = json!({"name": "inbound", "port": 1, "sites": [{"name": "s", "backends": [{"addresses": ["10.0.0.1:80"]}]}]});
            listener.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
            let config: SidecarConfig = serde_json::from_value(json!({"http": [listener]})).unwrap();
            assert_eq!((config.required_version(), config.for_version(4)), (4, config.clone()));
            let older = config.for_version(3);
            assert_eq!((older.required_version(), older.for_version(3)), (1, older.clone()));
            let BackendSource::Unresolved(unresolved) = &older.http[0].sites[0].backends[0].source else {
                panic!("{older:?}")
            };
            assert!(
                unresolved.message.contains("too old to support trustedProxies"),
                "{}",
                unresolved.message
            );
        }
    }

    #[test]
    fn downgrade_disables_listeners_with_custom_oidc() {
        for (field, value) in [
            ("endpoints", json!({"token": "http://dex/token"})),
            ("authorizationParameters", json!([{"name": "acr_values", "value": "mfa"}])),
            ("pathPrefix", json!("/login")),
            ("groupsClaim", json!("roles")),
            ("emailClaim", json!("upn")),
            ("bearerTokens", json!({})),
            ("apiRoutes", json!(["/api"])),
        ] {
            let oidc = json!({
                "issuer": "https://a", "clientIdFile": "/a", "clientSecretFile": "/b", "cookieSecretFile": "/c", field: value,
            });
            let listener = json!({"name": "app", "port": 1, "sites": [], "authentication": {"oidc": oidc}});
            let config: SidecarConfig = serde_json::from_value(json!({"http": [listener]})).unwrap();
            assert_eq!((config.required_version(), config.for_version(5)), (5, config.clone()), "{field}");
            let older = config.for_version(4);
            assert_eq!((&older.http[0].authentication, &*older.http[0].sites[0].name), (&None, "too-old"));
        }
    }

    #[test]
    fn downgrade_disables_listeners_with_logins() {
        let oidc = json!({
            "issuer": "https://a", "clientIdFile": "/a", "clientSecretFile": "/b", "cookieSecretFile": "/c",
        });
        let keys = json!({"file": "/keys"});
        for fields in [
            json!({"authentication": {"oidc": oidc}}),
            json!({"authentication": {"basic": {"file": "/a"}, "apiKeys": keys}}),
            json!({"authentication": {"external": {"url": "http://a"}}}),
            json!({"authentication": {"apiKeys": keys, "public": [{"method": "OPTIONS"}]}}),
            json!({"authentication": {"apiKeys": keys}, "rateLimits": [{"name": "a", "scope": "User", "requests": 1}]}),
        ] {
            let mut listener = json!({
                "name": "app", "port": 1, "sidekick": {"metrics": true}, "sites": [{"name": "s", "backends": [{"addresses": ["10.0.0.1:80"]}]}],
            });
            listener.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            let config: SidecarConfig = serde_json::from_value(json!({"http": [listener]})).unwrap();
            assert_eq!((config.required_version(), config.for_version(4)), (4, config.clone()));
            let older = config.for_version(3);
            assert_eq!((older.required_version(), older.for_version(3)), (1, older.clone()));
            let [listener] = &older.http[..] else { panic!("{older:?}") };
            let BackendSource::Unresolved(unresolved) = &listener.sites[0].backends[0].source else {
                panic!("{older:?}")
            };
            assert!(
                unresolved.message.contains("too old to support this authentication"),
                "{}",
                unresolved.message
            );
            assert!(!listener.settings.sidekick.metrics);
        }
    }

    #[test]
    fn downgrade_strips_route_retry() {
        let config = |route: serde_json::Value| -> SidecarConfig {
            let sites = json!([{"name": "s", "backends": [{"addresses": ["10.0.0.1:80"]}]}]);
            let listener = json!({
                "name": "a", "port": 1, "sites": sites, "routes": [route],
                "retries": {"attempts": 1}, "http2": {"pingInterval": "5m"},
            });
            serde_json::from_value(json!({"http": [listener]})).unwrap()
        };
        let with_retry = config(json!({"name": "a", "retry": {"attempts": 3}}));
        let without_retry = config(json!({"name": "a"}));
        assert_eq!((with_retry.required_version(), without_retry.required_version()), (5, 3));
        assert_eq!(with_retry.for_version(5), with_retry);
        assert_eq!(with_retry.for_version(4), without_retry);
    }
}
