//! Validates a policy as the API server would: unknown fields, types and bounds against the CRD schema, then
//! the CEL rules.

use std::sync::LazyLock;

use crds::{
    empty_settings,
    generate::{offline_cluster_policy_crd, offline_policy_crd},
    policy::{ClusterSidecarPolicy, SidecarPolicy},
    schema_check::{self, Reporter, SchemaDialect, Violation},
    truncate,
    units::redact_url,
};
use itertools::Itertools;
use kube_cel::{CompiledSchema, compile_schema, validate_compiled};
use operator_injection::index::empty_features;
use regex::{Regex, regex};
use serde_json::{Map, Value};

/// A validation error in one field of a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FieldError {
    /// JSON pointer to the field.
    pub(super) path: String,
    pub(super) message: String,
}

const MATCH_LABELS: &str = "matchLabels";

pub(super) const POLICY_KINDS: [&str; 2] = ["SidecarPolicy", "ClusterSidecarPolicy"];

/// A CRD and its compiled rules. Preparing them takes many times as long as validating a policy.
type PreparedCrd = LazyLock<(Value, CompiledSchema)>;

static POLICY_CRD: PreparedCrd = LazyLock::new(|| with_rules(offline_policy_crd().unwrap_or_default()));
static CLUSTER_POLICY_CRD: PreparedCrd =
    LazyLock::new(|| with_rules(offline_cluster_policy_crd().unwrap_or_default()));

fn with_rules(crd: Value) -> (Value, CompiledSchema) {
    let rules = compile_schema(&crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]);
    (crd, rules)
}

/// Parses and validates a policy as `kubectl apply` would, reporting multiple errors at once. A
/// ClusterSidecarPolicy is converted to its namespaced form.
pub(super) fn parse_policy(object: &Value) -> Result<SidecarPolicy, Vec<FieldError>> {
    let is_cluster_scoped = object["kind"] == POLICY_KINDS[1];
    let (crd, rules) = if is_cluster_scoped { &*CLUSTER_POLICY_CRD } else { &*POLICY_CRD };
    let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    let mut collector = ErrorCollector::default();
    collector.check_version_and_name(object, crd);
    schema_check::check(schema, object, SchemaDialect::Kubernetes, &mut collector);
    for path in empty_settings::find(object) {
        let message = format!("is empty, so it restricts nothing: {}", empty_settings::remedy(&path));
        collector.add_error(&to_json_pointer(&path), message);
    }
    let mut object = object.clone();
    empty_features::record(&mut object);
    remove_nulls(&mut object);
    let object = &object;
    let policy = collector.finish(match is_cluster_scoped {
        true => serde_path_to_error::deserialize(object).map(ClusterSidecarPolicy::into_policy),
        false => serde_path_to_error::deserialize(object),
    })?;
    validate_compiled(rules, object, None).map_err(|errors| {
        let field_error = |error: &kube_cel::ValidationError| FieldError {
            path: to_json_pointer(&error.field_path),
            message: error.message.clone(),
        };
        errors.iter().map(field_error).sorted_by(|a, b| a.path.cmp(&b.path)).collect_vec()
    })?;
    Ok(policy)
}

/// Removes null fields, which the API server's defaults and CEL rules treat as absent.
pub(super) fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Converts a path like `spec.http[0].port` to a JSON pointer.
pub(super) fn to_json_pointer(path: &str) -> String {
    let tokens = path.split(['.', '[', ']']).filter(|token| !token.is_empty());
    tokens.map(|token| format!("/{token}")).collect()
}

#[derive(Default)]
struct ErrorCollector {
    errors: Vec<FieldError>,
    /// Regex mismatches, as pairs of the offending string (in quotes) and its error.
    pattern_errors: Vec<(String, FieldError)>,
}

impl ErrorCollector {
    fn add_error(&mut self, path: &str, message: impl Into<String>) {
        self.errors.push(FieldError { path: path.to_owned(), message: message.into() });
    }

    /// Returns the policy, or all errors. The deserializer stops at its first one, but explains it better than a
    /// regex mismatch does. It loses the path inside settings that several types share, which the mismatch has.
    fn finish(
        mut self,
        parsed: Result<SidecarPolicy, serde_path_to_error::Error<serde_json::Error>>,
    ) -> Result<SidecarPolicy, Vec<FieldError>> {
        if let Err(error) = &parsed {
            let path = to_json_pointer(&error.path().to_string());
            let message = error.inner().to_string();
            let same = self.pattern_errors.iter_mut().find(|(text, mismatch)| {
                mismatch.path == path || mismatch.path.starts_with(&path) && message.starts_with(text)
            });
            match same {
                Some((text, mismatch)) => {
                    let value = text.trim_matches('"');
                    mismatch.message = message.replace(value, &redact(value));
                }
                None if self.errors.is_empty() => self.add_error(&path, message),
                None => {}
            }
        }
        self.errors.extend(self.pattern_errors.into_iter().map(|(_, mismatch)| mismatch));
        parsed.ok().filter(|_| self.errors.is_empty()).ok_or(self.errors)
    }

