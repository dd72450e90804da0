//! Headers that proxies use to identify the client.

use super::is_equivalent_header_name;

/// The request header that carries the identity from the verified client certificate.
pub const CLIENT_ID_HEADER: &str = "sidecar-client-id";

/// Selects which incoming `X-Forwarded-*`, `X-Real-IP` and `Forwarded` headers are passed upstream.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum ForwardedHeaderPolicy {
    #[default]
    KeepAll,
    /// Strips names that contain `_`. No proxy sends those, and an application could mistake them for the
    /// real header.
    StripUnderscored,
    /// Strips all forwarding headers except `X-Forwarded-For`, which is handled separately.
    StripAll,
}

impl ForwardedHeaderPolicy {
    pub fn should_strip(self, name: &[u8]) -> bool {
        let is_candidate = match self {
            Self::KeepAll => false,
            Self::StripUnderscored => name.contains(&b'_'),
            Self::StripAll => !name.eq_ignore_ascii_case(b"x-forwarded-for"),
        };
        is_candidate
            && (name.get(..12).is_some_and(|start| is_equivalent_header_name(start, "x-forwarded-"))
                || is_equivalent_header_name(name, "x-real-ip")
                || is_equivalent_header_name(name, "forwarded"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_forwarded_headers_in_any_spelling() {
        for (name, underscored, all) in [
            ("X-Forwarded-For", false, false),
            ("X_Forwarded-For", true, true),
            ("x-forwarded-prefix", false, true),
            ("X_FORWARDED_SSL", true, true),
            ("X-Real-IP", false, true),
            ("X_Real_IP", true, true),
            ("Forwarded", false, true),
            ("X-Forwarder", false, false),
            ("X_Request_Id", false, false),
        ] {
            let stripped = [
                ForwardedHeaderPolicy::KeepAll,
                ForwardedHeaderPolicy::StripUnderscored,
                ForwardedHeaderPolicy::StripAll,
            ]
            .map(|policy| policy.should_strip(name.as_bytes()));
            assert_eq!(stripped, [false, underscored, all], "{name}");
        }
    }
}
