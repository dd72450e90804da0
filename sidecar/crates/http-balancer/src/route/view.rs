//! The request as routes see it: what the client sent, except that identity headers come only from
//! authentication. Performs no I/O.

use std::borrow::Cow;

use sidecar_http_types::message::{
    CLIENT_ID_HEADER, RequestHead, is_equivalent_header_name, parse_header_lines,
};

/// A request together with the identity of its sender.
#[derive(Clone, Copy)]
pub(crate) struct RequestView<'a> {
    pub(crate) head: &'a RequestHead,
    /// The authenticated user name. Empty if the client has none.
    pub(crate) user: Option<&'a str>,
    /// The headers that carry the client's identity. Routes see only the values that authentication set,
    /// never those that the client sent.
    pub(crate) identity_headers: &'a [String],
    /// Header lines added by filters, including authentication.
    pub(crate) added_header_lines: &'a [u8],
}

impl<'a> RequestView<'a> {
    /// Creates a view of a request that has not been authenticated.
    pub(super) fn unauthenticated(head: &'a RequestHead) -> Self {
        Self { head, user: None, identity_headers: &[], added_header_lines: &[] }
    }

    /// Returns the value of a header. Repeated headers are joined with commas.
    pub(super) fn header(&self, name: &str) -> Option<Cow<'a, [u8]>> {
        if name.eq_ignore_ascii_case("host") {
            return Some(Cow::Borrowed(self.head.host()));
        }
        match self.find_identity_header(name) {
            Some(reserved_name) => {
                let is_same_name =
                    |added_name: &[u8]| added_name.eq_ignore_ascii_case(reserved_name.as_bytes());
                join_values(
                    parse_header_lines(self.added_header_lines)
                        .filter(|(added_name, _)| is_same_name(added_name))
                        .map(|(_, value)| value),
                )
            }
            None => join_values(self.head.fields.get_all(name)),
        }
    }

    /// Returns the identity header that an application could take `name` for.
    #[inline]
    pub(super) fn find_identity_header(&self, name: &str) -> Option<&'a str> {
        let mut reserved = self.identity_headers.iter().map(String::as_str).chain([CLIENT_ID_HEADER]);
        reserved.find(|reserved_name| is_equivalent_header_name(name.as_bytes(), reserved_name))
    }

    /// Returns the value of each cookie with this name.
    pub(super) fn cookies(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let cookies = self.head.fields.get_all("cookie").flat_map(|line| line.split(|byte| *byte == b';'));
        cookies
            .filter_map(move |cookie| cookie.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    }
}

fn join_values<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> Option<Cow<'a, [u8]>> {
    let first = values.next()?;
    let Some(second) = values.next() else { return Some(Cow::Borrowed(first)) };
    let mut list = [first, second].join(&b", "[..]);
    for value in values {
        list.extend_from_slice(b", ");
        list.extend_from_slice(value);
    }
    Some(Cow::Owned(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_headers_come_from_authentication() {
        let mut head = RequestHead::default();
        let fields =
            "X-Forwarded-User: root\r\nx_forwarded_user: root\r\nX-Role: a\r\nX-Team: b\r\nx-team: c\r\n";
        head.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n").as_bytes()).unwrap().unwrap();
        let reserved = ["X-Forwarded-User", "X-Role"].map(str::to_owned);
        let added = b"Cookie: X-Role: root\r\nx-forwarded-user: ada\r\nX-Team: d\r\n";
        let view = RequestView {
            identity_headers: &reserved,
            added_header_lines: added,
            ..RequestView::unauthenticated(&head)
        };
        for (name, expected) in [
            ("x-forwarded-user", Some("ada")),
            ("X_Forwarded_User", Some("ada")),
            ("X-Role", None),
            ("X-Team", Some("b, c")),
            ("Host", Some("a")),
        ] {
            assert_eq!(view.header(name).as_deref(), expected.map(str::as_bytes), "{name}");
        }
        assert_eq!(
            RequestView::unauthenticated(&head).header("X-Forwarded-User").as_deref(),
            Some(&b"root"[..])
        );
    }
}
