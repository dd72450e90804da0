//! Settings that a policy must not leave empty.
//!
//! A YAML key without a value is null, which counts as unset. For these settings, a wrong indentation or a
//! missing template value would therefore remove a restriction or turn off a feature unnoticed.

use serde_json::Value;

/// The settings that allow more when they are unset, by the path of their object. Paths pass through lists.
pub(crate) const SECURITY_SETTINGS: [(&str, &[&str]); 26] = [
    ("spec", &["capture", "mesh"]),
    ("spec.awsCredentials", &["sessionPolicy"]),
    ("spec.defaults.http", &["maxBodySize", "rateLimits"]),
    ("spec.http", &["authentication", "maxBodySize", "rateLimits", "tls", "trustedProxies"]),
    ("spec.http.authentication", &["allow"]),
    ("spec.http.authentication.allow", &["claims", "names"]),
    ("spec.http.authentication.public", &["method", "path"]),
    ("spec.http.authentication.public.path", &["value"]),
    ("spec.http.cache", &["immutable"]),
    ("spec.http.sites", &["tls"]),
    ("spec.http.sites.tls", &["caSecret", "identity"]),
    ("spec.http.sites.tls.identity", &["accounts"]),
    ("spec.http.tls", &["clientCa", "identity"]),
    ("spec.mesh", &["allow", "default", "mode"]),
    ("spec.mesh.allow", &["ports", "requests"]),
    ("spec.mesh.allow.requests", &["grpcMethod", "method", "path"]),
    ("spec.mesh.allow.requests.grpcMethod", &["method"]),
    ("spec.mesh.open", &["to"]),
    ("spec.s3", &["caSecret", "credentialsSecret", "endpoint"]),
    ("spec.s3.cache", &["immutable"]),
    ("spec.tcp", &["backendTls", "tls"]),
    ("spec.tcp.backendTls", &["caSecret", "identity"]),
    ("spec.tcp.backendTls.identity", &["accounts"]),
    ("spec.tcp.health", &["tls"]),
    ("spec.tcp.tls", &["clientCa", "identity"]),
    ("spec.udp.health", &["tls"]),
];

/// The other settings whose presence turns a feature on. An empty one is accepted with a warning.
const FEATURE_SETTINGS: [(&str, &[&str]); 25] = [
    ("spec", &["awsCredentials", "defaults", "files", "kv", "s3"]),
    ("spec.defaults.http", &["accessLog", "tracing"]),
    ("spec.files.items", &["reload"]),
    ("spec.http", &["accessLog", "cache", "service", "tracing"]),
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
    ("spec.kv", &["peers", "redis", "snapshot"]),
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
const KEYS_WITH_DEFAULTS: [&str; 19] = [
    "accessLog",
    "backendTls",
    "bearerTokens",
    "cache",
    "group",
    "grpc",
    "health",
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

/// Returns the paths, such as `spec.http[0].tls`, of the security settings that are null in `manifest`.
pub fn find(manifest: &Value) -> Vec<String> {
    find_still_unset(manifest, manifest)
}

/// Like [`find`], but omits the settings that the `current` policy has since set, and removed list items.
pub fn find_still_unset(manifest: &Value, current: &Value) -> Vec<String> {
    find_nulls(&SECURITY_SETTINGS, manifest, current)
}

/// Like [`find_still_unset`], for the keys that turn on a feature, such as `spec.kv`.
pub fn find_features(manifest: &Value, current: &Value) -> Vec<String> {
    find_nulls(&FEATURE_SETTINGS, manifest, current)
}

/// Returns the fix for the empty key at `path`.
pub fn remedy(path: &str) -> String {
    match path.rsplit('.').next().filter(|key| KEYS_WITH_DEFAULTS.contains(key)) {
        Some(key) => format!("set or remove this key (`{key}: {{}}` turns it on)"),
        None => "set or remove this key".to_owned(),
    }
}

fn find_nulls(settings: &[(&str, &[&str])], manifest: &Value, current: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for &(object, names) in settings {
        for name in names {
            let steps: Vec<&str> = object.split('.').chain([*name]).collect();
            collect(manifest, current, &steps, "", &mut found);
        }
    }
    found
}

fn collect(manifest: &Value, current: &Value, steps: &[&str], path: &str, found: &mut Vec<String>) {
    match (manifest, steps) {
        (Value::Null, []) if current.is_null() || current.as_array().is_some_and(Vec::is_empty) => {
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
