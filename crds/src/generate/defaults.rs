//! Removes the defaults of fields inside lists from the CRD. Deserialization applies them instead.
//!
//! If the API server applied them, the stored list would differ from the user's manifest. `kubectl apply`
//! would then report a change every time, and a later `apply --server-side` would conflict.

use std::collections::HashMap;

use serde_json::Value;

/// CEL macros that bind a variable to each list element.
const CEL_MACROS: [&str; 5] = ["all", "exists", "exists_one", "filter", "map"];

/// Moves defaults inside lists into the field descriptions, and rewrites the CEL rules to apply those
/// defaults themselves.
pub(super) fn strip_list_defaults(schema: &mut Value) {
    let original = schema.clone();
    strip_defaults(schema, SchemaNode { schema: &original, is_inside_list: false });
}

fn strip_defaults(schema: &mut Value, node: SchemaNode<'_>) {
    for rule in schema.get_mut("x-kubernetes-validations").and_then(Value::as_array_mut).into_iter().flatten()
    {
        if let Some(text) = rule["rule"].as_str() {
            rule["rule"] = RuleRewriter::new(node).rewrite(text).into();
        }
    }
    for (name, property) in schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten()
    {
        let Some(property_node) = node.field(name) else { continue };
        strip_defaults(property, property_node);
        if node.is_inside_list
            && let Some(default) = property.as_object_mut().and_then(|property| property.remove("default"))
        {
            append_default_to_description(property, &default);
        }
    }
    if let (Some(items), Some(node)) = (schema.get_mut("items"), node.items()) {
        strip_defaults(items, node);
    }
}

/// Appends the default to the description, where `kubectl explain` will show it.
fn append_default_to_description(property: &mut Value, default: &Value) {
    let description = property["description"].as_str().unwrap_or_default();
    let text = match default {
        Value::Object(_) | Value::Null => return,
        Value::Array(items) if items.is_empty() => return,
        _ if description.to_lowercase().contains("default") => return,
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    property["description"] = format!("{description} Default: {text}.").trim_start().into();
}

/// A node of the original schema, before defaults were removed.
#[derive(Clone, Copy)]
struct SchemaNode<'a> {
    schema: &'a Value,
    is_inside_list: bool,
}

impl<'a> SchemaNode<'a> {
    fn field(self, name: &str) -> Option<Self> {
        Some(Self { schema: self.schema.get("properties")?.get(name)?, ..self })
    }

    fn items(self) -> Option<Self> {
        Some(Self { schema: self.schema.get("items")?, is_inside_list: true })
    }

    /// Returns the default that was removed from the field `name`. Only fields inside a list have their
    /// default removed.
    fn stripped_default(self, name: &str) -> Option<&'a Value> {
        self.field(name)?.schema.get("default").filter(|default| self.is_inside_list && !default.is_null())
    }
}

/// Rewrites a CEL rule so that each field access falls back to the default that was removed from the CRD.
struct RuleRewriter<'a> {
    /// The schema of each CEL variable. It is `None` if unknown, for example for an element of a list
    /// literal.
    variables: HashMap<&'a str, Option<SchemaNode<'a>>>,
}

impl<'a> RuleRewriter<'a> {
    fn new(root: SchemaNode<'a>) -> Self {
        Self { variables: [("self", Some(root))].into() }
    }

    fn rewrite(mut self, rule: &'a str) -> String {
        let mut rest = rule;
        let mut output = String::new();
        while !rest.is_empty() {
            let (token, after) = rest.split_at(token_length(rest));
            rest = after;
            // Copy punctuation, string literals and member names after a dot unchanged, because they are not
            // variables.
            if !token.starts_with(is_identifier_char) || output.ends_with('.') && !after.starts_with('(') {
                output.push_str(token);
                continue;
            }
            let Some(arguments) = after.strip_prefix('(') else {
                output.push_str(&self.cel_value_or_default(token));
                continue;
            };
            let (path, function) = token.rsplit_once('.').unwrap_or(("", token));
            if function == "has" {
                let (field, after) = arguments.split_once(')').unwrap_or((arguments, ""));
                output.push_str(&self.cel_is_set_or_defaulted(field));
                rest = after;
                continue;
            }
            if !path.is_empty() {
                output.push_str(&self.cel_value_or_default(path));
                output.push('.');
            }
            output.push_str(function);
            if CEL_MACROS.contains(&function) {
                let entry = arguments.split(',').next().unwrap_or_default().trim();
                self.variables.insert(entry, self.schema_at_path(path).and_then(SchemaNode::items));
            }
        }
        output
    }

