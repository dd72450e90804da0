//! Rejects requests from external web pages.
//!
//! A local browser lets any page send requests to loopback, and with DNS rebinding the page can read the
//! responses too. A page cannot hide its origin, so this module checks the `Host` and `Origin` headers.

use std::net::IpAddr;

use sidecar_http_types::message::RequestHead;

/// The header that caused a request to be rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum CrossOriginError {
    #[error(
        "this address only serves local programs that use a loopback name; use localhost or 127.0.0.1 in the URL"
    )]
    Host,
    #[error(
        "cross-origin requests are not allowed; send the request from a program, or from a page on localhost"
    )]
    Origin,
}

/// Checks the `Host` and `Origin` headers. If the client connected to a loopback address, `Host` must be a
/// loopback name. Otherwise any host is allowed, because the sidecar cannot know the names under which its
/// port is exposed.
pub(super) fn check_host_and_origin(
    request: &RequestHead,
    on_loopback: bool,
) -> Result<(), CrossOriginError> {
    if on_loopback && !request.host().is_empty() && !is_loopback(request.host()) {
        return Err(CrossOriginError::Host);
    }
    match request.fields.get("origin") {
        None => Ok(()),
        Some(origin) => {
            let schemes = [&b"http://"[..], b"https://"];
            let host = schemes.iter().find_map(|scheme| origin.strip_prefix(*scheme));
            if host.is_some_and(is_loopback) { Ok(()) } else { Err(CrossOriginError::Origin) }
        }
    }
}

/// Returns whether `host`, with or without a port, refers to this machine regardless of DNS.
fn is_loopback(host: &[u8]) -> bool {
    let name = match host {
        [b'[', rest @ ..] => rest.split(|byte| *byte == b']').next().unwrap_or_default(),
        _ => host.split(|byte| *byte == b':').next().unwrap_or_default(),
    };
    if name == b"127.0.0.1" || name.eq_ignore_ascii_case(b"localhost") {
        return true;
    }
    let Ok(name) = std::str::from_utf8(name) else { return false };
    let suffix = name.len().checked_sub(".localhost".len()).and_then(|at| name.get(at..));
    suffix.is_some_and(|end| end.eq_ignore_ascii_case(".localhost"))
        || name.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_headers(headers: &str, on_loopback: bool) -> Result<(), CrossOriginError> {
        let mut head = RequestHead::default();
        head.parse(format!("PUT /map?k=a HTTP/1.1\r\n{headers}\r\n").as_bytes()).unwrap().unwrap();
        check_host_and_origin(&head, on_loopback)
    }

    #[test]
    fn rejects_rebindable_host_on_loopback() {
        for host in
            ["localhost", "LOCALHOST:7070", "127.0.0.1:7070", "127.9.9.9", "[::1]:7070", "a.localhost"]
        {
            assert_eq!(check_headers(&format!("Host: {host}\r\n"), true), Ok(()), "{host}");
        }
        for host in [
            "example.com",
            "localhost.example.com:7070",
            "xlocalhost",
            "10.0.0.1",
            "[fd00::1]:7070",
            "[",
            "127.0.0.1.nip.io",
        ] {
            assert_eq!(
                check_headers(&format!("Host: {host}\r\n"), true),
                Err(CrossOriginError::Host),
                "{host}"
            );
            assert_eq!(check_headers(&format!("Host: {host}\r\n"), false), Ok(()), "{host}");
        }
    }

    #[test]
    fn rejects_cross_origin_on_any_address() {
        for (origin, expected) in [
            ("http://localhost:3000", Ok(())),
            ("https://127.0.0.1", Ok(())),
            ("http://example.com", Err(CrossOriginError::Origin)),
            ("http://localhost.example.com", Err(CrossOriginError::Origin)),
            ("null", Err(CrossOriginError::Origin)),
            ("", Err(CrossOriginError::Origin)),
        ] {
            for on_loopback in [true, false] {
                let headers = format!("Host: localhost\r\nOrigin: {origin}\r\n");
                assert_eq!(check_headers(&headers, on_loopback), expected, "{origin}");
            }
        }
    }
}
