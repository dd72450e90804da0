//! Compiled header and path edits that a route applies to requests and responses.

use crds::config::{HeaderModifier, PathModifier};
use sidecar_http_types::{
    message::{RequestHead, is_equivalent_header_name, parse_header_lines},
    reply::Rejection,
};

use super::path::split_target;

/// The headers that a route sets, adds and removes.
#[derive(Debug, Default)]
pub(crate) struct HeaderEdits {
    /// Names of the headers to remove or replace.
    pub(crate) removed: Vec<String>,
    /// Complete header lines to append.
    pub(crate) lines: Vec<u8>,
}

impl HeaderEdits {
    pub(super) fn new(modifier: Option<&HeaderModifier>) -> Self {
        let Some(HeaderModifier { set, add, remove }) = modifier else { return Self::default() };
        let removed = set.iter().map(|header| &header.name).chain(remove).cloned().collect();
        let lines = set.iter().chain(add).map(|header| format!("{}: {}\r\n", header.name, header.value));
        Self { removed, lines: lines.collect::<String>().into_bytes() }
    }

    /// Adds edits that apply after the existing ones.
    pub(super) fn append(&mut self, later: Self) {
        later.apply_to_header_lines(&mut self.lines);
        self.removed.extend(later.removed);
    }

    /// Applies the edits to `header_lines`, the headers that the sidecar itself adds to a request.
    pub(crate) fn apply_to_header_lines(&self, header_lines: &mut Vec<u8>) {
        if !self.removed.is_empty() && !header_lines.is_empty() {
            let is_removed =
                |name: &[u8]| self.removed.iter().any(|removed| is_equivalent_header_name(name, removed));
            let is_retained = |line: &&[u8]| parse_header_lines(line).all(|(name, _)| !is_removed(name));
            *header_lines = header_lines
                .split_inclusive(|byte| *byte == b'\n')
                .filter(is_retained)
                .collect::<Vec<_>>()
                .concat();
        }
        header_lines.extend_from_slice(&self.lines);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.lines.is_empty()
    }

    /// Fails if an edit would invalidate the request's signature.
    pub(super) fn check_signature(&self, request: &RequestHead) -> Result<(), Rejection> {
        if self.is_empty() {
            return Ok(());
        }
        let signature = request.signature();
        let added = parse_header_lines(&self.lines).map(|(name, _)| name);
        let mut names = self.removed.iter().map(String::as_bytes).chain(added);
        match names.find(|name| signature.covers(name)) {
            Some(name) => {
                Err(Rejection::SignedHeaderConflict { field: String::from_utf8_lossy(name).into_owned() })
            }
            None => Ok(()),
        }
    }
}

/// A rewrite of the request path.
#[derive(Debug)]
pub(super) enum PathEdit {
    /// Replaces the entire path.
    Full(String),
    /// Replaces the matched path prefix with this value, which has no trailing slash.
    Prefix(String),
}

impl PathEdit {
    pub(super) fn new(modifier: &PathModifier) -> Option<Self> {
        let full = || modifier.replace_full_path.clone().map(Self::Full);
        let prefix = |prefix: &String| Self::Prefix(prefix.strip_suffix('/').unwrap_or(prefix).to_owned());
        full().or_else(|| modifier.replace_prefix_match.as_ref().map(prefix))
    }

    /// Returns the rewritten path followed by the client's query. `path` is the normalized path, of which
    /// `prefix_len` bytes matched.
    pub(super) fn apply(&self, request: &RequestHead, path: &[u8], prefix_len: usize) -> Vec<u8> {
        let (_, query) = split_target(request.path());
        let (start, rest) = match self {
            Self::Full(full) => (full, &[][..]),
            Self::Prefix(new) => (new, &path[prefix_len..]),
        };
        let root: &[u8] = if start.is_empty() && !rest.starts_with(b"/") { b"/" } else { b"" };
        [root, start.as_bytes(), rest, query].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(target: &str, fields: &str) -> RequestHead {
        let mut request = RequestHead::default();
        let text = format!("GET {target} HTTP/1.1\r\nHost: a\r\n{fields}\r\n");
        request.parse(text.as_bytes()).unwrap().unwrap();
        request
    }

    #[test]
    fn path_rewrite_follows_gateway_api() {
        for (edit, target, prefix, expected) in [
            ("{type: ReplacePrefixMatch, replacePrefixMatch: /xyz}", "/foo/bar", 4, "/xyz/bar"),
            ("{type: ReplacePrefixMatch, replacePrefixMatch: /xyz/}", "/foo/bar", 4, "/xyz/bar"),
            ("{type: ReplacePrefixMatch, replacePrefixMatch: /xyz}", "/foo", 4, "/xyz"),
            ("{type: ReplacePrefixMatch, replacePrefixMatch: /xyz}", "/foo/", 4, "/xyz/"),
            ("{type: ReplacePrefixMatch, replacePrefixMatch: /}", "/foo/bar?a=/b", 4, "/bar?a=/b"),
            ("{type: ReplacePrefixMatch, replacePrefixMatch: /}", "/foo", 4, "/"),
            ("{type: ReplacePrefixMatch, replacePrefixMatch: /xyz}", "/foo", 0, "/xyz/foo"),
            ("{type: ReplaceFullPath, replaceFullPath: /xyz}", "/foo/bar?a", 4, "/xyz?a"),
        ] {
            let edit = PathEdit::new(&serde_yaml::from_str(edit).unwrap()).unwrap();
            let request = request(target, "");
            let (path, _) = split_target(request.path());
            let path = edit.apply(&request, path, prefix);
            assert_eq!(String::from_utf8_lossy(&path), expected, "{edit:?} {target}");
        }
    }

    #[test]
    fn edits_override_previously_added_headers() {
        let changes =
            serde_yaml::from_str("{set: [{name: x-real-ip, value: a}], remove: [X_Forwarded-Host]}").ok();
        let edits = HeaderEdits::new(changes.as_ref());
        let mut added = b"X-Forwarded-For: b\r\nX-Real-IP: b\r\nX-Forwarded-Host: c\r\n".to_vec();
        edits.apply_to_header_lines(&mut added);
        assert_eq!(String::from_utf8_lossy(&added), "X-Forwarded-For: b\r\nx-real-ip: a\r\n");
        edits.apply_to_header_lines(&mut added);
        assert_eq!(String::from_utf8_lossy(&added), "X-Forwarded-For: b\r\nx-real-ip: a\r\n");
    }

    #[test]
    fn rejects_edits_of_signed_headers() {
        let changes = "{set: [{name: Range, value: a}], add: [{name: host, value: b}], remove: [X-A, Transfer-Encoding]}";
        let edits = HeaderEdits::new(serde_yaml::from_str(changes).ok().as_ref());
        assert_eq!(
            (&edits.removed[..], &*edits.lines),
            (&["Range", "X-A", "Transfer-Encoding"].map(str::to_owned)[..], &b"Range: a\r\nhost: b\r\n"[..])
        );
        let signed = request(
            "/",
            "Authorization: AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host;range, Signature=b\r\n",
        );
        assert!(
            matches!(edits.check_signature(&signed), Err(Rejection::SignedHeaderConflict { field }) if field == "Range")
        );
        edits.check_signature(&request("/", "")).unwrap();
    }
}