    fn schema_at_path(&self, path: &str) -> Option<SchemaNode<'a>> {
        let (variable, fields) = path.split_once('.').unwrap_or((path, ""));
        let fields = fields.split('.').filter(|field| !field.is_empty());
        fields.fold(*self.variables.get(variable)?, |node, field| node?.field(field))
    }

    /// Returns an expression for the field's value, falling back to its default.
    fn cel_value_or_default(&self, path: &str) -> String {
        let absent = self
            .stripped_defaults_along_path(path)
            .into_iter()
            .filter_map(|(field, default)| Some((field, cel_literal(default?)?)));
        absent
            .rev()
            .fold(path.to_owned(), |value, (field, default)| format!("(has({field}) ? {value} : {default})"))
    }

    /// Returns an expression that tests whether the field is set, explicitly or by default.
    fn cel_is_set_or_defaulted(&self, path: &str) -> String {
        let absent = self.stripped_defaults_along_path(path).into_iter().rev();
        absent.fold(format!("has({path})"), |value, (field, default)| match default {
            Some(_) => format!("(!has({field}) || {value})"),
            None => format!("(has({field}) && {value})"),
        })
    }

    /// Returns the fields along the dotted `path` whose default was removed from the CRD, outermost first.
    /// Each comes with the value that its default would give to `path`.
    fn stripped_defaults_along_path<'p>(&self, path: &'p str) -> Vec<(&'p str, Option<&'a Value>)> {
        let ends = path.match_indices('.').map(|(dot, _)| dot).skip(1).chain([path.len()]);
        let default = |end: usize| {
            let (field, rest) = path.split_at(end);
            let (parent, name) = field.rsplit_once('.')?;
            let default = self.schema_at_path(parent)?.stripped_default(name)?;
            Some((field, default.pointer(&rest.replace('.', "/"))))
        };
        ends.filter_map(default).collect()
    }
}

/// Returns the length of the next token: a string literal, a dotted path or a single character.
pub(super) fn token_length(rule: &str) -> usize {
    let mut characters = rule.char_indices();
    let Some((_, first)) = characters.next() else { return 0 };
    if first == '\'' {
        let mut escaped = false;
        let end = characters.find(|(_, character)| {
            let is_end = !escaped && *character == '\'';
            escaped = !escaped && *character == '\\';
            is_end
        });
        return end.map_or(rule.len(), |(quote, _)| quote + 1);
    }
    match is_identifier_char(first) {
        true => {
            rule.find(|character| !is_identifier_char(character) && character != '.').unwrap_or(rule.len())
        }
        false => first.len_utf8(),
    }
}

