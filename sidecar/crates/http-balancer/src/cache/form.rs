//! Extracts the object name from a browser-based S3 upload (`POST` with a multipart form). Performs no I/O.

use memchr::memmem;
use sidecar_http_types::message::HeaderFields;

/// Maximum number of bytes of a form upload that are searched for the object name. S3 allows 20 KB of fields
/// before the file, which is the last field.
pub(super) const MAX_BODY_BYTES: usize = 64 << 10;

/// A placeholder in the `key` field of a form upload. S3 replaces it with the name of the uploaded file.
const FILENAME_PLACEHOLDER: &str = "${filename}";

/// Returns the multipart boundary, or `None` if the body is not `multipart/form-data`.
pub(super) fn boundary(fields: &HeaderFields) -> Option<&str> {
    let content_type = str::from_utf8(fields.get("content-type")?).ok()?;
    let (name, _) = content_type.split_once(';')?;
    name.trim()
        .eq_ignore_ascii_case("multipart/form-data")
        .then(|| header_parameter(content_type, "boundary"))?
}

/// Returns the name of the uploaded object. `body` may be truncated.
pub(super) fn object_name(body: &[u8], boundary: &str) -> Option<String> {
    let delimiter = format!("--{boundary}");
    let starts: Vec<_> = memmem::find_iter(body, &delimiter).collect();
    let ends = starts.iter().skip(1).copied().chain([body.len()]);
    let mut name = None;
    let mut file = None;
    for (start, end) in starts.iter().zip(ends) {
        let part = &body[start + delimiter.len()..end];
        let Some(head_end) = memmem::find(part, b"\r\n\r\n") else { continue };
        let head = String::from_utf8_lossy(&part[..head_end]);
        let value = &part[head_end + 4..];
        if header_parameter(&head, "name").is_some_and(|field| field.eq_ignore_ascii_case("key")) {
            name = Some(String::from_utf8_lossy(value.strip_suffix(b"\r\n")?).into_owned());
        }
        // Some clients send the full path.
        let basename = header_parameter(&head, "filename").and_then(|path| path.rsplit(['/', '\\']).next());
        file = basename.map(str::to_owned).or(file);
    }
    Some(name?.replace(FILENAME_PLACEHOLDER, &file.unwrap_or_default()))
}

/// Returns `true` if `body` has all fields before the file, and they do not ask MinIO for further copies.
pub(super) fn names_single_object(body: &[u8]) -> bool {
    let body = body.to_ascii_lowercase();
    memmem::find(&body, b"filename=").is_some() && memmem::find(&body, b"x-minio-fanout-list").is_none()
}

/// Returns a quoted or unquoted parameter of a header value such as `form-data; name="a"`.
fn header_parameter<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let is_parameter_start = |at: &usize| {
        let before = text[..*at].trim_end_matches([' ', '\t', '\r', '\n']);
        before.ends_with(';') && text[at + name.len()..].starts_with('=')
    };
    let lower = text.to_ascii_lowercase();
    let (at, _) = lower.match_indices(name).find(|(at, _)| is_parameter_start(at))?;
    let value = &text[at + name.len() + 1..];
    match value.strip_prefix('"') {
        Some(quoted) => quoted.split('"').next(),
        None => value.split([';', '\r', '\n']).next().map(str::trim),
    }
}

#[cfg(test)]
mod tests {
    use sidecar_http_types::message::RequestHead;

    use super::*;

    #[test]
    fn parses_multipart_boundary() {
        for (kind, expected) in [
            ("multipart/form-data; boundary=----a", Some("----a")),
            ("Multipart/Form-Data;charset=utf-8; Boundary=\"a b\"", Some("a b")),
            ("multipart/form-data", None),
            ("multipart/mixed; boundary=a", None),
            ("application/xml", None),
        ] {
            let mut head = RequestHead::default();
            let text = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Type: {kind}\r\n\r\n");
            head.parse(text.as_bytes()).unwrap().unwrap();
            assert_eq!(boundary(&head.fields), expected, "{kind}");
        }
    }

    #[test]
    fn object_name_expands_filename_placeholder() {
        let field = |name: &str, value: &str| {
            format!("--a\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
        };
        let file = "--a\r\nContent-Disposition: form-data; name=\"file\"; filename=\"C:\\photos\\me.jpg\"\r\nContent-Type: image/jpeg\r\n\r\n\u{1}\u{2}";
        let name = |body: String| super::object_name(body.as_bytes(), "a");
        let policy = field("policy", "bmFtZT0ia2V5Ig==");
        for (key, expected) in [("a/b c", "a/b c"), ("user/${filename}", "user/me.jpg"), ("\u{e4}", "\u{e4}")]
        {
            assert_eq!(name(policy.clone() + &field("key", key) + file).as_deref(), Some(expected));
        }
        assert_eq!(name(field("Key", "a") + file).as_deref(), Some("a"));
        assert_eq!(name(policy + file), None);
        assert_eq!(name("--a\r\nContent-Disposition: form-data; name=key\r\n\r\ncut".to_owned()), None);
        assert_eq!(name(String::new()), None);
    }
}
