//! Patterns that match the ServiceAccount of an identity.

use super::ValueError;
use crate::schema;

const PATTERN: &str = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$";
const MAX_NAMESPACE_LEN: usize = 63;
/// Maximum length of `NAMESPACE/NAME`: 63 characters for the namespace, one for the slash and 253 for the
/// name.
pub(super) const MAX_ACCOUNT_PATTERN_LEN: u32 = 317;

/// Matches every account in a namespace.
const WILDCARD: &str = "*";

/// A ServiceAccount such as `shop/web`, or `shop/*` for a whole namespace.
#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{namespace}/{name}")]
pub struct AccountPattern {
    namespace: String,
    name: String,
}

impl AccountPattern {
    /// Creates a pattern for every account in `namespace`, which must be a valid namespace name.
    pub fn for_namespace(namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: WILDCARD.to_owned() }
    }

    pub fn matches(&self, namespace: &str, name: &str) -> bool {
        self.namespace == namespace && (self.name == WILDCARD || self.name == name)
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let is_label = |is_label: &str| {
            !is_label.is_empty()
                && is_label
                    .bytes()
                    .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
                && !is_label.starts_with('-')
                && !is_label.ends_with('-')
        };
        let parts = text.split_once('/').filter(|(namespace, name)| {
            namespace.len() <= MAX_NAMESPACE_LEN
                && is_label(namespace)
                && text.len() <= MAX_ACCOUNT_PATTERN_LEN as usize
                && (*name == WILDCARD || name.split('.').all(is_label))
        });
        match parts {
            Some((namespace, name)) => Ok(Self { namespace: namespace.to_owned(), name: name.to_owned() }),
            None => Err(ValueError::not(
                text,
                "a valid ServiceAccount",
                "use NAMESPACE/NAME, such as shop/web, or shop/* for a whole namespace",
            )),
        }
    }
}

text_unit!(
    AccountPattern,
    schema::string_schema(
        PATTERN,
        MAX_ACCOUNT_PATTERN_LEN,
        "A ServiceAccount as NAMESPACE/NAME, such as shop/web, or shop/* for a whole namespace.",
    )
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_exact_name_or_wildcard() {
        for (pattern, account, matches) in [
            ("shop/web", ("shop", "web"), true),
            ("shop/web", ("shop", "web2"), false),
            ("shop/web", ("shop2", "web"), false),
            ("shop/*", ("shop", "default"), true),
            ("shop/*", ("shop2", "default"), false),
            ("shop/a.b-c", ("shop", "a.b-c"), true),
        ] {
            let parsed: AccountPattern = pattern.parse().unwrap();
            assert_eq!(parsed.matches(account.0, account.1), matches, "{pattern} {account:?}");
            assert_eq!(parsed.to_string(), pattern);
        }
    }

    #[test]
    fn rejects_invalid_account_patterns() {
        let long = format!("{}/a", "a".repeat(64));
        for text in [
            "",
            "web",
            "shop/",
            "/web",
            "*/web",
            "*",
            "shop/web/a",
            "Shop/web",
            "shop/w*",
            "a.b/web",
            "shop/-",
            &long,
        ] {
            assert!(text.parse::<AccountPattern>().is_err(), "{text}");
        }
    }
}
