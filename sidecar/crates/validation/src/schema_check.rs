//! Validates a value against the JSON schema of `SidecarConfig`, continuing after errors so that all are
//! reported.
//!
//! Only the keywords that the schema uses are supported, and a test fails if it starts using another. Strings
//! are checked by [parsers](super::string_formats) instead of their patterns, because the parsers can suggest
//! a remedy.

use crds::schema_check::{self, Reporter, SchemaDialect, Violation};
use serde_json::{Map, Value};

use super::{
    Problem,
    empty_guards::find_empty_guards,
    lines::LineIndex,
    string_formats::{DURATION_PATTERN, validator_for},
    unknown,
};

/// Maximum number of problems reported per file, to avoid flooding the log.
pub(super) const MAX_PROBLEMS: usize = 100;

/// Top-level fields with this prefix are user-defined extensions, as in Compose files.
const EXTENSION_PREFIX: &str = "x-";

/// The errors and warnings from checking a value against the schema.
#[derive(Debug, Default)]
pub(super) struct SchemaFindings {
    pub(super) problems: Vec<Problem>,
    /// Unknown top-level fields of a handwritten file, which are taken for its author's own.
    pub(super) custom_fields: Vec<Problem>,
    /// Fields that a newer operator has added, or given a new choice.
    pub(super) unknown_fields: Vec<Problem>,
}

/// The state of one schema check.
struct SchemaChecker<'a> {
    text: &'a str,
    /// Whether a person wrote the file, rather than the operator. Unknown fields and exceeded size limits are
    /// errors only in a handwritten file. The operator may be newer than this sidecar, and the Gateway API
    /// routes that it translates have different size limits.
    is_handwritten: bool,
    findings: SchemaFindings,
}

impl SchemaFindings {
    /// Checks `value` against the schema `root`. `text` is the YAML from which `value` was parsed.
    pub(super) fn check(root: &Value, text: &str, value: &Value) -> Self {
        let is_handwritten = value.get("policy").is_none_or(Value::is_null);
        let mut checker = SchemaChecker { text, is_handwritten, findings: Self::default() };
        schema_check::check(root, value, checker.dialect(), &mut checker);
        checker.report_empty_guards(root, value);
        checker.findings
    }
}

impl Reporter for SchemaChecker<'_> {
    fn report(&mut self, path: &str, value: &Value, schema: &Value, violation: Violation<'_>) {
        let (message, remedy) = match violation {
            Violation::WrongType { expected } => {
                let is_duration = schema["pattern"].as_str() == DURATION_PATTERN.as_deref();
                let remedy = match value {
                    Value::Number(number) if is_duration => format!("use {number}s for seconds"),
                    _ => type_remedy(&expected),
                };
                (format!("unexpected type: got {}", describe_type(value)), remedy)
            }
            Violation::NotInEnum { .. } if !self.is_handwritten => return self.report_newer(path, "value"),
            Violation::NotInEnum { choices } => {
                let text = value.as_str().unwrap_or_default();
                let choices = choices.into_iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ");
                (format!("{text:?} is not a valid value"), format!("use one of {choices}"))
            }
            Violation::MissingField { name } => {
                let description = schema["properties"][name]["description"].as_str().map(first_sentence);
                let description = description.map(|text| format!(" ({text})")).unwrap_or_default();
                let path = self.dialect().field_path(path, name);
                return self.report(&path, "required field is missing", format!("add {name}{description}"));
            }
            // Duplicates are only reported for Kubernetes schemas, not for the configuration schema.
            Violation::DuplicateItem { .. } => return,
            Violation::TooShort { .. } if value.is_array() => {
                ("the list is empty".to_owned(), "add an entry".to_owned())
            }
            Violation::TooShort { length: 0, .. } => {
                ("the string is empty".to_owned(), "specify a value".to_owned())
            }
            Violation::TooShort { length, min } => {
                (format!("the string has {length} characters"), format!("at least {min} are required"))
            }
            Violation::TooLong { length, max } if value.is_array() => {
                let remedy = if path.ends_with(".addresses") {
                    format!("list at most {max}, and move the rest to another `- addresses:` entry")
                } else {
                    format!("at most {max} are allowed")
                };
                (format!("the list has {length} entries"), remedy)
            }
            Violation::TooLong { length, max } => {
                (format!("the string has {length} characters"), format!("at most {max} are allowed"))
            }
            Violation::OutOfRange { min, max } => {
                let remedy = match (min, max) {
                    (Some(min), Some(max)) => format!("use a number from {min} to {max}"),
                    (Some(min), None) => format!("use a number of at least {min}"),
                    (None, max) => format!("use a number of at most {}", max.unwrap_or_default()),
                };
                (format!("{value} is out of range"), remedy)
            }
        };
        self.report(path, message, remedy);
    }

    fn report_unknown_field(
        &mut self,
        path: &str,
        key: &str,
        value: &Value,
        known_fields: &Map<String, Value>,
    ) {
        if !self.is_handwritten {
            return self.report_newer(path, "field");
        }
        let remedy = unknown::suggest_remedy(key, known_fields);
        let is_top_level = path == key;
        if is_top_level
            && (key.starts_with(EXTENSION_PREFIX) || LineIndex::parse(self.text).has_referenced_anchor(key))
        {
            return;
        }
        if !is_top_level || unknown::is_misspelled(key, known_fields) {
            self.report(path, "unknown field", remedy);
        } else if unknown::contains_security_field(key, value) {
            let message = "unknown top-level field, which applies to no listener".to_owned();
            let remedy = format!(
                "move it into the listeners that it is meant for, or rename it to \
                 {EXTENSION_PREFIX}{key} if it is a custom field"
            );
            self.report(path, message, remedy);
        } else if self.findings.custom_fields.len() < MAX_PROBLEMS {
            self.findings.custom_fields.push(Problem::for_field(path, "unknown field is ignored", remedy));
        }
    }

    fn check_pattern(&mut self, path: &str, text: &str, schema: &Value) {
        if let Some(Err(error)) = validator_for(schema).map(|parse| parse(text)) {
            self.report(path, error.message, error.remedy);
        }
    }
}

