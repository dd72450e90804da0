//! The `to_yaml` filter, whose output means the same in YAML 1.1 and 1.2, wherever a template places it.
//!
//! `serde_yaml` alone cannot do that. It quotes only for YAML 1.2, so most parsers would read `no` as a boolean
//! and `12:30` as a number. It also writes block scalars, whose value depends on the text that follows them.

use minijinja::{
    Error, ErrorKind,
    value::{Value, ValueKind},
};

use super::template_formats::{needs_escape, require_defined, to_json};

/// Parsers look at most 1024 characters ahead for a colon, so a longer key needs the `?` indicator.
const MAX_IMPLICIT_KEY_BYTES: usize = 1000;

/// Unquoted words that some parser does not read as strings, in any letter case.
const RESERVED_WORDS: [&str; 15] = [
    "y", "n", "yes", "no", "on", "off", "true", "false", "null", ".inf", "+.inf", "-.inf", ".nan", "<<", "=",
];

/// Formats a value as YAML in block style. Like Helm's `toYaml`, it omits the final line break.
pub(super) fn to_yaml(value: &Value, max_bytes: u64) -> Result<String, Error> {
    let mut writer = YamlWriter { text: String::new(), max_bytes };
    writer.write_node(require_defined(value)?, 0)?;
    Ok(writer.text)
}

struct YamlWriter {
    text: String,
    max_bytes: u64,
}

impl YamlWriter {
    /// Continues the current line with `value`, and indents its further lines by `indent`.
    fn write_node(&mut self, value: &Value, indent: usize) -> Result<(), Error> {
        if !is_block(value) {
            return self.write(&format_inline(value)?);
        }
        for (index, item) in value.try_iter()?.enumerate() {
            if index > 0 {
                self.start_line(indent)?;
            }
            if value.kind() == ValueKind::Map {
                self.write_entry(&item, &value.get_item(&item)?, indent)?;
            } else {
                self.write("- ")?;
                self.write_node(&item, indent + 2)?;
            }
        }
        Ok(())
    }

    fn write_entry(&mut self, key: &Value, value: &Value, indent: usize) -> Result<(), Error> {
        let key = format_inline(key)?;
        if key.len() > MAX_IMPLICIT_KEY_BYTES {
            self.write(&format!("? {key}"))?;
            self.start_line(indent)?;
        } else {
            self.write(&key)?;
        }
        self.write(":")?;
        let indent = if value.kind() == ValueKind::Map { indent + 2 } else { indent };
        if is_block(value) {
            self.start_line(indent)?;
        } else {
            self.write(" ")?;
        }
        self.write_node(value, indent)
    }

    fn start_line(&mut self, indent: usize) -> Result<(), Error> {
        self.write("\n")?;
        self.write(&" ".repeat(indent))
    }

    fn write(&mut self, text: &str) -> Result<(), Error> {
        ((self.text.len() + text.len()) as u64 <= self.max_bytes).ok_or(ErrorKind::OutOfFuel)?;
        self.text.push_str(text);
        Ok(())
    }
}

/// Returns `true` for a list or map that is not empty.
fn is_block(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map)
        && value.try_iter().is_ok_and(|mut items| items.next().is_some())
}

fn format_inline(value: &Value) -> Result<String, Error> {
    let format_with_serde = || match serde_yaml::to_string(value) {
        Ok(line) => Ok(line.trim_end_matches('\n').to_owned()),
        Err(_) => Err(Error::from(ErrorKind::BadSerialization)),
    };
    match value.as_str() {
        Some(text) if text.contains(needs_escape) => to_json(value),
        Some(text) if may_have_other_type(text) => Ok(format!("'{}'", text.replace('\'', "''"))),
        Some(_) => format_with_serde(),
        None if f64::try_from(value.clone()).is_ok_and(|number| !number.is_finite()) => format_with_serde(),
        None => to_json(value),
    }
}

/// Returns `true` if the unquoted text resembles a keyword, a number, a timestamp or a Ruby symbol.
fn may_have_other_type(text: &str) -> bool {
    let is_numeric = text.starts_with(|first: char| first.is_ascii_digit() || "+-._".contains(first))
        && text
            .chars()
            .all(|character| character.is_ascii_hexdigit() || "+-._,: oOxXtTZ".contains(character));
    is_numeric || text.starts_with(':') || RESERVED_WORDS.iter().any(|word| text.eq_ignore_ascii_case(word))
}
