//! Compares a value with the schema of SidecarConfig, and goes on after an error, so that all are found.
//!
//! It knows the keywords that the schema uses and no others; a test fails when the schema starts to use another. Texts
//! are judged by [parsers](super::texts) rather than by their patterns, since those name the remedy.

use serde_json::{Map, Value};

use super::{
    Problem,
    lines::Lines,
    texts::{DURATION, parser},
    unknown,
};

/// Longest list of one file's problems: enough to mend it, too short to flood a log.
pub(super) const MAX_PROBLEMS: usize = 100;

/// What fields of the file as a whole begin with that are its writer's own, as in Compose files.
const OWN_FIELD: &str = "x-";

/// A value that is written with quotes or without, as Kubernetes calls it.
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";

/// What differs from the schema.
#[derive(Debug, Default)]
pub(super) struct Shape {
    pub(super) problems: Vec<Problem>,
    /// Fields that the schema does not have, and that do no harm where they are left out.
    pub(super) unknown: Vec<Problem>,
    /// Those of listeners that may keep clients out, in what an operator wrote that knows more.
    pub(super) unguarded: Vec<Problem>,
}

/// A value that is being compared.
struct Comparison<'a> {
    root: &'a Value,
    text: &'a str,
    /// Whether a person wrote this, and no operator that may be newer and know more. Its lists may be longer too: the upper limits are those
    /// of a policy, and Gateway API has others.
    by_hand: bool,
    found: Shape,
}

impl Shape {
    /// `text` is what the value was read from.
    pub(super) fn compare(root: &Value, text: &str, value: &Value) -> Self {
        let by_hand = value.get("policy").is_none_or(Value::is_null);
        let mut comparison = Comparison { root, text, by_hand, found: Self::default() };
        comparison.compare(root, value, "");
        comparison.found
    }
}

