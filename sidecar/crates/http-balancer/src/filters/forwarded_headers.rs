//! Passes the client's address to the backend.
//!
//! Each proxy appends to `X-Forwarded-For`. The other headers describe the client's connection to the first
//! proxy, so values from an earlier proxy are preserved.
//!
//! Signed headers are never modified. However, a client outside the pod must always appear in
//! `X-Forwarded-For`, because backends may rely on it and the sidecar cannot verify signatures. A signed
//! value must therefore already end with that client.
//!
//! If trusted proxies are configured, only they and local clients may supply these headers. Spellings with
//! `_` in place of `-` are dropped, because no proxy uses them.

use std::{io::Write as _, net::IpAddr};

use sidecar_http_types::{
    message::{ForwardedHeaderPolicy, RequestHead, write_header_line},
    reply::Rejection,
};

use super::{FilterAction, FilterContext};

const X_FORWARDED_FOR: &str = "x-forwarded-for";

pub(super) fn on_request(context: &mut FilterContext<'_>) -> FilterAction<'static> {
    let peer = context.peer;
    let client_ip = peer.address.map(|address| address.ip());
    if let Some(address) =
        context.settings.forwarded.and_then(|forwarded| effective_client_ip(client_ip, forwarded.local_ip))
    {
        let local = client_ip.is_none_or(|client| client.to_canonical().is_loopback());
        let origin =
            if context.from_trusted_proxy == Some(true) { context.original_client.address } else { None };
        let client = ForwardedClient {
            address,
            original_address: origin.unwrap_or(address),
            is_local: local,
            is_trusted: local || context.from_trusted_proxy != Some(false),
            is_tls: context.original_client.is_tls,
        };
        let changes = &mut *context.changes;
        changes.forwarding_policy = client.forwarding_policy();
        if let Err(rejection) = write_forwarding_headers(
            context.request,
            client,
            &mut changes.removed_headers,
            &mut changes.added_headers,
        ) {
            return FilterAction::reject(rejection);
        }
    }
    FilterAction::Continue
}

/// Returns the client's externally visible address. A loopback or Unix socket peer is this host or pod, so
/// `local_ip` replaces it.
pub(crate) fn effective_client_ip(peer: Option<IpAddr>, local_ip: Option<IpAddr>) -> Option<IpAddr> {
    match peer.map(|peer| peer.to_canonical()) {
        Some(peer) if peer.is_loopback() => Some(local_ip.unwrap_or(peer)),
        Some(peer) => Some(peer),
        None => local_ip,
    }
}

/// The downstream client that the forwarding headers describe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ForwardedClient {
    pub(crate) address: IpAddr,
    /// The original client if the peer is a trusted proxy, otherwise the same as `address`.
    pub(crate) original_address: IpAddr,
    /// Whether the client is on this host or in this pod.
    pub(crate) is_local: bool,
    /// Whether the forwarding headers that the client sent are trusted.
    pub(crate) is_trusted: bool,
    /// Whether the client uses TLS.
    pub(crate) is_tls: bool,
}

impl ForwardedClient {
    /// Returns which of the client's own forwarding headers are passed on.
    pub(crate) fn forwarding_policy(&self) -> ForwardedHeaderPolicy {
        if self.is_trusted {
            ForwardedHeaderPolicy::StripUnderscored
        } else {
            ForwardedHeaderPolicy::StripAll
        }
    }
}