    /// Checks `apiVersion` and `metadata.name`, which a CRD schema does not cover.
    fn check_version_and_name(&mut self, object: &Value, crd: &Value) {
        let text = |pointer: &str| crd.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let version = format!("{}/{}", text("/spec/group"), text("/spec/versions/0/name"));
        if object.get("apiVersion").and_then(Value::as_str) != Some(&version) {
            self.add_error("/apiVersion", format!("must be {version}"));
        }
        let name = object.pointer("/metadata/name").and_then(Value::as_str);
        if !name.is_some_and(is_valid_name) {
            self.add_error(
                "/metadata/name",
                "a policy needs a name that consists of lowercase letters, digits, '-' and '.'",
            );
        }
    }
}

impl Reporter for ErrorCollector {
    fn report(&mut self, path: &str, value: &Value, schema: &Value, violation: Violation<'_>) {
        let unit = if value.is_array() { "entries" } else { "characters" };
        let message = match violation {
            Violation::WrongType { .. } => {
                describe_type_mismatch(value, schema["type"].as_str().unwrap_or_default())
            }
            Violation::NotInEnum { choices } => {
                let choices: Vec<String> = choices.into_iter().map(format_value).collect();
                format!("{} is not one of {}", format_value(value), choices.join(", "))
            }
            Violation::MissingField { name } => format!("{name} is missing"),
            Violation::DuplicateItem { key } => format!("duplicate entry {key}"),
            Violation::TooShort { length, min } => {
                format!("has {length} {unit}, but the minimum is {min}")
            }
            Violation::TooLong { length, max } => {
                format!("has {length} {unit}, but the maximum is {max}")
            }
            Violation::OutOfRange { min: Some(min), .. } if value.as_f64() < Some(min) => {
                format!("{value} is less than {min}")
            }
            Violation::OutOfRange { max, .. } => {
                format!("{value} is greater than {}", max.unwrap_or_default())
            }
        };
        self.add_error(path, message);
    }

    fn report_unknown_field(
        &mut self,
        path: &str,
        key: &str,
        value: &Value,
        properties: &Map<String, Value>,
    ) {
        // The API server accepts these fields on every object.
        if ["/apiVersion", "/kind", "/metadata"].contains(&path) {
            return;
        }
        let nearest = properties.keys().min_by_key(|properties| strsim::osa_distance(properties, key));
        let suggestion =
            nearest.filter(|properties| strsim::osa_distance(properties, key) <= 1 + key.len() / 3);
        let remedy = match (parent_for_field(key, value, properties), suggestion) {
            (Some(parent), None) => format!("move it under {parent}"),
            (_, Some(suggestion)) => format!("did you mean {suggestion}?"),
            (None, None) => "remove it".to_owned(),
        };
        self.add_error(path, format!("unknown field: {remedy}"));
    }

    fn check_pattern(&mut self, path: &str, text: &str, schema: &Value) {
        // Some patterns are nested in a double `not`, so that the API server does not echo them in errors.
        let pattern = schema["pattern"].as_str().or_else(|| schema["not"]["not"]["pattern"].as_str());
        let Some(pattern) = pattern.and_then(|pattern| Regex::new(pattern).ok()) else { return };
        if !pattern.is_match(text) {
            let description =
                schema["description"].as_str().unwrap_or("see the policy reference").replace('\n', " ");
            let message = format!("{:?} is not a valid value for this field: {description}", redact(text));
            let text = format!("{text:?}");
            self.pattern_errors.push((text, FieldError { path: path.to_owned(), message }));
        }
    }
}

/// Returns the sibling of an unknown field that it probably belongs in: `matchLabels` for a label in a
/// selector, or the only sibling that has a field of this name.
fn parent_for_field<'a>(key: &str, value: &Value, siblings: &'a Map<String, Value>) -> Option<&'a str> {
    if siblings.contains_key(MATCH_LABELS) && !value.is_object() && !value.is_array() {
        return Some(MATCH_LABELS);
    }
    let has_field = |schema: &Value| schema.get("items").unwrap_or(schema)["properties"].get(key).is_some();
    let mut parents = siblings.iter().filter(|(_, schema)| has_field(schema)).map(|(name, _)| name.as_str());
    parents.next().filter(|_| parents.next().is_none())
}

fn describe_type_mismatch(value: &Value, kind: &str) -> String {
    let expected = match kind {
        "object" => "an object",
        "array" => "a list",
        "string" => "a string",
        "integer" | "number" => "a number",
        "boolean" => "true or false",
        _ => "an integer or a string",
    };
    let remedy = match (kind, value) {
        ("string", Value::Number(_) | Value::Bool(_)) | ("", Value::Number(_)) => ": add quotes",
        ("integer" | "number" | "boolean", Value::String(_)) => ": remove the quotes",
        _ => "",
    };
    format!("{} is not {expected}{remedy}", format_value(value))
}

/// Hides the credentials in a value that has a URL, because errors end up in CI logs.
fn redact(text: &str) -> String {
    if regex!("://|:.*@").is_match(text) { redact_url(text) } else { text.to_owned() }
}

/// Formats a value for an error message, truncated to 64 characters.
fn format_value(value: &Value) -> String {
    let text = match value {
        Value::String(text) => Value::from(redact(text)).to_string(),
        _ => redact(&value.to_string()),
    };
    let head = truncate(&text, 64);
    if head.len() < text.len() { format!("{head}...") } else { text }
}

fn is_valid_name(name: &str) -> bool {
    let alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let label = |label: &str| {
        label.starts_with(alphanumeric)
            && label.ends_with(alphanumeric)
            && label.chars().all(|c| alphanumeric(c) || c == '-')
    };
    name.split('.').all(label)
}