impl Comparison<'_> {
    fn compare(&mut self, schema: &Value, value: &Value, path: &str) {
        let Some(schema) = resolve(self.root, schema, value) else { return };
        let types = types(schema);
        if !types.is_empty() && !types.iter().any(|expected| is(expected, value)) {
            let remedy = match value {
                Value::Number(number)
                    if schema.get("pattern").and_then(Value::as_str) == DURATION.as_deref() =>
                {
                    format!("write {number}s for seconds")
                }
                _ => wanted(&types),
            };
            self.problem(path, format!("this is {}", kind(value)), remedy);
            return;
        }
        match value {
            Value::Object(object) => self.compare_object(schema, object, path),
            Value::Array(items) => self.compare_items(schema, items, path),
            Value::String(text) => self.compare_text(schema, text, path),
            Value::Number(number) => self.compare_number(schema, number, path),
            Value::Null | Value::Bool(_) => {}
        }
    }

    fn compare_object(&mut self, schema: &Value, object: &Map<String, Value>, path: &str) {
        let none = Map::new();
        let properties = schema.get("properties").and_then(Value::as_object).unwrap_or(&none);
        for (key, value) in object {
            let path = join(path, key);
            match properties.get(key) {
                Some(schema) => self.compare(schema, value, &path),
                None => self.unknown(path, key, value, properties),
            }
        }
        let required = schema.get("required").and_then(Value::as_array).into_iter().flatten();
        for name in required.filter_map(Value::as_str).filter(|name| !object.contains_key(*name)) {
            let meaning = properties.get(name).and_then(|schema| schema.get("description"));
            let meaning = meaning.and_then(Value::as_str).map(first_sentence);
            let meaning = meaning.map(|text| format!(" ({text})")).unwrap_or_default();
            self.problem(&join(path, name), "it is missing".to_owned(), format!("add {name}{meaning}"));
        }
    }

    fn unknown(&mut self, path: String, key: &str, value: &Value, known: &Map<String, Value>) {
        let remedy = unknown::remedy(key, known);
        let is_of_file = path == key;
        if self.by_hand {
            if is_of_file && (key.starts_with(OWN_FIELD) || Lines::parse(self.text).shares(key)) {
                return;
            }
            if !is_of_file || unknown::is_misspelt(key, known) {
                return self.problem(&path, "this field is unknown".to_owned(), remedy);
            }
            if unknown::has_guard(key, value) {
                let message = "this field is unknown, and counts for no listener".to_owned();
                let remedy = format!(
                    "write it within the listeners that it is for, or name your own fields {OWN_FIELD}{key}"
                );
                return self.problem(&path, message, remedy);
            }
        } else if listens(&path) && unknown::guards(&path) {
            let message = "this sidecar is too old to know the field, and what it guards would be open";
            let remedy = "replace the pod: a new one gets the sidecar that this was written for";
            return self.found.unguarded.push(Problem::at(path, message, remedy));
        }
        if self.found.unknown.len() < MAX_PROBLEMS {
            self.found.unknown.push(Problem::at(path, "this field is unknown and ignored", remedy));
        }
    }

    fn compare_items(&mut self, schema: &Value, items: &[Value], path: &str) {
        let (least, most) = (limit(schema, "minItems"), limit(schema, "maxItems"));
        if least.is_some_and(|least| items.len() < least) {
            self.problem(path, "the list is empty".to_owned(), "add an entry".to_owned());
        }
        if let Some(most) = most.filter(|most| self.by_hand && items.len() > *most) {
            let message = format!("the list has {} entries", items.len());
            let remedy = if path.ends_with(".addresses") {
                format!("write {most} at most, and the others in a further `- addresses:` entry")
            } else {
                format!("at most {most} are possible")
            };
            self.problem(path, message, remedy);
        }
        if let Some(schema) = schema.get("items") {
            for (index, item) in items.iter().enumerate() {
                self.compare(schema, item, &format!("{path}[{index}]"));
            }
        }
    }

    fn compare_text(&mut self, schema: &Value, text: &str, path: &str) {
        let choices = choices(schema);
        if !choices.is_empty() && !choices.contains(&text) {
            let choices = choices.join(", ");
            return self.problem(
                path,
                format!("{text:?} is not possible here"),
                format!("write one of {choices}"),
            );
        }
        let length = text.chars().count();
        if let Some(least) = limit(schema, "minLength").filter(|least| length < *least) {
            let (message, remedy) = match length {
                0 => ("the text is empty".to_owned(), "write something".to_owned()),
                _ => (format!("the text has {length} characters"), format!("at least {least} are needed")),
            };
            return self.problem(path, message, remedy);
        }
        if let Some(most) = limit(schema, "maxLength").filter(|most| self.by_hand && length > *most) {
            let message = format!("the text has {length} characters");
            return self.problem(path, message, format!("at most {most} are possible"));
        }
        if let Some(Err((message, remedy))) = parser(schema).map(|parse| parse(text)) {
            self.problem(path, message, remedy);
        }
    }

    fn compare_number(&mut self, schema: &Value, number: &serde_json::Number, path: &str) {
        let bound = |keyword| schema.get(keyword).and_then(Value::as_f64);
        let (least, most) = (bound("minimum"), bound("maximum").filter(|_| self.by_hand));
        let Some(value) = number.as_f64() else { return };
        if least.is_some_and(|least| value < least) || most.is_some_and(|most| value > most) {
            let remedy = match (least, most) {
                (Some(least), Some(most)) => format!("write a number from {least} to {most}"),
                (Some(least), None) => format!("write a number of at least {least}"),
                (None, most) => format!("write a number of at most {}", most.unwrap_or_default()),
            };
            self.problem(path, format!("{number} is out of range"), remedy);
        }
    }

    fn problem(&mut self, path: &str, message: String, remedy: String) {
        if self.found.problems.len() < MAX_PROBLEMS {
            self.found.problems.push(Problem::at(path, message, remedy));
        }
    }
}

/// Follows `$ref`, and `anyOf` to the branch that is not null; `None` when the value is null and may be.
fn resolve<'a>(root: &'a Value, schema: &'a Value, value: &Value) -> Option<&'a Value> {
    if let Some(name) = schema.get("$ref").and_then(Value::as_str) {
        return resolve(root, root.pointer(name.strip_prefix('#')?)?, value);
    }
    let Some(branches) = schema.get("anyOf").and_then(Value::as_array) else { return Some(schema) };
    if schema.get(INT_OR_STRING).is_some() {
        return Some(schema);
    }
    let null = |branch: &&Value| branch.get("type").is_some_and(|kind| kind == "null");
    if value.is_null() && branches.iter().any(|branch| null(&branch)) {
        return None;
    }
    resolve(root, branches.iter().find(|branch| !null(branch))?, value)
}

