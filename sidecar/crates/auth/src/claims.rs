//! Token claims and the headers that forward them to the backend.

use std::borrow::Cow;

use crds::config::ClaimHeader;
use percent_encoding::percent_encode_byte;
use serde_json::{Map, Value};
use sidecar_http_types::message::write_header_line;

/// The header that lists the user's groups. Applications split it at commas, so even a single value is
/// escaped as a list item.
pub(super) const GROUPS_HEADER: &str = "X-Forwarded-Groups";

/// The claims of a verified token.
#[derive(Debug, Clone, Default)]
pub(super) struct Claims(Map<String, Value>);

impl Claims {
    pub(super) fn new(claims: Map<String, Value>) -> Self {
        Self(claims)
    }

    pub(super) fn subject(&self) -> Option<&str> {
        self.get_str("sub")
    }

    /// Returns the value of a top-level claim if it is a string.
    pub(super) fn get_str(&self, claim: &str) -> Option<&str> {
        self.0.get(claim).and_then(Value::as_str)
    }

    /// Adds the claims from `other`. Existing claims take precedence.
    pub(super) fn merge(mut self, other: Self) -> Self {
        for (name, value) in other.0 {
            self.0.entry(name).or_insert(value);
        }
        self
    }

    /// Sets a top-level claim, or removes it if `value` is `None` or null.
    pub(super) fn set(&mut self, claim: &str, value: Option<Value>) {
        match value.filter(|value| !value.is_null()) {
            Some(value) => self.0.insert(claim.to_owned(), value),
            None => self.0.remove(claim),
        };
    }

    /// Returns `exp` in seconds since the Unix epoch.
    pub(super) fn expires_at(&self) -> u64 {
        let expires = self.0.get("exp");
        // A verified token always has `exp`, but it may be fractional.
        expires.and_then(|time| time.as_u64().or_else(|| time.as_f64().map(|time| time as u64))).unwrap_or(0)
    }

    /// Returns a claim's values as strings: a single scalar, the items of an array, or the space-separated
    /// scopes.
    pub(super) fn values(&self, claim: &str) -> Vec<Cow<'_, str>> {
        match self.find(claim) {
            Some(Value::String(scopes)) if matches!(claim, "scope" | "scp") => {
                scopes.split_ascii_whitespace().map(Cow::Borrowed).collect()
            }
            Some(Value::Array(values)) => values.iter().filter_map(scalar_to_string).collect(),
            Some(value) => scalar_to_string(value).into_iter().collect(),
            None => Vec::new(),
        }
    }

    /// Returns the header lines that pass claims to a backend. A missing or empty claim produces no header.
    pub(super) fn header_lines(&self, headers: &[ClaimHeader]) -> Vec<u8> {
        let mut lines = Vec::new();
        for ClaimHeader { claim, header } in headers {
            let value = match self.find(claim) {
                None | Some(Value::Null) => continue,
                Some(Value::Array(items)) => {
                    let items = items.iter().filter(|item| !item.is_null());
                    items
                        .map(|item| escape_header_value(&scalar_or_json(item), true))
                        .collect::<Vec<_>>()
                        .join(",")
                }
                Some(value) => {
                    escape_header_value(&scalar_or_json(value), header.eq_ignore_ascii_case(GROUPS_HEADER))
                }
            };
            if !value.is_empty() {
                write_header_line(&mut lines, header, value);
            }
        }
        lines
    }

    /// Looks up a claim by its literal name, then as a dot-separated path.
    pub(super) fn find(&self, claim: &str) -> Option<&Value> {
        self.0.get(claim).or_else(|| {
            let (first, rest) = claim.split_once('.')?;
            rest.split('.').try_fold(self.0.get(first)?, |value, name| value.get(name))
        })
    }
}

