//! Wildcard patterns that allow rules match against client names and claim values.

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NamePattern {
    Exact(String),
    Prefix(String),
    Suffix(String),
    Contains(String),
}

impl NamePattern {
    /// Parses a pattern. A leading or trailing `*` matches any sequence of characters.
    pub(super) fn new(pattern: &str) -> Self {
        match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
            (Some(_), Some(_)) => Self::Contains(pattern.trim_matches('*').to_owned()),
            (Some(suffix), None) => Self::Suffix(suffix.to_owned()),
            (None, Some(prefix)) => Self::Prefix(prefix.to_owned()),
            (None, None) => Self::Exact(pattern.to_owned()),
        }
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => name == exact,
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Suffix(suffix) => name.ends_with(suffix),
            Self::Contains(substring) => name.contains(substring),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_any_prefix_or_suffix() {
        for (rule, name, expected) in [
            ("a@b", "a@b", true),
            ("a@b", "a@bc", false),
            ("a*", "abc", true),
            ("*@example.com", "a@example.com", true),
            ("*@example.com", "a@example.com.evil.test", false),
            ("*b*", "abc", true),
            ("*", "abc", true),
            ("*", "", true),
        ] {
            assert_eq!(NamePattern::new(rule).matches(name), expected, "{rule} {name}");
        }
    }
}
