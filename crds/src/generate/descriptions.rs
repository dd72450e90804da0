//! Shortens a CRD's descriptions, so that `kubectl apply` can install it.
//!
//! That command copies the CRD into an annotation, and annotations are limited to 256 KiB in total. The schema
//! cannot share definitions, so its validations take most of that. The policy reference has the full
//! descriptions. `hack/check-schemas` fails if a field that the guides use loses its description.

use std::cmp::Reverse;

use serde_json::Value;

/// Maximum size of a schema as JSON. With the rest of the CRD, it leaves 4 KiB for labels and annotations.
const MAX_SCHEMA_SIZE: usize = 256_000;

/// Ends the description of an object whose fields have none.
const REFERENCE_HINT: &str = " See the policy reference.";

/// Objects whose fields lose their descriptions first, in this order. No guide uses these fields, and most
/// are described in another place.
const LOW_PRIORITY_PATHS: &[&str] = &[
    ".spec.http.routes.backendRefs.filters",
    ".spec.udp.health.tls",
    ".spec.udp.health.http",
    ".spec.udp.health.mysql",
    ".spec.udp.health.postgres",
    ".spec.udp.health.redis",
    ".spec.udp.sites",
    ".spec.defaults.http.tracing",
    ".spec.defaults.http.accessLog",
    ".spec.http.tracing.export.tls",
    ".spec.http.authentication.external.tls",
    ".spec.http.authentication.jwt.jwks.tls",
    ".spec.http.authentication.oidc.tls",
    ".spec.tcp.health.tls",
    ".spec.injection.livenessProbe",
    ".spec.injection.startupProbe",
    ".spec.injection.resources",
    ".status.conditions",
    ".status.rollout",
];

/// A field that holds an object or a list of objects.
struct ObjectField {
    /// The path that `kubectl explain` takes.
    path: String,
    pointer: String,
}

impl ObjectField {
    /// Orders the objects of low priority first, and otherwise the most deeply nested.
    fn priority(&self) -> (usize, Reverse<usize>) {
        let position = LOW_PRIORITY_PATHS.iter().position(|path| self.path.starts_with(path));
        (position.unwrap_or(usize::MAX), Reverse(self.path.matches('.').count()))
    }
}

/// Replaces the descriptions with summaries, and then removes the least useful ones until the schema fits.
pub(super) fn shorten_descriptions(schema: &mut Value) {
    schema["description"] = join_lines(schema).into();
    let mut objects = Vec::new();
    summarize_fields(schema, "", "", &mut objects);
    objects.sort_by_key(ObjectField::priority);
    let mut size = encoded_size(schema);
    for object in &objects {
        if size <= MAX_SCHEMA_SIZE {
            break;
        }
        if let Some(field) = schema.pointer_mut(&object.pointer) {
            size -= encoded_size(field);
            let description = join_lines(field) + REFERENCE_HINT;
            remove_descriptions(field);
            field["description"] = description.into();
            size += encoded_size(field);
        }
    }
}

/// Summarizes every field below `schema`, and collects the objects that it visits.
fn summarize_fields(schema: &mut Value, path: &str, pointer: &str, objects: &mut Vec<ObjectField>) {
    if let Some(Value::Object(items)) = schema.get_mut("items") {
        items.remove("description");
    }
    let suffix = if schema.get("items").is_some() { "/items/properties" } else { "/properties" };
    let Some(Value::Object(fields)) = schema.pointer_mut(suffix) else { return };
    objects.push(ObjectField { path: path.to_owned(), pointer: pointer.to_owned() });
    for (name, field) in fields {
        let text = join_lines(field);
        let summary = if path == ".spec" { text } else { summarize(&text) };
        field["description"] = summary.into();
        summarize_fields(field, &format!("{path}.{name}"), &format!("{pointer}{suffix}/{name}"), objects);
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

/// Returns the size of `value` as kubectl encodes it. Go writes three characters as six-byte escapes.
fn encoded_size(value: &Value) -> usize {
    let text = value.to_string();
    text.len() + 5 * text.matches(['<', '>', '&']).count()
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
