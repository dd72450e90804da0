//! Listen addresses: an IP address without a port, or `unix:/path` for a Unix socket.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::Path,
    sync::Arc,
};

use super::{
    Address, ValueError,
    address::{UNIX_PREFIX, parse_socket_path},
};
use crate::schema;

const PATTERN: &str = r"^(unix:/[!-~]*[!-.0-~]|[0-9.]{7,15}|[0-9A-Fa-f:.]{2,45})$";

/// An address to listen on, without the port.
#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::Display)]
pub enum ListenAddress {
    Ip(IpAddr),
    /// An absolute path that fits in `sun_path`.
    #[display("{UNIX_PREFIX}{}", _0.display())]
    Unix(Arc<Path>),
}

impl ListenAddress {
    /// 127.0.0.1, which is reachable only from inside the pod.
    pub(crate) const LOOPBACK: Self = Self::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));

    /// Returns the IP address, or `None` for a Unix socket.
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Ip(ip) => Some(*ip),
            Self::Unix(_) => None,
        }
    }

    /// Combines the address with `port`, which is ignored for a Unix socket.
    pub fn with_port(&self, port: u16) -> Address {
        match self {
            Self::Ip(ip) => (*ip, port).into(),
            Self::Unix(path) => Address::Unix(Arc::clone(path)),
        }
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        match text.strip_prefix(UNIX_PREFIX) {
            Some(path) => parse_socket_path(path).map(Self::Unix),
            None => text.parse().map(Self::Ip).map_err(|_| {
                let remedy = "use an address such as 127.0.0.1 or ::1, or unix:/path for a socket";
                ValueError::not(text, "an IP address", remedy)
            }),
        }
    }
}

impl From<[u8; 4]> for ListenAddress {
    fn from(octets: [u8; 4]) -> Self {
        Self::Ip(octets.into())
    }
}

text_unit!(
    ListenAddress,
    schema::string_schema(PATTERN, 112, "An IP address, or a Unix socket such as unix:/run/app/http.sock.")
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ip_or_unix_socket() {
        for text in ["127.0.0.1", "0.0.0.0", "::1", "unix:/run/app/http.sock"] {
            assert_eq!(text.parse::<ListenAddress>().unwrap().to_string(), text);
        }
        for text in ["localhost", "127.0.0.1:80", "unix:http.sock", ""] {
            let error = text.parse::<ListenAddress>().unwrap_err().to_string();
            assert!(error.contains("; use "), "{error}");
        }
    }
}
