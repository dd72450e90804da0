//! Settings that a policy must not leave empty.
//!
//! A YAML key without a value is null, which counts as unset. For these settings, a wrong indentation or a
//! missing template value would therefore remove a restriction or turn off a feature unnoticed.

use serde_json::Value;

/// The settings that allow more when they are unset or an empty list, by the path of their object. Paths pass
/// through lists. The chart's `guardpolicy.yaml` repeats the names.
pub const SECURITY_SETTINGS: [(&str, &[&str]); 31] = [
    ("spec", &["capture", "mesh"]),
    ("spec.awsCredentials", &["sessionPolicy"]),
    ("spec.defaults.http", &["maxBodySize", "rateLimits"]),
    ("spec.http", &["authentication", "maxBodySize", "rateLimits", "routes", "tls", "trustedProxies"]),
    ("spec.http.authentication", &["allow"]),
    ("spec.http.authentication.allow", &["claims", "names"]),
    ("spec.http.authentication.jwt", &["algorithms"]),
    ("spec.http.authentication.public", &["method", "path"]),
    ("spec.http.authentication.public.path", &["value"]),
    ("spec.http.cache", &["immutable"]),
    ("spec.http.routes", &["matches"]),
    ("spec.http.routes.matches", &["grpcMethod", "headers", "method", "path", "queryParams"]),
    ("spec.http.routes.matches.path", &["value"]),
    ("spec.http.sites", &["tls"]),
    ("spec.http.sites.tls", &["caSecret", "identity"]),
    ("spec.http.sites.tls.identity", &["accounts"]),
    ("spec.http.tls", &["clientCa", "identity"]),
    ("spec.mesh", &["allow", "default", "mode"]),
    ("spec.mesh.allow", &["ports", "requests"]),
    ("spec.mesh.allow.requests", &["grpcMethod", "method", "path"]),
    ("spec.mesh.allow.requests.grpcMethod", &["method"]),
    ("spec.mesh.allow.requests.path", &["value"]),
    ("spec.mesh.open", &["to"]),
    ("spec.s3", &["caSecret", "credentialsSecret", "endpoint"]),
    ("spec.s3.cache", &["immutable"]),
    ("spec.tcp", &["backendTls", "routes", "tls"]),
    ("spec.tcp.backendTls", &["caSecret", "identity"]),
    ("spec.tcp.backendTls.identity", &["accounts"]),
    ("spec.tcp.health", &["tls"]),
    ("spec.tcp.tls", &["clientCa", "identity"]),
    ("spec.udp.health", &["tls"]),
];

/// The other settings whose presence turns a feature on. An empty one is accepted with a warning.
const FEATURE_SETTINGS: [(&str, &[&str]); 26] = [
    ("spec", &["awsCredentials", "defaults", "files", "kv", "s3"]),
    ("spec.defaults.http", &["accessLog", "tracing"]),
    ("spec.files.items", &["reload"]),
    ("spec.http", &["accessLog", "cache", "hedging", "service", "tracing"]),
    ("spec.http.authentication", &["apiKeys", "basic", "external", "jwt", "oidc"]),
    ("spec.http.authentication.oidc", &["bearerTokens", "oauth2Proxy"]),
    ("spec.http.authentication.oidc.oauth2Proxy", &["allowedEmails", "redisSessions", "signInPage"]),
    ("spec.http.cache", &["fill", "group", "local"]),
    ("spec.http.cache.group", &["members"]),
    ("spec.http.health", &["grpc", "path"]),
    ("spec.http.routes", &["retry", "sessionPersistence", "splitBy"]),
    ("spec.http.sites", &["awsSigv4"]),
    ("spec.http.sites.tls", &["clientCertificate", "clientCertificateSecret"]),
    ("spec.http.tracing", &["export"]),
    ("spec.injection", &["proxy", "rollout"]),
    ("spec.kv", &["peers", "redis", "snapshot", "snapshotBucket"]),
    ("spec.mesh", &["hedging"]),
    ("spec.s3.cache", &["group", "members"]),
    ("spec.s3.cache.group", &["members"]),
    ("spec.tcp", &["accessLog", "rebalance", "service"]),
    ("spec.tcp.backendTls", &["clientCertificate", "clientCertificateSecret"]),
    ("spec.tcp.health", &["http", "mysql", "postgres", "redis"]),
    ("spec.tcp.health.postgres", &["role"]),
    ("spec.tcp.health.redis", &["role"]),
    ("spec.udp", &["accessLog", "health", "service"]),
    ("spec.udp.health", &["http", "udp"]),
];

/// The keys for which `{}` turns a feature on with its defaults.
const KEYS_WITH_DEFAULTS: [&str; 20] = [
    "accessLog",
    "backendTls",
    "bearerTokens",
    "cache",
    "group",
    "grpc",
    "health",
    "hedging",
    "kv",
    "local",
    "mesh",
    "mysql",
    "oauth2Proxy",
    "postgres",
    "rebalance",
    "redis",
    "rollout",
    "sessionPersistence",
    "signInPage",
    "tracing",
];

/// Returns the paths, such as `spec.http[0].tls`, of the security settings that are empty in `manifest`.
pub fn find(manifest: &Value) -> Vec<String> {
    find_still_unset(manifest, manifest)
}

/// Like [`find`], but omits the settings that the `current` policy has since set, and removed list items.
pub fn find_still_unset(manifest: &Value, current: &Value) -> Vec<String> {
    find_empty(&SECURITY_SETTINGS, manifest, current)
}

/// Like [`find_still_unset`], for the keys that turn on a feature, such as `spec.kv`.
pub fn find_features(manifest: &Value, current: &Value) -> Vec<String> {
    find_empty(&FEATURE_SETTINGS, manifest, current)
}

/// Returns the fix for the empty key at `path`.
pub fn remedy(path: &str) -> String {
    match path.rsplit('.').next().filter(|key| KEYS_WITH_DEFAULTS.contains(key)) {
        Some(key) => format!("set or remove this key (`{key}: {{}}` turns it on)"),
        None => "set or remove this key".to_owned(),
    }
}

fn find_empty(settings: &[(&str, &[&str])], manifest: &Value, current: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for &(object, names) in settings {
        for name in names {
            let steps: Vec<&str> = object.split('.').chain([*name]).collect();
            collect(manifest, current, &steps, "", &mut found);
        }
    }
    found
}

fn is_empty(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}

fn collect(manifest: &Value, current: &Value, steps: &[&str], path: &str, found: &mut Vec<String>) {
    match (manifest, steps) {
        (_, []) if is_empty(manifest) && is_empty(current) => {
            found.push(path.trim_start_matches('.').to_owned());
        }
        (Value::Object(fields), [name, rest @ ..]) => {
            if let Some(field) = fields.get(*name) {
                collect(field, &current[name], rest, &format!("{path}.{name}"), found);
            }
        }
        (Value::Array(items), [_, ..]) => {
            for (index, item) in items.iter().enumerate() {
                let current_item = match item.get("name") {
                    Some(name) => current.as_array().into_iter().flatten().find(|item| item["name"] == *name),
                    None => current.get(index),
                };
                if let Some(current_item) = current_item {
                    collect(item, current_item, steps, &format!("{path}[{index}]"), found);
                }
            }
        }
        _ => {}
    }
}