pub(super) fn is_identifier_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Formats `value` as a CEL literal. Returns `None` for objects and null.
fn cel_literal(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))),
        Value::Array(items) => {
            let items: Option<Vec<String>> = items.iter().map(cel_literal).collect();
            items.map(|items| format!("[{}]", items.join(", ")))
        }
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Object(_) | Value::Null => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        generate::{cluster_policy_crd, policy_crd, policy_crd_with_defaults},
        policy::SidecarPolicy,
    };

    fn schema(crd: &Value) -> &Value {
        &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    }

    #[test]
    fn rewritten_rules_apply_stripped_defaults() {
        let health = json!({"default": {"path": "/"}, "properties": {"path": {"default": "/"}, "udp": {}}});
        let fields = json!({"port": {"default": 80}, "name": {}, "health": health, "tags": {"default": [], "items": {}}});
        let root =
            json!({"properties": {"all": {"items": {"properties": fields}}, "port": {"default": 7070}}});
        let rule =
            |text: &str| RuleRewriter::new(SchemaNode { schema: &root, is_inside_list: false }).rewrite(text);
        for (original, expected) in [
            ("self.port == 1 && has(self.port)", "self.port == 1 && has(self.port)"),
            ("self.all.all(a, a.name == 'a.port')", "self.all.all(a, a.name == 'a.port')"),
            ("self.all.all(a, a.port == 1)", "self.all.all(a, (has(a.port) ? a.port : 80) == 1)"),
            ("self.all.all(a, has(a.port))", "self.all.all(a, (!has(a.port) || has(a.port)))"),
            ("self.all.all(a, has(a.health.udp))", "self.all.all(a, (has(a.health) && has(a.health.udp)))"),
            (
                "self.all.exists(a, a.health.path.size() > 0)",
                "self.all.exists(a, (has(a.health) ? (has(a.health.path) ? a.health.path : '/') : '/').size() > 0)",
            ),
            (
                "self.all.all(a, a.tags.all(t, t != r'\\'') && size(a.tags) < 2)",
                "self.all.all(a, (has(a.tags) ? a.tags : []).all(t, t != r'\\'') && size((has(a.tags) ? a.tags : [])) < 2)",
            ),
            ("['a'].all(a, a.port == 1)", "['a'].all(a, a.port == 1)"),
        ] {
            assert_eq!(rule(original), expected);
        }
    }

    #[test]
    fn crds_have_no_defaults_inside_lists() {
        fn check(schema: &Value, path: &str, in_list: bool) {
            for (name, property) in schema["properties"].as_object().into_iter().flatten() {
                let path = format!("{path}.{name}");
                assert!(!in_list || property.get("default").is_none(), "{path} has a default");
                check(property, &path, in_list);
            }
            if let Some(items) = schema.get("items") {
                check(items, &format!("{path}[]"), true);
            }
        }
        for crd in [policy_crd().unwrap(), cluster_policy_crd().unwrap()] {
            check(schema(&crd), "", false);
        }
    }

    /// Collects the JSON pointer and default value of each defaulted field inside a list.
    fn collect_list_defaults<'a>(
        value: &Value,
        node: SchemaNode<'a>,
        path: &str,
        defaults: &mut Vec<(String, &'a Value)>,
    ) {
        for (name, value) in value.as_object().into_iter().flatten() {
            let path = format!("{path}/{name}");
            defaults.extend(node.stripped_default(name).map(|default| (path.clone(), default)));
            if let Some(node) = node.field(name) {
                collect_list_defaults(value, node, &path, defaults);
            }
        }
        for (index, value) in value.as_array().into_iter().flatten().enumerate() {
            if let Some(node) = node.items() {
                collect_list_defaults(value, node, &format!("{path}/{index}"), defaults);
            }
        }
    }

    #[test]
    fn schema_defaults_match_serde_defaults() {
        let crd = policy_crd_with_defaults().unwrap();
        let stored: Value = serde_yaml::from_str(include_str!("../../tests/stored/policy.yaml")).unwrap();
        let mut defaults = Vec::new();
        collect_list_defaults(
            &stored,
            SchemaNode { schema: schema(&crd), is_inside_list: false },
            "",
            &mut defaults,
        );
        assert!(defaults.len() > 100, "found only {} defaults", defaults.len());
        for (path, default) in defaults {
            let (parent, name) = path.rsplit_once('/').unwrap();
            let parse = |default: Option<&Value>| -> SidecarPolicy {
                let mut policy = stored.clone();
                let fields = policy.pointer_mut(parent).and_then(Value::as_object_mut).unwrap();
                fields.remove(name);
                fields.extend(default.map(|default| (name.to_owned(), default.clone())));
                serde_json::from_value(policy).unwrap()
            };
            assert_eq!(parse(None), parse(Some(default)), "{path}: {default}");
        }
    }
}
