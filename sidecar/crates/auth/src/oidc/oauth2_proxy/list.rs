//! Comma-separated lists in the flags, variables and query parameters of oauth2-proxy.
//!
//! The syntax is one CSV record, as in Go's pflag: an item in double quotes may contain commas, and `""`
//! inside it is a quote. Unlike pflag, this parser does not split an unquoted LDAP distinguished name or
//! `{1,2}` repetition, because the fragments would grant unintended access.

/// The attribute types of RFC 4514, section 3.
const LDAP_ATTRIBUTES: [&str; 9] = ["CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID"];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a quoted item must end with a quote before the next comma; write \"a,b\",c")]
pub(super) struct UnbalancedQuote;

/// The text between two separating commas.
struct ListField {
    text: String,
    /// The `name` of an unquoted `name=value`.
    attribute: Option<String>,
}

/// Returns the items of a list. An empty string is one empty item.
pub(super) fn split_list(text: &str) -> Result<Vec<String>, UnbalancedQuote> {
    let fields = split_fields(text)?;
    let mut items = Vec::new();
    for run in fields.chunk_by(|a, b| a.attribute.is_some() && b.attribute.is_some()) {
        let texts = run.iter().map(|field| field.text.clone());
        // Consecutive `name=value` fields are one LDAP distinguished name if any name is an LDAP attribute.
        // Otherwise they are separate items, such as `team=a,team=b` or `GET=/a,POST=/b`.
        if run.iter().filter_map(|field| field.attribute.as_deref()).any(is_ldap_attribute) {
            items.push(texts.collect::<Vec<_>>().join(","));
        } else {
            items.extend(texts);
        }
    }
    Ok(items)
}

fn split_fields(mut text: &str) -> Result<Vec<ListField>, UnbalancedQuote> {
    let mut fields = Vec::new();
    loop {
        let attribute = attribute_name(text).map(str::to_owned);
        let (field, rest) = match text.strip_prefix('"') {
            Some(quoted) => take_quoted(quoted)?,
            None => take_unquoted(text, attribute.is_some()),
        };
        fields.push(ListField { text: field, attribute });
        if rest.is_empty() {
            return Ok(fields);
        }
        text = rest.strip_prefix(',').ok_or(UnbalancedQuote)?;
    }
}

/// Parses a quoted item. `text` starts just after the opening quote. Returns the item and the text after the
/// closing quote.
fn take_quoted(mut text: &str) -> Result<(String, &str), UnbalancedQuote> {
    let mut item = String::new();
    loop {
        let (part, rest) = text.split_once('"').ok_or(UnbalancedQuote)?;
        item.push_str(part);
        let Some(rest) = rest.strip_prefix('"') else { return Ok((item, rest)) };
        item.push('"');
        text = rest;
    }
}

/// Splits off the first field. The remaining text starts at the separating comma. In a `name=value` field, a
/// backslash escapes a comma.
fn take_unquoted(text: &str, is_attribute: bool) -> (String, &str) {
    let mut commas = text.match_indices(',').map(|(index, _)| index);
    let end = commas.find(|index| {
        let before = &text[..*index];
        let after = &text[index + 1..];
        let is_escaped = is_attribute && before.ends_with('\\');
        !is_escaped && !is_in_regex_repetition(before, after)
    });
    let (item, rest) = text.split_at(end.unwrap_or(text.len()));
    (item.to_owned(), rest)
}

/// Returns the name if `text` starts with `name=`. The name may be an object identifier.
fn attribute_name(text: &str) -> Option<&str> {
    let text = text.trim_start();
    let end =
        text.find(|character: char| !character.is_ascii_alphanumeric() && !"-._".contains(character))?;
    let (name, rest) = text.split_at(end);
    (!name.is_empty() && rest.trim_start().starts_with('=')).then_some(name)
}

fn is_ldap_attribute(name: &str) -> bool {
    LDAP_ATTRIBUTES.iter().any(|attribute| attribute.eq_ignore_ascii_case(name))
}

fn is_in_regex_repetition(before: &str, after: &str) -> bool {
    let is_digit = |character: char| character.is_ascii_digit();
    before.trim_end_matches(is_digit).ends_with('{') && after.trim_start_matches(is_digit).starts_with('}')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn splits_only_between_items() {
        for (text, expected) in [
            ("", &[""][..]),
            ("a,b c,", &["a", "b c", ""]),
            (r#""a,b",c,"d""e",f"g"#, &["a,b", "c", "d\"e", "f\"g"]),
            ("CN=Admins,OU=Berlin,staff", &["CN=Admins,OU=Berlin", "staff"]),
            ("cn=a, dc=x,dc=y,cn=b,dc=x", &["cn=a, dc=x,dc=y,cn=b,dc=x"]),
            ("cn=admins,dc=example,o=Acme", &["cn=admins,dc=example,o=Acme"]),
            ("a,gidNumber=500,2.5.4.3=b,ou=groups,c", &["a", "gidNumber=500,2.5.4.3=b,ou=groups", "c"]),
            ("team=a,team=b", &["team=a", "team=b"]),
            (r"CN=Doe\, Jo,OU=x", &[r"CN=Doe\, Jo,OU=x"]),
            (r#""OU=a","OU=b""#, &["OU=a", "OU=b"]),
            ("GET=/a,POST=/b", &["GET=/a", "POST=/b"]),
            ("^/v[0-9]{1,2}/a{3,}$,/b", &["^/v[0-9]{1,2}/a{3,}$", "/b"]),
        ] {
            assert_eq!(split_list(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn rejects_unbalanced_quotes() {
        for text in ["\"a,b", "\"a\"b,c", "a,\""] {
            assert_eq!(split_list(text), Err(UnbalancedQuote), "{text}");
        }
    }

    proptest! {
        #[test]
        fn quoted_items_round_trip(items in prop::collection::vec("[a,\"=\\\\ é]{0,6}", 1..4)) {
            let quoted: Vec<_> = items.iter().map(|item| format!("\"{}\"", item.replace('"', "\"\""))).collect();
            prop_assert_eq!(split_list(&quoted.join(",")).unwrap(), items);
        }
    }
}