fn types(schema: &Value) -> Vec<&str> {
    if schema.get(INT_OR_STRING).is_some() {
        return vec!["integer", "string"];
    }
    match schema.get("type") {
        Some(Value::String(one)) => vec![one],
        Some(Value::Array(several)) => several.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

/// Whether a field is one of a listener, or of the key-value store.
fn listens(path: &str) -> bool {
    path.split(['[', '.']).next().is_some_and(|kind| ["http", "tcp", "udp", "kv"].contains(&kind))
}

/// In one line, without its full stop. One within a word, as in a URL, ends nothing.
fn first_sentence(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    text.split(". ").next().unwrap_or_default().trim_end_matches('.').to_owned()
}

fn is(expected: &str, value: &Value) -> bool {
    match value {
        Value::Null => expected == "null",
        Value::Bool(_) => expected == "boolean",
        Value::Number(number) => expected == "number" || expected == "integer" && !number.is_f64(),
        Value::String(_) => expected == "string",
        Value::Array(_) => expected == "array",
        Value::Object(_) => expected == "object",
    }
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "empty",
        Value::Bool(_) => "true or false",
        Value::Number(_) => "a number",
        Value::String(_) => "a text",
        Value::Array(_) => "a list",
        Value::Object(_) => "a mapping",
    }
}

fn wanted(types: &[&str]) -> String {
    match types.first().copied().unwrap_or_default() {
        "boolean" => "write true or false".to_owned(),
        "integer" => "write a whole number, without quotes".to_owned(),
        "number" => "write a number, without quotes".to_owned(),
        "string" => "write a text".to_owned(),
        "array" => "write a list: each entry on its own line, after a dash".to_owned(),
        _ => "write a mapping of field names and values".to_owned(),
    }
}

/// Texts of an enum, in either of the ways in which `schemars` writes them.
fn choices(schema: &Value) -> Vec<&str> {
    let listed = schema.get("enum").and_then(Value::as_array).into_iter().flatten();
    let alternatives = schema.get("oneOf").and_then(Value::as_array).into_iter().flatten();
    let described = alternatives.flat_map(|branch| {
        let listed = branch.get("enum").and_then(Value::as_array).into_iter().flatten();
        listed.chain(branch.get("const"))
    });
    listed.chain(described).filter_map(Value::as_str).collect()
}

fn limit(schema: &Value, keyword: &str) -> Option<usize> {
    schema.get(keyword)?.as_u64().and_then(|limit| usize::try_from(limit).ok())
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [&str; 21] = [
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

    /// Calls `visit` with each schema inside of `schema`.
    fn each(schema: &Value, visit: &mut impl FnMut(&Map<String, Value>)) {
        let Some(object) = schema.as_object() else { return };
        visit(object);
        for (keyword, inner) in object {
            match (keyword.as_str(), inner) {
                ("properties" | "$defs", Value::Object(named)) => {
                    named.values().for_each(|schema| each(schema, visit));
                }
                ("anyOf" | "oneOf", Value::Array(list)) => list.iter().for_each(|schema| each(schema, visit)),
                ("items", schema) => each(schema, visit),
                _ => {}
            }
        }
    }

    #[test]
    fn every_keyword_of_the_schema_is_understood() {
        each(&crds::generate::config_schema(), &mut |schema| {
            for keyword in schema.keys().filter(|keyword| !keyword.starts_with("x-") && *keyword != "title") {
                assert!(KNOWN.contains(&keyword.as_str()), "{keyword} in {schema:?}");
            }
        });
    }

    #[test]
    fn every_pattern_of_the_schema_has_a_parser_that_names_the_remedy() {
        each(&crds::generate::config_schema(), &mut |schema| {
            if schema.contains_key("pattern") {
                let schema = Value::Object(schema.clone());
                assert!(parser(&schema).is_some(), "{schema}");
            }
        });
    }
}