/// Appends the forwarding headers to `added`, and the names that they replace to `removed`. Rejects the
/// request if this would break its signature.
pub(crate) fn write_forwarding_headers(
    request: &RequestHead,
    client: ForwardedClient,
    removed: &mut Vec<&'static str>,
    added: &mut Vec<u8>,
) -> Result<(), Rejection> {
    let fields = &request.fields;
    let signature = request.signature();
    let host = request.host();
    let policy = client.forwarding_policy();
    let ForwardedClient { address, original_address: origin, is_local, is_trusted, is_tls } = client;
    let reject_signed = |field: &str| Err(Rejection::SignedHeaderConflict { field: field.to_owned() });
    let mut names = fields.end_to_end().map(|(name, _)| name);
    if let Some(name) = names.find(|name| policy.should_strip(name) && signature.covers(name)) {
        return reject_signed(&String::from_utf8_lossy(name));
    }
    if signature.covers(X_FORWARDED_FOR.as_bytes()) {
        let has_single_entry = || {
            fields.get_all(X_FORWARDED_FOR).count() == 1
                && fields.get_all(X_FORWARDED_FOR).all(|list| !list.contains(&b','))
        };
        if !is_local && last_forwarded_address(request) != Some(address) || !is_trusted && !has_single_entry()
        {
            return reject_signed("X-Forwarded-For");
        }
    } else {
        removed.push(X_FORWARDED_FOR);
        added.extend_from_slice(b"X-Forwarded-For: ");
        for earlier in fields.get_all(X_FORWARDED_FOR).filter(|earlier| is_trusted && !earlier.is_empty()) {
            added.extend_from_slice(earlier);
            added.extend_from_slice(b", ");
        }
        // Writing to a Vec cannot fail.
        let _ = write!(added, "{address}\r\n");
    }
    let should_set =
        |name: &str| (fields.get(name).is_none() || !is_trusted) && !signature.covers(name.as_bytes());
    // Overwrite `X-Real-IP` with the address that the trusted proxy reported, because the client may have
    // forged the existing value.
    let overwrite_real_ip = origin != address && !signature.covers(b"x-real-ip");
    if overwrite_real_ip {
        removed.push("x-real-ip");
    }
    if overwrite_real_ip || should_set("x-real-ip") {
        let _ = write!(added, "X-Real-IP: {origin}\r\n");
    }
    if should_set("x-forwarded-host") && !host.is_empty() {
        write_header_line(added, "X-Forwarded-Host", host);
    }
    if should_set("x-forwarded-proto") {
        let scheme: &[u8] = if is_tls { b"https" } else { b"http" };
        write_header_line(added, "X-Forwarded-Proto", scheme);
    }
    Ok(())
}

/// Returns the last address in `X-Forwarded-For`, which is the one that backends rely on.
fn last_forwarded_address(request: &RequestHead) -> Option<IpAddr> {
    let last = request.fields.get_all(X_FORWARDED_FOR).last()?.rsplit(|byte| *byte == b',').next()?;
    str::from_utf8(last).ok()?.trim().parse().ok().map(|last: IpAddr| last.to_canonical())
}

#[cfg(test)]
mod tests {
    use sidecar_http_types::message::RequestEdits;

    use super::*;

    /// Returns the headers added for a local or remote client.
    fn try_added_headers(fields: &str, address: &str, local: bool) -> Result<String, Rejection> {
        let mut head = RequestHead::default();
        head.parse(format!("GET / HTTP/1.1\r\nHost: s3:9000\r\n{fields}\r\n").as_bytes()).unwrap().unwrap();
        let mut removed = Vec::new();
        let mut lines = Vec::new();
        let address = address.parse().unwrap();
        let client = ForwardedClient {
            address,
            original_address: address,
            is_local: local,
            is_trusted: true,
            is_tls: true,
        };
        write_forwarding_headers(&head, client, &mut removed, &mut lines)?;
        let lines = String::from_utf8(lines).unwrap();
        assert_eq!(removed == [X_FORWARDED_FOR], lines.contains("X-Forwarded-For: "), "{lines}");
        Ok(lines)
    }

    fn added_headers(fields: &str, client: &str) -> String {
        try_added_headers(fields, client, false).unwrap()
    }

    #[test]
    fn signed_headers_cannot_hide_remote_client() {
        let signed = "Authorization: AWS4-HMAC-SHA256 Credential=a, \
                      SignedHeaders=host;x-forwarded-for;x-forwarded-host;x-forwarded-proto;x-real-ip, Signature=b\r\n\
                      X-Forwarded-For: 1.1.1.1\r\n";
        assert_eq!(try_added_headers(signed, "10.0.0.9", true).unwrap(), "");
        for (extra, client, is_forwarded) in [
            ("", "10.1.2.3", false),
            ("", "1.1.1.1", true),
            ("X-Forwarded-For: 2.2.2.2,10.1.2.3\r\n", "10.1.2.3", true),
            ("X-Forwarded-For: 10.1.2.3, 2.2.2.2\r\n", "10.1.2.3", false),
            ("X-Forwarded-For: \r\n", "1.1.1.1", false),
        ] {
            let lines = try_added_headers(&format!("{signed}{extra}"), client, false);
            assert_eq!(
                lines.as_ref().ok().map(String::as_str),
                is_forwarded.then_some(""),
                "{extra} {client}"
            );
            assert!(is_forwarded || lines.unwrap_err().to_string().contains("covers X-Forwarded-For"));
        }
    }

