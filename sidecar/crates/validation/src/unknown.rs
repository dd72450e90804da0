//! Heuristics for unknown fields in a handwritten file: suggests the intended name, and detects misplaced
//! security settings.

use itertools::Itertools;
use serde_json::{Map, Value};

use super::yaml::MERGE_KEY;

/// Security-related field names, in lowercase.
const SECURITY_FIELDS: [&str; 6] =
    ["authentication", "backendlimits", "backendtls", "ratelimits", "tls", "trustedproxies"];

/// Maximum number of valid names to list when none resembles the unknown one.
const MAX_SUGGESTED_FIELD_NAMES: usize = 5;

/// Suggests a fix for an unknown field, based on the fields that are valid at that position.
pub(super) fn suggest_remedy(key: &str, known_fields: &Map<String, Value>) -> String {
    if key == MERGE_KEY {
        return "merge only mappings, as in <<: *one or <<: [*one, *other]".to_owned();
    }
    // If the unknown field is a policy's `...Secret` field, suggest the matching `...File` field, which
    // configuration files use instead.
    let file = key.strip_suffix("Secret").map(|prefix| format!("{prefix}File"));
    let file = file.or_else(|| (key == "secret").then(|| "file".to_owned()));
    if let Some(file) = file.filter(|file| known_fields.contains_key(file)) {
        return format!("set {file} to a path; Secrets are only for Kubernetes policies");
    }
    let names = known_fields.keys().map(|name| (name_distance(key, name), name)).sorted().collect_vec();
    let nearest = names.first().map(|(nearest, _)| *nearest).filter(|nearest| *nearest <= 1 + key.len() / 3);

    match nearest {
        Some(nearest) => {
            let candidates = names.iter().take_while(|(distance, _)| *distance == nearest);
            format!("rename it to {}, or remove it", candidates.map(|(_, name)| name).join(" or "))
        }
        None => {
            let more = if names.len() > MAX_SUGGESTED_FIELD_NAMES { " and others" } else { "" };
            let names = names.into_iter().take(MAX_SUGGESTED_FIELD_NAMES).map(|(_, name)| name).join(", ");
            format!("remove it, or correct its name; valid fields are {names}{more}")
        }
    }
}

/// Returns `true` if `key` looks like a typo of a known field.
pub(super) fn is_misspelled(key: &str, known_fields: &Map<String, Value>) -> bool {
    known_fields.keys().any(|name| is_similar(key, name))
}

/// Returns `true` if the field, or any field nested in it, looks security-related.
pub(super) fn contains_security_field(key: &str, value: &Value) -> bool {
    resembles_security_field(key)
        || match value {
            Value::Object(fields) => fields.iter().any(|(key, value)| contains_security_field(key, value)),
            Value::Array(items) => items.iter().any(|item| contains_security_field("", item)),
            _ => false,
        }
}

fn resembles_security_field(name: &str) -> bool {
    let name = normalize_name(name);
    let is_affix_of = |field: &str| name.len() > 2 && (field.starts_with(&name) || field.ends_with(&name));
    name == "ssl" || SECURITY_FIELDS.iter().any(|field| is_affix_of(field) || is_similar(&name, field))
}

/// Returns `true` if the edit distance is at most a third of the longer name's length.
fn is_similar(left: &str, right: &str) -> bool {
    let left = normalize_name(left);
    let right = normalize_name(right);
    strsim::osa_distance(&left, &right) * 3 <= left.len().max(right.len())
}

/// Returns the edit distance between the unknown field `key` and the known field `name`. It is at most 1 if
/// `key` is a prefix or suffix of `name`.
fn name_distance(key: &str, name: &str) -> usize {
    let key = normalize_name(key);
    let name = normalize_name(name);
    let is_affix = key.len() > 2 && (name.starts_with(&key) || name.ends_with(&key));
    let distance = strsim::osa_distance(&key, &name);
    if is_affix { distance.min(1) } else { distance }
}

/// Normalizes a name so that `rate-limits`, `rate_limits` and `RateLimits` all match `rateLimits`.
fn normalize_name(name: &str) -> String {
    name.chars().filter(|letter| !"-_".contains(*letter)).flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn suggests_closest_names() {
        let known_fields = json!({
            "address": 0, "authentication": 0, "backendLimits": 0, "cache": 0, "caFile": 0, "health": 0, "port": 0, "rateLimits": 0,
            "tls": 0,
        });
        for (key, remedy) in [
            ("auth", "rename it to authentication, or remove it"),
            ("authentification", "rename it to authentication, or remove it"),
            ("ssl", "rename it to tls, or remove it"),
            ("tsl", "rename it to tls, or remove it"),
            ("TLS", "rename it to tls, or remove it"),
            ("rate-limits", "rename it to rateLimits, or remove it"),
            ("limits", "rename it to backendLimits or rateLimits, or remove it"),
            ("caSecret", "set caFile to a path; Secrets are only for Kubernetes policies"),
            ("<<", "merge only mappings, as in <<: *one or <<: [*one, *other]"),
        ] {
            assert_eq!(super::suggest_remedy(key, known_fields.as_object().unwrap()), remedy, "{key}");
        }
        let unrelated = super::suggest_remedy("whatsoever", known_fields.as_object().unwrap());
        assert!(unrelated.starts_with("remove it") && unrelated.ends_with(" and others"), "{unrelated}");
    }

    #[test]
    fn flags_typos_and_misplaced_security_fields() {
        let known_fields =
            json!({"drainTimeout": 0, "files": 0, "http": 0, "identity": 0, "kv": 0, "tcp": 0, "udp": 0});
        for (key, value, expected) in [
            ("htpp", json!([]), true),
            ("https", json!([]), true),
            ("drain_timeout", json!("5s"), true),
            ("tpc", json!([]), true),
            ("auth", json!({}), true),
            ("defaults", json!({"http": {"authentication": {}}}), true),
            ("listeners", json!([{"port": 1, "tls": {}}]), true),
            ("version", json!(1), false),
            ("name", json!("web"), false),
            ("owner", json!({"team": "storage", "type": "a"}), false),
        ] {
            let is_flagged =
                is_misspelled(key, known_fields.as_object().unwrap()) || contains_security_field(key, &value);
            assert_eq!(is_flagged, expected, "{key}");
        }
    }
}
