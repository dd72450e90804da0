//! Validates a JSON value against one of this crate's schemas, and finds all violations in one pass.
//!
//! Only the keywords that those schemas use are supported. A [`Reporter`] formats the messages and handles
//! unknown fields and patterns.

use std::collections::HashSet;

use serde_json::{Map, Number, Value};

use crate::json_pointer;

/// Schema extension for a value that can be an integer or a string.
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";

/// The rules by which a schema is interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaDialect {
    /// JSON Schema as `schemars` generates it. Paths look like `http[0].port`.
    JsonSchema {
        /// Whether `maximum`, `maxItems` and `maxLength` apply.
        checks_upper_bounds: bool,
    },
    /// The structural schema of a CRD: a null counts as absent, and lists may have unique keys. Paths are
    /// JSON Pointers.
    Kubernetes,
}

/// A constraint of the schema that a value does not meet.
#[derive(Debug, Clone, PartialEq)]
pub enum Violation<'a> {
    /// The value has none of the `expected` types.
    WrongType {
        expected: Vec<&'a str>,
    },
    NotInEnum {
        choices: Vec<&'a Value>,
    },
    /// The object lacks a required field.
    MissingField {
        name: &'a str,
    },
    /// An earlier item of the list has the same key.
    DuplicateItem {
        key: String,
    },
    /// The list has too few items, or the string too few characters.
    TooShort {
        length: usize,
        min: usize,
    },
    /// The list has too many items, or the string too many characters.
    TooLong {
        length: usize,
        max: usize,
    },
    /// The number is outside these bounds.
    OutOfRange {
        min: Option<f64>,
        max: Option<f64>,
    },
}

/// Receives the violations that [`check`] finds. In each method, `schema` describes the value at `path`.
pub trait Reporter {
    fn report(&mut self, path: &str, value: &Value, schema: &Value, violation: Violation<'_>);

    /// Handles a field that the schema does not declare. `declared` holds the properties that the schema does
    /// declare.
    fn report_unknown_field(&mut self, path: &str, key: &str, value: &Value, declared: &Map<String, Value>);

    /// Checks `text` against the pattern in its schema, if there is one. Called only for strings that meet
    /// all other constraints.
    fn check_pattern(&mut self, path: &str, text: &str, schema: &Value);
}

/// Validates `value` against `schema`.
pub fn check(schema: &Value, value: &Value, dialect: SchemaDialect, reporter: &mut dyn Reporter) {
    Checker { root: schema, dialect, reporter }.check_value("", value, schema);
}

impl SchemaDialect {
    /// Returns the path of the field `key` of the object at `path`.
    pub fn field_path(self, path: &str, key: &str) -> String {
        match self {
            Self::Kubernetes => format!("{path}/{}", json_pointer::escape(key)),
            Self::JsonSchema { .. } if path.is_empty() => key.to_owned(),
            Self::JsonSchema { .. } => format!("{path}.{key}"),
        }
    }

    fn item_path(self, path: &str, index: usize) -> String {
        match self {
            Self::Kubernetes => format!("{path}/{index}"),
            Self::JsonSchema { .. } => format!("{path}[{index}]"),
        }
    }

    fn checks_upper_bounds(self) -> bool {
        self != Self::JsonSchema { checks_upper_bounds: false }
    }
}

struct Checker<'a> {
    root: &'a Value,
    dialect: SchemaDialect,
    reporter: &'a mut dyn Reporter,
}

