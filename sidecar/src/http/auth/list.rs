//! Comma-separated lists in the flags, variables and query parameters of oauth2-proxy.
//!
//! The syntax is one CSV record, as in Go's pflag: an item in double quotes may contain commas, and `""` inside it is a
//! quote. Unlike pflag, an LDAP distinguished name or a `{1,2}` repetition also stays whole without quotes, because its
//! fragments would grant access that nobody intended.

/// The attribute types of RFC 4514, section 3.
const LDAP_ATTRIBUTES: [&str; 9] = ["CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID"];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a quoted item must end with a quote before the next comma; write \"a,b\",c")]
pub(crate) struct UnbalancedQuote;

/// Returns the items of a list. An empty string is one empty item.
pub(crate) fn split_list(mut text: &str) -> Result<Vec<String>, UnbalancedQuote> {
    let mut items = Vec::new();
    loop {
        let (item, rest) = match text.strip_prefix('"') {
            Some(quoted) => take_quoted(quoted)?,
            None => take_unquoted(text),
        };
        items.push(item);
        if rest.is_empty() {
            return Ok(items);
        }
        text = rest.strip_prefix(',').ok_or(UnbalancedQuote)?;
    }
}

/// Returns the item whose opening quote precedes `text`, and the text after its closing quote.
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

/// Returns the first item, and the text from the comma that ends it.
fn take_unquoted(text: &str) -> (String, &str) {
    let mut commas = text.match_indices(',').map(|(index, _)| index);
    let end = commas.find(|index| {
        let before = &text[..*index];
        let after = &text[index + 1..];
        !is_in_distinguished_name(before, after) && !is_in_repetition(before, after)
    });
    let (item, rest) = text.split_at(end.unwrap_or(text.len()));
    (item.to_owned(), rest)
}

fn is_in_distinguished_name(before: &str, after: &str) -> bool {
    if ldap_attribute(before).is_none() {
        return false;
    }
    // Domain components come last, so any other attribute after one starts the next name.
    let previous = before.rsplit(',').next().and_then(ldap_attribute);
    before.ends_with('\\') || ldap_attribute(after).is_some_and(|next| previous != Some("DC") || next == "DC")
}

fn ldap_attribute(text: &str) -> Option<&'static str> {
    let (name, _) = text.trim_start().split_once('=')?;
    LDAP_ATTRIBUTES.into_iter().find(|attribute| attribute.eq_ignore_ascii_case(name))
}

fn is_in_repetition(before: &str, after: &str) -> bool {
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
            ("cn=a, dc=x,dc=y,cn=b,dc=x", &["cn=a, dc=x,dc=y", "cn=b,dc=x"]),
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