impl SchemaChecker<'_> {
    fn dialect(&self) -> SchemaDialect {
        SchemaDialect::JsonSchema { checks_upper_bounds: self.is_handwritten }
    }

    /// Reports the empty guards that the schema accepts.
    fn report_empty_guards(&mut self, root: &Value, config: &Value) {
        let is_handwritten = self.is_handwritten;
        let sections = config.as_object().into_iter().flatten();
        let sections = sections.filter(|(name, _)| root["properties"].get(name).is_some());
        for path in sections.flat_map(|(name, section)| find_empty_guards(name, section, is_handwritten)) {
            let mut reported = self.findings.problems.iter().chain(&self.findings.unknown_fields);
            let contains_guard = |problem: &Problem| {
                path.strip_prefix(&problem.path)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
            };
            if !reported.any(contains_guard) {
                let message = "the setting is empty, so it would restrict nothing".to_owned();
                self.report(&path, message, crds::empty_settings::remedy(&path));
            }
        }
    }

    fn report_newer(&mut self, path: &str, what: &str) {
        let message = format!("this sidecar is too old to know the {what}");
        let remedy = "restart the pod, after updating its image if that is pinned";
        self.findings.unknown_fields.push(Problem::for_field(path, message, remedy));
    }

    fn report(&mut self, path: &str, message: impl Into<String>, remedy: impl Into<String>) {
        if self.findings.problems.len() < MAX_PROBLEMS {
            self.findings.problems.push(Problem::for_field(path, message, remedy));
        }
    }
}

/// Returns the first sentence on one line, without its period. A period inside a word, as in a URL, does not
/// end it.
fn first_sentence(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    text.split(". ").next().unwrap_or_default().trim_end_matches('.').to_owned()
}

fn describe_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "an empty value",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "a mapping",
    }
}

fn type_remedy(types: &[&str]) -> String {
    match types.first().copied().unwrap_or_default() {
        "boolean" => "use true or false".to_owned(),
        "integer" => "use an integer, without quotes".to_owned(),
        "number" => "use a number, without quotes".to_owned(),
        "string" => "use a string".to_owned(),
        "array" => "use a list, with each entry on its own line after a dash".to_owned(),
        _ => "use a mapping of field names to values".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUPPORTED_KEYWORDS: [&str; 21] = [
        "$defs",
        "$ref",
        "$schema",
        "anyOf",
        "const",
        "default",
        "description",
        "enum",
        "format",
        "items",
        "maxItems",
        "maxLength",
        "maximum",
        "minItems",
        "minLength",
        "minimum",
        "oneOf",
        "pattern",
        "properties",
        "required",
        "type",
    ];

    /// Calls `callback` on `schema` and on every nested schema.
    fn walk_schemas(schema: &Value, callback: &mut impl FnMut(&Map<String, Value>)) {
        let Some(object) = schema.as_object() else { return };
        callback(object);
        for (keyword, inner) in object {
            match (keyword.as_str(), inner) {
                ("properties" | "$defs", Value::Object(named)) => {
                    named.values().for_each(|schema| walk_schemas(schema, callback));
                }
                ("anyOf" | "oneOf", Value::Array(list)) => {
                    list.iter().for_each(|schema| walk_schemas(schema, callback))
                }
                ("items", schema) => walk_schemas(schema, callback),
                _ => {}
            }
        }
    }

    #[test]
    fn all_schema_keywords_are_supported() {
        walk_schemas(&crds::generate::config_schema(), &mut |schema| {
            for keyword in schema.keys().filter(|keyword| !keyword.starts_with("x-") && *keyword != "title") {
                assert!(SUPPORTED_KEYWORDS.contains(&keyword.as_str()), "{keyword} in {schema:?}");
            }
        });
    }

    #[test]
    fn every_schema_pattern_has_parser() {
        walk_schemas(&crds::generate::config_schema(), &mut |schema| {
            if schema.contains_key("pattern") {
                let schema = Value::Object(schema.clone());
                assert!(validator_for(&schema).is_some(), "{schema}");
            }
        });
    }
}
