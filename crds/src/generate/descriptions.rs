//! Shortens a CRD's descriptions, so that `kubectl apply` can install it. The policy reference has the full ones.
//! `hack/check-schemas` fails if a field that the guides use loses its description.

use serde_json::Value;

/// Ends the description of an object whose fields have none.
const REFERENCE_HINT: &str = " See the policy reference.";

/// Objects whose fields have no descriptions. No guide uses these fields, and they are described in another
/// place, or are standard in Kubernetes.
const UNDESCRIBED_PATHS: &[&str] = &[
    ".spec.defaults.http",
    ".spec.http.authentication.external.tls",
    ".spec.http.authentication.jwt.jwks.tls",
    ".spec.http.authentication.oidc.tls",
    ".spec.http.routes.backendRefs.filters",
    ".spec.http.routes.filters.responseHeaderModifier",
    ".spec.http.routes.matches.queryParams",
    ".spec.http.tracing.export.tls",
    ".spec.injection.livenessProbe",
    ".spec.injection.startupProbe",
    ".spec.namespaceSelector.matchExpressions",
    ".spec.podSelector.matchExpressions",
    ".spec.s3.cache.group",
    ".spec.tcp.backendTls.identity",
    ".spec.tcp.health.tls",
    ".spec.tcp.routes.backends.service",
    ".spec.tcp.tls.identity",
    ".spec.udp.backends.dns",
    ".spec.udp.health.http",
    ".spec.udp.health.mysql",
    ".spec.udp.health.postgres",
    ".spec.udp.health.redis",
    ".spec.udp.health.tls",
    ".spec.udp.sites",
    ".status.conditions",
];

pub(super) fn shorten_descriptions(schema: &mut Value) {
    schema["description"] = join_lines(schema).into();
    summarize_fields(schema, "");
}

/// Summarizes every field below `schema`. `path` is what `kubectl explain` takes.
fn summarize_fields(schema: &mut Value, path: &str) {
    if let Some(Value::Object(items)) = schema.get_mut("items") {
        items.remove("description");
    }
    let suffix = if schema.get("items").is_some() { "/items/properties" } else { "/properties" };
    let Some(Value::Object(fields)) = schema.pointer_mut(suffix) else { return };
    for (name, field) in fields {
        let text = join_lines(field);
        let mut summary = if path == ".spec" { text } else { summarize(&text) };
        let path = format!("{path}.{name}");
        if UNDESCRIBED_PATHS.contains(&path.as_str()) {
            remove_descriptions(field);
            summary += REFERENCE_HINT;
        } else {
            summarize_fields(field, &path);
        }
        field["description"] = summary.into();
    }
}

fn remove_descriptions(schema: &mut Value) {
    let Some(keywords) = schema.as_object_mut() else { return };
    keywords.remove("description");
    if let Some(Value::Object(fields)) = keywords.get_mut("properties") {
        fields.values_mut().for_each(remove_descriptions);
    }
    if let Some(items) = keywords.get_mut("items") {
        remove_descriptions(items);
    }
}

/// Returns the description without the line breaks of its doc comment, because kubectl wraps it again.
fn join_lines(schema: &Value) -> String {
    schema["description"].as_str().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Keeps the first sentence, and the one that states the default.
fn summarize(text: &str) -> String {
    let mut sentences = text.split_inclusive(". ").map(str::trim_end);
    let first = sentences.next();
    let default = sentences.find(|sentence| sentence.starts_with("Default"));
    first.into_iter().chain(default).collect::<Vec<_>>().join(" ")
}
