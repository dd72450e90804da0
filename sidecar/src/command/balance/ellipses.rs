//! Expands ranges in URLs: `http://minio{1...4}:9000` yields four URLs.
//! \n`{01...12}` preserves zero padding, and `{a...f}` counts in hexadecimal.

/// Maximum number of URLs that one pattern may expand to.
pub(super) const MAX_EXPANDED_URLS: usize = 1024;

/// An error expanding a URL pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum UrlRangeError {
    #[error("unbalanced {{ or }}; write a range as {{1...4}}")]
    UnbalancedBraces,
    #[error("{{{}}} is not a range; write it as {{1...4}}, with three dots", .0.escape_debug())]
    InvalidRange(String),
    #[error("the range {{{0}}} is descending; put the smaller number first")]
    DescendingRange(String),
    #[error("expands to more than {MAX_EXPANDED_URLS} URLs")]
    TooManyUrls,
}

/// Returns all expansions of `pattern`. The leftmost range varies slowest.
pub(super) fn expand_url_ranges(pattern: &str) -> Result<Vec<String>, UrlRangeError> {
    let mut urls = vec![String::new()];
    let mut rest = pattern;
    while let Some((literal, tail)) = rest.split_once('{') {
        let (range, tail) = tail.split_once('}').ok_or(UrlRangeError::UnbalancedBraces)?;
        (!literal.contains('}') && !range.contains('{')).ok_or(UrlRangeError::UnbalancedBraces)?;
        let numbers = expand_range(range, MAX_EXPANDED_URLS / urls.len())?;
        urls = urls
            .iter()
            .flat_map(|head| numbers.iter().map(move |number| format!("{head}{literal}{number}")))
            .collect();
        rest = tail;
    }
    (!rest.contains('}')).ok_or(UrlRangeError::UnbalancedBraces)?;
    urls.iter_mut().for_each(|url| url.push_str(rest));
    Ok(urls)
}

fn expand_range(range: &str, max_len: usize) -> Result<Vec<String>, UrlRangeError> {
    let invalid = || UrlRangeError::InvalidRange(range.to_owned());
    let (first, last) = range.split_once("...").ok_or_else(invalid)?;
    let parse_number = |text: &str, radix| {
        let is_valid = text.chars().all(|c| c.is_digit(radix) && !c.is_ascii_uppercase());
        is_valid.then(|| u64::from_str_radix(text, radix).ok()).flatten()
    };
    let parse_bounds = |radix| Some((parse_number(first, radix)?, parse_number(last, radix)?));
    let (low, high, decimal) = match (parse_bounds(10), parse_bounds(16)) {
        (Some((low, high)), _) => (low, high, true),
        (None, Some((low, high))) => (low, high, false),
        (None, None) => return Err(invalid()),
    };
    (low <= high).ok_or_else(|| UrlRangeError::DescendingRange(range.to_owned()))?;
    (high - low < max_len as u64).ok_or(UrlRangeError::TooManyUrls)?;
    let width = if first.len() > 1 && first.starts_with('0') { last.len() } else { 0 };
    let number = |value| if decimal { format!("{value:0width$}") } else { format!("{value:0width$x}") };
    Ok((low..=high).map(number).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn expands_ranges_like_sidekick() {
        for (pattern, urls) in [
            ("http://a:1", vec!["http://a:1"]),
            (
                "http://minio{1...3}:9000",
                vec!["http://minio1:9000", "http://minio2:9000", "http://minio3:9000"],
            ),
            ("n{09...11}", vec!["n09", "n10", "n11"]),
            ("n{001...2}", vec!["n1", "n2"]),
            ("n{8...b}", vec!["n8", "n9", "na", "nb"]),
            ("n{0e...10}", vec!["n0e", "n0f", "n10"]),
            ("{1...2}.{3...4}", vec!["1.3", "1.4", "2.3", "2.4"]),
            ("n{5...5}", vec!["n5"]),
        ] {
            assert_eq!(expand_url_ranges(pattern).unwrap(), urls, "{pattern}");
        }
    }

    #[test]
    fn rejects_invalid_ranges() {
        for (pattern, error) in [
            ("a{1..4}", UrlRangeError::InvalidRange("1..4".into())),
            ("a{1\n..4}", UrlRangeError::InvalidRange("1\n..4".into())),
            ("a{1...x}", UrlRangeError::InvalidRange("1...x".into())),
            ("a{...4}", UrlRangeError::InvalidRange("...4".into())),
            ("a{A...F}", UrlRangeError::InvalidRange("A...F".into())),
            ("a{}", UrlRangeError::InvalidRange(String::new())),
            ("a{4...1}", UrlRangeError::DescendingRange("4...1".into())),
            ("a{1...4", UrlRangeError::UnbalancedBraces),
            ("a1...4}", UrlRangeError::UnbalancedBraces),
            ("a{{1...4}}", UrlRangeError::UnbalancedBraces),
            ("a{1...1025}", UrlRangeError::TooManyUrls),
            ("a{1...33}{1...32}", UrlRangeError::TooManyUrls),
            ("a{0...18446744073709551615}", UrlRangeError::TooManyUrls),
            ("a{0...99999999999999999999}", UrlRangeError::InvalidRange("0...99999999999999999999".into())),
        ] {
            assert_eq!(expand_url_ranges(pattern), Err(error), "{pattern}");
        }
    }

    proptest! {
        #[test]
        fn expansion_is_bounded_and_never_panics(pattern in "[a-f0-9.{}]{0,24}") {
            if let Ok(urls) = expand_url_ranges(&pattern) {
                prop_assert!((1..=MAX_EXPANDED_URLS).contains(&urls.len()));
            }
        }
    }
}
