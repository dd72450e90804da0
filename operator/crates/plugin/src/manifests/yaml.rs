//! Reads and writes YAML the way kubectl does, by YAML 1.1 rules: `yes` is true and `0640` is 416 unless they
//! are quoted.

use std::str::FromStr;

use serde_json::{Map, Number, Value};
use yaml_edit::{AsYaml, Document, Mapping, ScalarStyle, ScalarValue, Sequence, YamlValue};

/// An error from parsing a single YAML document.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    #[error(transparent)]
    Syntax(#[from] serde_yaml::Error),
    #[error("{0} at line {line}", line = .0.line)]
    Nesting(#[from] validation::NestingError),
    #[error("{0}")]
    Content(String),
}

/// Parses a single YAML document into a JSON value.
pub(crate) fn parse(text: &str) -> Result<Value, YamlError> {
    validation::check_nesting(text)?;
    // Validate with libyaml first. kubectl's parser is derived from it, and it is strict, reports error
    // positions and limits alias expansion.
    let strict: serde_yaml::Value = serde_yaml::from_str(text)?;
    if strict.is_null() {
        return Ok(Value::Null);
    }
    let content_error = |error: &dyn std::error::Error| YamlError::Content(error.to_string());
    let document = Document::from_str(text).map_err(|error| content_error(&error))?;
    YamlValue::from_document(&document).map(to_json).map_err(|error| content_error(&error))
}

fn to_json(yaml: YamlValue) -> Value {
    match yaml {
        YamlValue::Scalar(scalar) => {
            let is_string = scalar.style() != ScalarStyle::Plain || scalar.tag() == Some("!!str");
            if is_string { scalar.value().into() } else { parse_plain_scalar(scalar.value()) }
        }
        YamlValue::Sequence(items) => items.into_iter().map(to_json).collect(),
        YamlValue::Mapping(entries) => to_json_object(entries),
        YamlValue::OrderedMapping(entries) | YamlValue::Pairs(entries) => to_json_object(entries),
        YamlValue::Set(keys) => {
            to_json_object(keys.into_iter().map(|key| (key, YamlValue::Scalar(ScalarValue::null()))))
        }
        YamlValue::Tagged(_, inner) => to_json(*inner),
    }
}

fn to_json_object(entries: impl IntoIterator<Item = (String, YamlValue)>) -> Value {
    Value::Object(entries.into_iter().map(|(key, entry)| (key, to_json(entry))).collect())
}

/// Resolves an unquoted scalar to null, a boolean, a number or a string.
fn parse_plain_scalar(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => true.into(),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => false.into(),
        _ => parse_number(text).map_or_else(|| text.into(), Value::Number),
    }
}

/// Parses a number in Go syntax, such as `0640`, `0x1F`, `1_000`, `1.5` or `12e03`.
fn parse_number(text: &str) -> Option<Number> {
    if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
        return None;
    }
    let digits = text.replace('_', "");
    let (sign, unsigned) = match digits.strip_prefix('-') {
        Some(unsigned) => ("-", unsigned),
        None => ("", digits.strip_prefix('+').unwrap_or(&digits)),
    };
    let (radix, magnitude) = match unsigned.get(..2).map(str::to_ascii_lowercase).as_deref() {
        Some("0x") => (16, &unsigned[2..]),
        Some("0o") => (8, &unsigned[2..]),
        Some("0b") => (2, &unsigned[2..]),
        Some(start) if start.starts_with('0') => (8, &unsigned[1..]),
        _ => (10, unsigned),
    };
    let is_integer = !magnitude.is_empty() && magnitude.chars().all(|digit| digit.is_digit(radix));
    if is_integer && let Ok(number) = i128::from_str_radix(&format!("{sign}{magnitude}"), radix) {
        return Number::from_i128(number);
    }
    if !unsigned.chars().all(|c| c.is_ascii_digit() || ".eE+-".contains(c)) {
        return None;
    }
    let number: f64 = digits.parse().ok()?;
    // Like Go's JSON encoder, represent integral floats as integers.
    let is_small_integer = number.fract() == 0.0 && number.abs() < 1e15;
    if is_small_integer { format!("{number:.0}").parse().ok() } else { Number::from_f64(number) }
}

/// Returns `true` if every YAML parser reads `text` as the same string without quotes. The check is
/// conservative, because quoting is always safe.
fn is_safe_unquoted(text: &str) -> bool {
    const RESERVED_WORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_safe_char = |c: char| c.is_ascii_alphanumeric() || "-_./:@".contains(c);
    text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/')
        && text.chars().all(is_safe_char)
        && !text.ends_with(':')
        && !RESERVED_WORDS.contains(&text.to_ascii_lowercase().as_str())
}

/// Builds YAML syntax tree nodes from JSON values.
#[derive(Debug, Clone, Copy)]
pub(crate) struct YamlWriter {
    /// Whether to quote all strings, so that a JSON document remains valid JSON.
    pub(crate) quote_strings: bool,
}

impl YamlWriter {
    /// Builds a mapping with the `name` key first, as is conventional for containers and volumes.
    pub(crate) fn build_mapping(self, entries: &Map<String, Value>) -> Mapping {
        let mapping = Mapping::new();
        let (names, rest): (Vec<_>, Vec<_>) = entries.iter().partition(|(key, _)| *key == "name");
        for (key, value) in names.into_iter().chain(rest) {
            self.set(&mapping, key, value);
        }
        mapping
    }

    fn build_sequence(self, items: &[Value]) -> Sequence {
        let sequence = Sequence::new();
        for item in items {
            self.insert(&sequence, sequence.len(), item);
        }
        sequence
    }

    /// Inserts `key`, or replaces its value if it exists.
    pub(crate) fn set(self, mapping: &Mapping, key: &str, value: &Value) {
        mapping.set(self.string_scalar(key), &*self.build(value));
    }

    /// Inserts `value` before the item at `index`.
    pub(crate) fn insert(self, sequence: &Sequence, index: usize, value: &Value) {
        sequence.insert(index, &*self.build(value));
    }

    fn build(self, value: &Value) -> Box<dyn AsYaml> {
        match value {
            Value::Null => Box::new(ScalarValue::null()),
            Value::Bool(value) => Box::new(*value),
            Value::Number(number) => match number.as_i64() {
                Some(number) => Box::new(number),
                None => Box::new(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => Box::new(self.string_scalar(text)),
            Value::Array(items) => Box::new(self.build_sequence(items)),
            Value::Object(entries) => Box::new(self.build_mapping(entries)),
        }
    }

    fn string_scalar(self, text: &str) -> ScalarValue {
        if is_safe_unquoted(text) && !self.quote_strings {
            ScalarValue::plain(text)
        } else {
            ScalarValue::double_quoted(text)
        }
    }
}
