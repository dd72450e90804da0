//! Carries an HTTP/1.0 request through the mesh.
//!
//! Sidecars use HTTP/1.1 with each other, and describe the original request in a connection option.

use super::{fields::HeaderFields, proxy_header::ProxyHeader};

/// The `Connection` header of an HTTP/1.0 request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Http10Connection {
    Absent,
    Close,
    KeepAlive,
}

impl Http10Connection {
    pub(super) fn from_client(fields: &HeaderFields) -> Self {
        let is_listed = |option| fields.contains_token(ProxyHeader::Connection, option);
        let mut values = [Self::Close, Self::KeepAlive].into_iter();
        values.find(|value| value.option().is_some_and(is_listed)).unwrap_or(Self::Absent)
    }

    pub(super) fn from_tunnel(fields: &HeaderFields) -> Option<Self> {
        let mut values = [Self::Absent, Self::Close, Self::KeepAlive].into_iter();
        values.find(|value| fields.contains_token(ProxyHeader::Connection, value.tunnel_option()))
    }

    pub(super) fn option(self) -> Option<&'static str> {
        match self {
            Self::Absent => None,
            Self::Close => Some("close"),
            Self::KeepAlive => Some("keep-alive"),
        }
    }

    pub(super) fn tunnel_option(self) -> &'static str {
        match self {
            Self::Absent => "sidecar-http10",
            Self::Close => "sidecar-http10-close",
            Self::KeepAlive => "sidecar-http10-keep-alive",
        }
    }
}
