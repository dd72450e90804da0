//! Writes a schema's validations in fewer bytes, without changing what they accept.
//!
//! `kubectl apply` copies a CRD into an annotation, and annotations are limited to 256 KiB in total. The schema
//! cannot share definitions, so it has dozens of copies of some patterns and rules.

use serde_json::Value;

use super::defaults::{is_identifier_char, token_length};

/// Classes that are equal in Go's regular expressions, where `\d` and `\w` are ASCII. Editors and the `regex` crate
/// may take them for Unicode, so only the installed CRDs have the short forms.
const SHORT_CLASSES: [(&str, &str); 5] = [
    ("[A-Za-z0-9_]", r"\w"),
    ("A-Za-z0-9_", r"\w"),
    ("_A-Za-z0-9", r"\w"),
    ("A-Za-z0-9._", r"\w."),
    ("[0-9]", r"\d"),
];

pub(super) fn compact_validations(schema: &mut Value) {
    if let Some(items) = schema.as_array_mut() {
        items.iter_mut().for_each(compact_validations);
    }
    let Some(keywords) = schema.as_object_mut() else { return };
    // Lists are atomic by default, and no pattern of a field with a minimum length matches an empty string.
    let has_pattern = keywords.contains_key("pattern")
        || keywords.get("anyOf").is_some_and(|any| any[1]["pattern"].is_string());
    keywords.retain(|name, value| match name.as_str() {
        "x-kubernetes-list-type" => *value != "atomic",
        "minLength" => !has_pattern || *value != 1,
        _ => true,
    });
    for (name, value) in keywords {
        match (name.as_str(), &*value) {
            ("pattern", Value::String(pattern)) => *value = shorten_pattern(pattern).into(),
            ("rule", Value::String(rule)) => *value = remove_spaces(rule).into(),
            ("minimum" | "maximum", Value::Number(bound)) => {
                if let Some(whole) = bound.as_f64().filter(|bound| bound.fract() == 0.0) {
                    *value = (whole as i64).into();
                }
            }
            _ => compact_validations(value),
        }
    }
}

fn shorten_pattern(pattern: &str) -> String {
    SHORT_CLASSES.iter().fold(pattern.to_owned(), |pattern, (long, short)| pattern.replace(long, short))
}

/// Removes the spaces of a CEL expression, except in strings and between words.
fn remove_spaces(mut rule: &str) -> String {
    let mut compact = String::new();
    while !rule.is_empty() {
        let (token, rest) = rule.split_at(token_length(rule));
        if token != " " || compact.ends_with(is_identifier_char) && rest.starts_with(is_identifier_char) {
            compact.push_str(token);
        }
        rule = rest;
    }
    compact
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_spaces_in_strings_and_between_words() {
        let rule = r"!has(self.a) || self.a in ['b c', 'it\'s d'] && self.e in self.f";
        assert_eq!(remove_spaces(rule), r"!has(self.a)||self.a in['b c','it\'s d']&&self.e in self.f");
    }
}
