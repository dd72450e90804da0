//! The documented form of a JSON Schema: a tree of object types, with all references resolved.

use schemars::schema_for;
use serde_json::Value;

use super::description::{extract_default, to_markdown};
use crate::{
    schema_check::array_elements,
    units::{ByteSize, Duration, Quantity},
};

/// The prefix of the schema names of built-in Kubernetes types, which the references do not expand.
const KUBERNETES_TYPE_PREFIX: &str = "io.k8s.";

/// Maximums that come from the width of an integer type, not from a limit of the product.
const INTEGER_TYPE_MAXIMUMS: [i64; 2] = [i32::MAX as i64, u32::MAX as i64];

/// An object with named fields. Equal types share one section.
#[derive(PartialEq)]
pub(super) struct ObjectType {
    pub(super) name: String,
    /// The type's own description, which holds for every field of this type.
    pub(super) description: String,
    pub(super) rules: Vec<String>,
    pub(super) fields: Vec<Field>,
}

#[derive(PartialEq)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) value_type: ValueType,
    pub(super) is_list: bool,
    /// The text of the Default column, which is empty if the field has no default.
    pub(super) default: String,
    /// The description, followed by the limits on the value.
    pub(super) description: String,
    pub(super) rules: Vec<String>,
}

/// The type of a field, or of its items if it is a list.
#[derive(PartialEq)]
pub(super) enum ValueType {
    /// A type that has no section, with its name in Markdown.
    Named(String),
    Enum(Vec<String>),
    Object(ObjectType),
}

impl ObjectType {
    pub(super) fn from_root_schema(root: &Value) -> Self {
        Self::new(ResolvedSchema::new(root, root), root)
    }

    fn new(ResolvedSchema { name, schema }: ResolvedSchema<'_>, root: &Value) -> Self {
        let fields = schema["properties"].as_object().into_iter().flatten().map(|(name, property)| {
            let is_required = array_elements(&schema["required"]).any(|required| required == name);
            Field::new(name, property, is_required, root)
        });
        Self {
            name: name.to_owned(),
            description: to_markdown(schema["description"].as_str().unwrap_or_default(), &[]),
            rules: describe_rules(schema, "Rejected"),
            fields: fields.collect(),
        }
    }
}

impl Field {
    fn new(name: &str, property: &Value, is_required: bool, root: &Value) -> Self {
        let is_list = property.get("items").is_some();
        let value = ResolvedSchema::new(if is_list { &property["items"] } else { property }, root);
        let value_type = ValueType::new(value, root);
        let enum_values = match &value_type {
            ValueType::Enum(values) => values.as_slice(),
            _ => &[],
        };
        let text = to_markdown(property["description"].as_str().unwrap_or_default(), enum_values);
        let (text, stated_default) = extract_default(&text);
        let default = match is_required {
            true => "required".to_owned(),
            false => stated_default.unwrap_or_else(|| schema_default(property, &value_type)),
        };

        let mut sentences = vec![text];
        if is_list {
            sentences.extend(describe_list_limits(property));
        } else if matches!(&value_type, ValueType::Named(name) if name.starts_with("integer")) {
            sentences.extend(describe_range(value.schema));
        }
        let mut rules = describe_rules(property, "Rejected");
        if is_list && !matches!(value_type, ValueType::Object(_)) {
            rules.extend(describe_rules(value.schema, "An item is rejected"));
        }
        Self { name: name.to_owned(), value_type, is_list, default, description: sentences.join(" "), rules }
    }
}

impl ValueType {
    fn new(value: ResolvedSchema<'_>, root: &Value) -> Self {
        let ResolvedSchema { name, schema } = value;
        let values = enum_values(schema);
        if name.starts_with(KUBERNETES_TYPE_PREFIX) {
            Self::Named(format!("Kubernetes `{}`", name.rsplit('.').next().unwrap_or(name)))
        } else if schema.get("properties").is_some() {
            Self::Object(ObjectType::new(value, root))
        } else if values.is_empty() {
            Self::Named(scalar_type_name(schema).to_owned())
        } else {
            Self::Enum(values)
        }
    }
}

/// A schema without its `$ref` and `Option` wrappers.
#[derive(Clone, Copy)]
struct ResolvedSchema<'a> {
    /// The name under `$defs`, which is empty for an inline schema.
    name: &'a str,
    schema: &'a Value,
}

