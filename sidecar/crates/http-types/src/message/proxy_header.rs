//! Classifies the header fields that a proxy must interpret.

use http2::HeaderId;

/// A header field that a proxy must interpret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProxyHeader {
    Other,
    Host,
    Connection,
    ContentLength,
    TransferEncoding,
    Te,
    Upgrade,
    Expect,
    /// `Authorization` and `Proxy-Authorization`.
    Credentials,
    /// `WWW-Authenticate` and `Proxy-Authenticate`.
    Challenge,
    /// `Persistent-Auth`, with which a server reports that the connection is authenticated.
    PersistentAuth,
    /// `Signature` and `Signature-Input`.
    Signature,
    /// Other hop-by-hop fields, such as `Keep-Alive`.
    HopByHop,
}

/// A bit set of [`ProxyHeader`]s.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ProxyHeaderSet(u16);

impl ProxyHeaderSet {
    pub(super) fn insert(&mut self, header: ProxyHeader) {
        self.0 |= 1 << header as u16;
    }

    pub(super) fn contains(self, header: ProxyHeader) -> bool {
        self.0 & 1 << header as u16 != 0
    }
}

impl From<HeaderId> for ProxyHeader {
    fn from(name: HeaderId) -> Self {
        match name {
            HeaderId::AUTHORIZATION | HeaderId::PROXY_AUTHORIZATION => Self::Credentials,
            HeaderId::CONNECTION => Self::Connection,
            HeaderId::CONTENT_LENGTH => Self::ContentLength,
            HeaderId::EXPECT => Self::Expect,
            HeaderId::HOST => Self::Host,
            HeaderId::HTTP2_SETTINGS | HeaderId::KEEP_ALIVE | HeaderId::PROXY_CONNECTION => Self::HopByHop,
            HeaderId::PERSISTENT_AUTH => Self::PersistentAuth,
            HeaderId::PROXY_AUTHENTICATE | HeaderId::WWW_AUTHENTICATE => Self::Challenge,
            HeaderId::SIGNATURE | HeaderId::SIGNATURE_INPUT => Self::Signature,
            HeaderId::TE => Self::Te,
            HeaderId::TRANSFER_ENCODING => Self::TransferEncoding,
            HeaderId::UPGRADE => Self::Upgrade,
            _ => Self::Other,
        }
    }
}

impl ProxyHeader {
    pub(super) fn is_hop_by_hop(self) -> bool {
        matches!(self, Self::Connection | Self::Te | Self::Upgrade | Self::HopByHop)
    }
}
