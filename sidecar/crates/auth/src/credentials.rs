//! Helpers for extracting keys and tokens from request headers.

/// Returns the values of header `name` in a block of serialized header lines.
pub(super) fn header_values<'a>(lines: &'a [u8], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    lines.split(|byte| *byte == b'\n').filter_map(move |line| {
        let (line_name, value) = line.split_at_checked(name.len())?;
        let value = value.strip_prefix(b": ").filter(|_| line_name.eq_ignore_ascii_case(name.as_bytes()));
        value.map(<[u8]>::trim_ascii_end)
    })
}

pub(super) fn is_authorization_header(header: &str) -> bool {
    header.eq_ignore_ascii_case("authorization")
}

/// Returns the API key in a header value, without the `Bearer` scheme if the header is `Authorization`.
pub(super) fn extract_api_key<'a>(header: &str, value: &'a [u8]) -> &'a [u8] {
    strip_bearer_prefix(value).filter(|_| is_authorization_header(header)).unwrap_or(value)
}

pub(super) fn strip_bearer_prefix(value: &[u8]) -> Option<&[u8]> {
    const SCHEME: &[u8] = b"bearer ";
    let (scheme, rest) = value.split_at_checked(SCHEME.len())?;
    scheme.eq_ignore_ascii_case(SCHEME).then(|| rest.trim_ascii())
}