impl<'a> ResolvedSchema<'a> {
    fn new(schema: &'a Value, root: &'a Value) -> Self {
        if schema["anyOf"][1]["type"] == "null" {
            return Self::new(&schema["anyOf"][0], root);
        }
        match schema["$ref"].as_str().and_then(|reference| reference.strip_prefix("#/$defs/")) {
            Some(name) => Self { name, schema: &root["$defs"][name] },
            None => Self { name: "", schema },
        }
    }
}

fn scalar_type_name(schema: &Value) -> &str {
    let units = [
        ("duration", schema_for!(Duration)),
        ("size", schema_for!(ByteSize)),
        ("quantity", schema_for!(Quantity)),
    ];
    if let Some((name, _)) = units.iter().find(|(_, unit)| unit.get("pattern") == schema.get("pattern")) {
        return name;
    }
    if schema["x-kubernetes-int-or-string"] == true {
        return "integer or string";
    }
    // The type of an `Option` is a list: the inner type, then "null".
    schema["type"].as_str().or(schema["type"][0].as_str()).unwrap_or("value")
}

/// Returns the allowed values. `schemars` lists the variants that have a doc comment under `oneOf`.
fn enum_values(schema: &Value) -> Vec<String> {
    let values = array_elements(&schema["enum"]).chain(schema.get("const")).filter(|value| !value.is_null());
    values.map(to_unquoted_string).chain(array_elements(&schema["oneOf"]).flat_map(enum_values)).collect()
}

/// Returns the default of an optional field whose description states none.
fn schema_default(property: &Value, value_type: &ValueType) -> String {
    let is_option = property["type"][1] == "null" || property["anyOf"][1]["type"] == "null";
    let rejects_empty_list = property["minItems"].as_u64() > Some(0);
    match (&property["default"], value_type) {
        (Value::Null, _) if is_option || rejects_empty_list => String::new(),
        (Value::Null, ValueType::Enum(_)) if property["type"] != "array" => String::new(),
        (Value::Null, _) if property["type"] == "array" => "`[]`".to_owned(),
        (Value::Null, _) if property["type"] == "boolean" => "`false`".to_owned(),
        (Value::Null | Value::Object(_), ValueType::Object(_)) => "see fields".to_owned(),
        (Value::Null, _) => String::new(),
        (Value::String(text), _) if text.is_empty() => "`\"\"`".to_owned(),
        (value, _) => format!("`{}`", to_unquoted_string(value)),
    }
}

fn describe_range(schema: &Value) -> Option<String> {
    let maximum = schema["maximum"].as_i64().filter(|maximum| !INTEGER_TYPE_MAXIMUMS.contains(maximum));
    match (schema["minimum"].as_i64()?, maximum) {
        (minimum, Some(maximum)) => Some(format!("Range: {minimum} to {maximum}.")),
        (0, None) => None,
        (minimum, None) => Some(format!("Minimum: {minimum}.")),
    }
}

fn describe_list_limits(schema: &Value) -> impl Iterator<Item = String> {
    let length = match (schema["minItems"].as_u64().unwrap_or(0), schema["maxItems"].as_u64()) {
        (_, None) => None,
        (1, Some(1)) => Some("Exactly one item.".to_owned()),
        (0, Some(maximum)) => Some(format!("Up to {maximum} items.")),
        (minimum, Some(maximum)) => Some(format!("Takes {minimum} to {maximum} items.")),
    };
    let key = schema["x-kubernetes-list-map-keys"][0].as_str();
    length.into_iter().chain(key.map(|key| format!("Each `{key}` must be unique.")))
}

/// Describes the CEL rules of `schema` by their `refusedIf` keys, without duplicates. Each sentence starts
/// with `opening`.
fn describe_rules(schema: &Value, opening: &str) -> Vec<String> {
    let mut rules = Vec::new();
    for rule in array_elements(&schema["x-kubernetes-validations"]) {
        let condition = to_unquoted_string(&rule["refusedIf"]);
        let text = match condition.strip_prefix("not ") {
            Some(requirement) => format!("{opening} unless {requirement}."),
            None => format!("{opening} if {condition}."),
        };
        if !rules.contains(&text) {
            rules.push(text);
        }
    }
    rules
}

fn to_unquoted_string(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