impl Checker<'_> {
    fn is_kubernetes(&self) -> bool {
        self.dialect == SchemaDialect::Kubernetes
    }

    fn check_value(&mut self, path: &str, value: &Value, schema: &Value) {
        if self.is_kubernetes() && value.is_null() {
            return;
        }
        let Some(schema) = resolve_schema(self.root, schema, value) else { return };
        let mut choices = enum_values(schema);
        if !self.is_kubernetes() {
            // Compare only strings with the enum values. A value of another type gets a `WrongType` error
            // below instead.
            choices.retain(|choice| choice.is_string() && value.is_string());
        }
        if !choices.is_empty() && !choices.contains(&value) {
            return self.reporter.report(path, value, schema, Violation::NotInEnum { choices });
        }
        let expected = allowed_types(schema);
        if !expected.is_empty() && !expected.iter().any(|name| has_type(value, name)) {
            return self.reporter.report(path, value, schema, Violation::WrongType { expected });
        }
        match value {
            Value::Object(fields) => self.check_object(path, value, fields, schema),
            Value::Array(items) => {
                self.check_length(path, value, items.len(), schema, ["minItems", "maxItems"]);
                self.check_items(path, items, schema);
            }
            Value::String(text) => {
                if self.check_length(path, value, text.chars().count(), schema, ["minLength", "maxLength"]) {
                    self.reporter.check_pattern(path, text, schema);
                }
            }
            // Skip the range check for an int-or-string field, because its Rust type checks the range when it
            // is parsed.
            Value::Number(number) if self.is_kubernetes() && schema.get(INT_OR_STRING).is_some() => {
                if !number.is_i64() {
                    self.reporter.report(path, value, schema, Violation::WrongType { expected });
                }
            }
            Value::Number(number) => self.check_range(path, value, number, schema),
            Value::Null | Value::Bool(_) => {}
        }
    }

    fn check_object(&mut self, path: &str, value: &Value, fields: &Map<String, Value>, schema: &Value) {
        // Errors are reported in the order of these checks. For a policy, an object's missing fields come
        // before errors inside its fields. For a configuration file, a misspelled field comes before the
        // "missing field" error that it causes.
        if self.is_kubernetes() {
            self.check_required(path, value, schema);
            self.check_fields(path, fields, schema);
        } else {
            self.check_fields(path, fields, schema);
            self.check_required(path, value, schema);
        }
    }

    fn check_required(&mut self, path: &str, object: &Value, schema: &Value) {
        for name in array_elements(&schema["required"]).filter_map(Value::as_str) {
            if object.get(name).is_none_or(|field| self.is_kubernetes() && field.is_null()) {
                self.reporter.report(path, object, schema, Violation::MissingField { name });
            }
        }
    }

    fn check_fields(&mut self, path: &str, fields: &Map<String, Value>, schema: &Value) {
        let empty = Map::new();
        let declared = schema["properties"].as_object().unwrap_or(&empty);
        let additional = schema.get("additionalProperties").filter(|schema| schema.is_object());
        for (key, value) in fields {
            let path = self.dialect.field_path(path, key);
            match declared.get(key).or(additional) {
                Some(schema) => self.check_value(&path, value, schema),
                None if schema["x-kubernetes-preserve-unknown-fields"] == true => {}
                None => self.reporter.report_unknown_field(&path, key, value, declared),
            }
        }
    }

    fn check_items(&mut self, path: &str, items: &[Value], schema: &Value) {
        let Some(item_schema) = schema.get("items") else { return };
        let mut keys = HashSet::new();
        for (index, item) in items.iter().enumerate() {
            let path = self.dialect.item_path(path, index);
            if self.is_kubernetes()
                && let Some(key) = list_item_key(item, schema)
                && !keys.insert(key.clone())
            {
                self.reporter.report(&path, item, item_schema, Violation::DuplicateItem { key });
            }
            self.check_value(&path, item, item_schema);
        }
    }

    /// Returns `true` if `length` is within bounds. `keywords` names the schema's minimum and maximum, such
    /// as `minItems` and `maxItems`.
    fn check_length(
        &mut self,
        path: &str,
        value: &Value,
        length: usize,
        schema: &Value,
        keywords: [&str; 2],
    ) -> bool {
        let bounds = keywords.map(|keyword| usize::try_from(schema[keyword].as_u64()?).ok());
        let violation = match bounds {
            [Some(min), _] if length < min => Violation::TooShort { length, min },
            [_, Some(max)] if length > max && self.dialect.checks_upper_bounds() => {
                Violation::TooLong { length, max }
            }
            _ => return true,
        };
        self.reporter.report(path, value, schema, violation);
        false
    }

    fn check_range(&mut self, path: &str, value: &Value, number: &Number, schema: &Value) {
        let Some(number) = number.as_f64() else { return };
        let min = schema["minimum"].as_f64();
        let max = schema["maximum"].as_f64().filter(|_| self.dialect.checks_upper_bounds());
        if min.is_some_and(|min| number < min) || max.is_some_and(|max| number > max) {
            self.reporter.report(path, value, schema, Violation::OutOfRange { min, max });
        }
    }
}

/// Follows `$ref` and the non-null branch of `anyOf`. Returns `None` if the value is null and the schema
/// allows that.
fn resolve_schema<'a>(root: &'a Value, schema: &'a Value, value: &Value) -> Option<&'a Value> {
    if let Some(name) = schema.get("$ref").and_then(Value::as_str) {
        return resolve_schema(root, root.pointer(name.strip_prefix('#')?)?, value);
    }
    let Some(branches) = schema.get("anyOf").and_then(Value::as_array) else { return Some(schema) };
    if schema.get(INT_OR_STRING).is_some() {
        return Some(schema);
    }
    let is_null_branch = |branch: &&Value| branch.get("type").is_some_and(|kind| kind == "null");
    if value.is_null() && branches.iter().any(|branch| is_null_branch(&branch)) {
        return None;
    }
    resolve_schema(root, branches.iter().find(|branch| !is_null_branch(branch))?, value)
}

fn allowed_types(schema: &Value) -> Vec<&str> {
    if schema.get(INT_OR_STRING).is_some() {
        return vec!["integer", "string"];
    }
    match schema.get("type") {
        Some(Value::String(name)) => vec![name],
        Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

fn has_type(value: &Value, expected: &str) -> bool {
    match value {
        Value::Null => expected == "null",
        Value::Bool(_) => expected == "boolean",
        Value::Number(number) => expected == "number" || expected == "integer" && !number.is_f64(),
        Value::String(_) => expected == "string",
        Value::Array(_) => expected == "array",
        Value::Object(_) => expected == "object",
    }
}

/// Returns the values of an enum. `schemars` lists them under `enum`, or under `oneOf` if the variants have
/// doc comments.
fn enum_values(schema: &Value) -> Vec<&Value> {
    let documented = array_elements(&schema["oneOf"])
        .flat_map(|branch| array_elements(&branch["enum"]).chain(branch.get("const")));
    array_elements(&schema["enum"]).chain(documented).collect()
}

/// Returns the key that identifies `item`, if the list is a set or a map.
fn list_item_key(item: &Value, list_schema: &Value) -> Option<String> {
    let fields = array_elements(&list_schema["x-kubernetes-list-map-keys"]).filter_map(Value::as_str);
    let values: Vec<String> = fields.map(|field| item[field].to_string()).collect();
    if values.is_empty() {
        return (list_schema["x-kubernetes-list-type"] == "set").then(|| item.to_string());
    }
    Some(values.join(", "))
}

pub fn array_elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