fn scalar_to_string(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(text.into()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string().into()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

fn scalar_or_json(value: &Value) -> Cow<'_, str> {
    scalar_to_string(value).unwrap_or_else(|| value.to_string().into())
}

/// Percent-encodes control characters and leading or trailing spaces, which a header value cannot contain.
///
/// If `is_list_item` is set, commas are encoded too, so that splitting the header keeps the item whole. So is
/// any `%` that looks like an escape sequence.
pub(super) fn escape_header_value(text: &str, is_list_item: bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (index, character) in text.char_indices() {
        let needs_escape = match character {
            ' ' => index == 0 || index + 1 == text.len(),
            ',' => is_list_item,
            '%' => {
                let digits = text.as_bytes().get(index + 1..index + 3);
                is_list_item && digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
            }
            _ => character.is_ascii_control(),
        };
        if needs_escape {
            escaped.push_str(percent_encode_byte(character as u8));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn claims(value: Value) -> Claims {
        let Value::Object(claims) = value else { panic!("{value}") };
        Claims::new(claims)
    }

    #[test]
    fn reads_scalar_array_and_nested_claims() {
        let claims = claims(json!({
            "sub": "spark", "level": 3, "admin": true, "groups": ["a", "b c", 7, {"d": 1}], "scope": "read write",
            "realm": {"roles": ["x"], "deep": {"y": "z"}}, "realm.roles": "whole", "none": null,
        }));
        for (claim, expected) in [
            ("sub", vec!["spark"]),
            ("level", vec!["3"]),
            ("admin", vec!["true"]),
            ("groups", vec!["a", "b c", "7"]),
            ("scope", vec!["read", "write"]),
            ("realm.roles", vec!["whole"]),
            ("realm.deep.y", vec!["z"]),
            ("realm.deep.y.z", vec![]),
            ("realm", vec![]),
            ("none", vec![]),
            ("missing", vec![]),
        ] {
            assert_eq!(claims.values(claim), expected, "{claim}");
        }
    }

    fn header_value(claim: Value) -> Option<String> {
        let header = ClaimHeader { claim: "a".to_owned(), header: "X-A".to_owned() };
        let line = String::from_utf8(claims(json!({ "a": claim })).header_lines(&[header])).unwrap();
        Some(line.strip_prefix("X-A: ")?.strip_suffix("\r\n")?.to_owned())
    }

    #[test]
    fn forwards_every_claim() {
        let long = "a".repeat(20_000);
        for (claim, expected) in [
            (json!("Doe, Zoë %41"), Some("Doe, Zoë %41")),
            (json!(7), Some("7")),
            (json!(long), Some(&*long)),
            (json!("a\r\nX-Admin: 1"), Some("a%0D%0AX-Admin: 1")),
            (json!(" a b "), Some("%20a b%20")),
            (json!({"b": 1}), Some(r#"{"b":1}"#)),
            (json!(["a", true, null, "100%"]), Some("a,true,100%")),
            (json!(["CN=a,OU=b", "a%2Cb"]), Some("CN=a%2COU=b,a%252Cb")),
            (json!([""]), None),
            (json!(""), None),
            (json!(null), None),
        ] {
            assert_eq!(header_value(claim).as_deref(), expected);
        }
    }

    proptest! {
        #[test]
        fn list_items_round_trip(items in prop::collection::vec("[a2C%, \té]{1,6}", 1..4)) {
            let value = header_value(json!(items)).unwrap();
            let decode = |item: &str| percent_encoding::percent_decode_str(item.trim()).decode_utf8_lossy().into_owned();
            prop_assert_eq!(value.split(',').map(decode).collect::<Vec<_>>(), items);
        }

        #[test]
        fn claims_cannot_inject_headers(values in prop::collection::vec(any::<String>(), 0..4)) {
            let claims = claims(json!({"a": values}));
            let lines = claims.header_lines(&[ClaimHeader { claim: "a".to_owned(), header: "X-A".to_owned() }]);
            let text = String::from_utf8(lines).unwrap();
            prop_assert!(text.is_empty() || text.starts_with("X-A: ") && text.ends_with("\r\n"));
            prop_assert!(text.matches(['\r', '\n']).count() <= 2);
        }
    }
}
