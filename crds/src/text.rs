//! Helpers for formatting messages.

use std::{error::Error, fmt::Display};

/// Joins the messages of an error and its sources, skipping any that an earlier message already contains.
pub fn format_error_chain(error: &(dyn Error + 'static)) -> String {
    format_error_chain_with(error, |error| error.to_string())
}

/// Like [`format_error_chain`], with `describe` providing the message of each error.
pub fn format_error_chain_with(
    error: &(dyn Error + 'static),
    describe: fn(&(dyn Error + 'static)) -> String,
) -> String {
    let mut text = describe(error);
    let mut source = error.source();
    while let Some(cause) = source {
        let message = describe(cause);
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        source = cause.source();
    }
    text
}

/// Returns the first `max_chars` characters of `text`.
pub fn truncate(text: &str, max_chars: usize) -> &str {
    text.char_indices().nth(max_chars).map_or(text, |(end, _)| &text[..end])
}

/// Formats `count` followed by the phrase that agrees with it, as in "1 pod has" and "2 pods have".
pub fn pluralize(count: impl Display, singular: &str, plural: &str) -> String {
    let count = count.to_string();
    format!("{count} {}", if count == "1" { singular } else { plural })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct WrapperError {
        text: &'static str,
        source: io::Error,
    }

    #[test]
    fn truncate_counts_characters() {
        assert_eq!([0, 2, 3, 4].map(|max_chars| truncate("äöü", max_chars)), ["", "äö", "äöü", "äöü"]);
    }

    #[test]
    fn error_chain_skips_repeated_causes() {
        for (text, expected) in
            [("the request failed", "the request failed: no route"), ("failed: no route", "failed: no route")]
        {
            let error = WrapperError { text, source: io::Error::other("no route") };
            assert_eq!(format_error_chain(&error), expected);
        }
    }
}
