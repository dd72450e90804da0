//! Parses a request target into its path and form-encoded query parameters.

use std::{borrow::Cow, time::Duration};

use percent_encoding::percent_decode;

/// Maximum `timeout` that a request can specify.
const MAX_WAIT_TIMEOUT: Duration = Duration::from_secs(300);

/// The path and query string of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestTarget<'a> {
    pub(super) path: &'a [u8],
    query: &'a [u8],
}

/// A malformed, invalid or unknown query parameter.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ParameterError {
    #[error("a % in the query is not followed by two hexadecimal digits; use %25 for a literal %")]
    InvalidEscape,
    #[error("the query is not UTF-8; encode keys as UTF-8, then percent-encode them")]
    InvalidUtf8,
    #[error("invalid parameter {name}={value}; expected {expected}")]
    InvalidValue { name: &'static str, value: String, expected: &'static str },
    #[error("unknown parameter {0:?}; remove it, or encode & in keys as %26")]
    Unknown(String),
    #[error("a key is not in base64; encode it, or remove the parameter database")]
    NotBase64,
}

impl ParameterError {
    pub(super) fn invalid(name: &'static str, value: &str, expected: &'static str) -> Self {
        Self::InvalidValue { name, value: value.to_owned(), expected }
    }
}

impl<'a> RequestTarget<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Self {
        let (path, query) = match memchr::memchr(b'?', bytes) {
            Some(at) => (&bytes[..at], &bytes[at + 1..]),
            None => (bytes, &[][..]),
        };
        let end = memchr::memchr(b'#', query).unwrap_or(query.len());
        Self { path, query: &query[..end] }
    }

    /// Iterates over the decoded name-value pairs in order. A parameter without `=` has an empty value.
    pub(super) fn parameters(
        self,
    ) -> impl Iterator<Item = Result<(Cow<'a, str>, Cow<'a, str>), ParameterError>> + Clone {
        self.query.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()).map(|pair| {
            let at = memchr::memchr(b'=', pair).unwrap_or(pair.len());
            Ok((form_decode(&pair[..at])?, form_decode(pair.get(at + 1..).unwrap_or_default())?))
        })
    }
}

/// Decodes percent escapes and `+`.
fn form_decode(bytes: &[u8]) -> Result<Cow<'_, str>, ParameterError> {
    if memchr::memchr2(b'%', b'+', bytes).is_none() {
        return std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|_| ParameterError::InvalidUtf8);
    }
    let starts_with_two_digits =
        |rest: &[u8]| rest.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !bytes.split(|byte| *byte == b'%').skip(1).all(starts_with_two_digits) {
        return Err(ParameterError::InvalidEscape);
    }
    let spaced: Vec<u8> = bytes.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    let decoded = percent_decode(&spaced).collect();
    String::from_utf8(decoded).map(Cow::Owned).map_err(|_| ParameterError::InvalidUtf8)
}

/// Parses the `timeout` parameter, which uses the same duration syntax as the configuration.
pub(super) fn parse_timeout(value: &str) -> Result<Duration, ParameterError> {
    let duration = value.parse().ok().map(crds::units::Duration::as_std);
    let duration = duration.filter(|duration| *duration <= MAX_WAIT_TIMEOUT);
    duration.ok_or_else(|| ParameterError::invalid("timeout", value, "a duration such as 30s, up to 5m"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parameters(target: &str) -> Result<Vec<(String, String)>, ParameterError> {
        let parameters = RequestTarget::parse(target.as_bytes()).parameters();
        parameters.map(|pair| pair.map(|(name, value)| (name.into_owned(), value.into_owned()))).collect()
    }

    #[test]
    fn decodes_form_encoded_parameters() {
        let pairs = |list: &[(&str, &str)]| -> Result<Vec<(String, String)>, ParameterError> {
            Ok(list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
        };
        for (target, expected) in [
            ("/map", pairs(&[])),
            ("/map?", pairs(&[])),
            ("/map?k=a", pairs(&[("k", "a")])),
            ("/map?k=a&k=b&&k=a", pairs(&[("k", "a"), ("k", "b"), ("k", "a")])),
            ("/map?k=/a/b=c?d#e", pairs(&[("k", "/a/b=c?d")])),
            ("/map?k=a+b%20c%2Bd%c3%A4", pairs(&[("k", "a b c+d\u{e4}")])),
            ("/map?k", pairs(&[("k", "")])),
            ("/map?k=%", Err(ParameterError::InvalidEscape)),
            ("/map?k=%4", Err(ParameterError::InvalidEscape)),
            ("/map?k=%+1", Err(ParameterError::InvalidEscape)),
            ("/map?k=%ff", Err(ParameterError::InvalidUtf8)),
        ] {
            assert_eq!(parameters(target), expected, "{target}");
        }
        assert_eq!(RequestTarget::parse(b"/map?k=a").path, b"/map");
    }

    proptest! {
        #[test]
        fn any_key_survives_percent_encoding(key in "\\PC{0,20}") {
            let escaped: String = key.bytes().map(|byte| format!("%{byte:02x}")).collect();
            prop_assert_eq!(parameters(&format!("/map?k={escaped}")), Ok(vec![("k".to_owned(), key)]));
        }
    }
}