    #[test]
    fn adds_client_address_host_and_scheme() {
        assert_eq!(
            added_headers("", "10.1.2.3"),
            "X-Forwarded-For: 10.1.2.3\r\nX-Real-IP: 10.1.2.3\r\nX-Forwarded-Host: s3:9000\r\nX-Forwarded-Proto: https\r\n"
        );
    }

    #[test]
    fn preserves_headers_from_earlier_proxy() {
        let earlier = "x-forwarded-for: 1.1.1.1, 2.2.2.2\r\nX-FORWARDED-FOR: 3.3.3.3\r\nX-Forwarded-For:\r\n\
                       X-Forwarded-Host: a\r\nX-Real-IP: 1.1.1.1\r\nX-Forwarded-Proto: http\r\n";
        assert_eq!(
            added_headers(earlier, "fd00::1"),
            "X-Forwarded-For: 1.1.1.1, 2.2.2.2, 3.3.3.3, fd00::1\r\n"
        );
    }

    #[test]
    fn replaces_headers_from_untrusted_client() {
        let forged = "Forwarded: for=1.1.1.1\r\nX-Forwarded-For: 1.1.1.1\r\nX-Forwarded-Host: a\r\nX-Forwarded-Port: 1\r\n\
                   X-Forwarded-Proto: http\r\nX-Real-IP: 1.1.1.1\r\nX-Forwarded-Prefix: /a\r\nX-Forwarded-Ssl: on\r\n\
                   X_Forwarded_For: 1.1.1.1\r\nX-Forwarded_Proto: http\r\nx_real_ip: 1.1.1.1\r\n";
        let write = |signature: &str| {
            let mut head = RequestHead::default();
            head.parse(format!("GET / HTTP/1.1\r\nHost: b\r\n{signature}{forged}\r\n").as_bytes())
                .unwrap()
                .unwrap();
            let address = "10.0.0.9".parse().unwrap();
            let client = ForwardedClient {
                address,
                original_address: address,
                is_local: false,
                is_trusted: false,
                is_tls: true,
            };
            let mut removed = Vec::new();
            let mut lines = Vec::new();
            write_forwarding_headers(&head, client, &mut removed, &mut lines)?;
            let edits = RequestEdits {
                omitted_headers: &removed,
                extra_lines: &lines,
                forwarded_policy: client.forwarding_policy(),
                ..RequestEdits::default()
            };
            let mut written = Vec::new();
            head.write(&mut written, edits);
            Ok::<_, Rejection>(String::from_utf8(written).unwrap())
        };
        assert_eq!(
            write("").unwrap(),
            "GET / HTTP/1.1\r\nHost: b\r\n\
             X-Forwarded-For: 10.0.0.9\r\nX-Real-IP: 10.0.0.9\r\nX-Forwarded-Host: b\r\nX-Forwarded-Proto: https\r\n\r\n"
        );
        for field in ["x-real-ip", "forwarded", "x-forwarded-for", "x-forwarded-prefix", "x_real_ip"] {
            let signature = format!(
                "Authorization: AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host;{field}, Signature=b\r\n"
            );
            assert!(write(&signature).unwrap_err().to_string().to_lowercase().contains(field), "{field}");
        }
    }

    #[test]
    fn local_client_uses_local_ip() {
        let local_ip = Some("10.0.0.9");
        for (peer, local_ip, expected) in [
            (Some("127.0.0.1"), local_ip, local_ip),
            (Some("::1"), local_ip, local_ip),
            (Some("::ffff:127.0.0.1"), local_ip, local_ip),
            (None, local_ip, local_ip),
            (Some("127.0.0.1"), None, Some("127.0.0.1")),
            (None, None, None),
            (Some("::ffff:10.1.1.1"), local_ip, Some("10.1.1.1")),
            (Some("fd00::1"), local_ip, Some("fd00::1")),
        ] {
            let ip = |text: Option<&str>| text.map(|text| text.parse::<IpAddr>().unwrap());
            assert_eq!(effective_client_ip(ip(peer), ip(local_ip)), ip(expected));
        }
    }
}
