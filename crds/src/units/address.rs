//! Socket addresses: `ip:port`, or `unix:/path` for a Unix socket.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
};

use super::{DnsName, ValueError};

/// The size of `sun_path`, minus the terminating NUL.
pub(crate) const MAX_SOCKET_PATH_LEN: usize = 107;

pub(super) const UNIX_PREFIX: &str = "unix:";

/// The address of a backend. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::From)]
pub enum Address {
    #[from]
    Ip(SocketAddr),
    /// An absolute path of at most [`MAX_SOCKET_PATH_LEN`] bytes.
    #[display("{UNIX_PREFIX}{}", _0.display())]
    Unix(Arc<Path>),
}

impl Address {
    /// Returns the IP address and port, or `None` for a Unix socket.
    pub fn ip(&self) -> Option<SocketAddr> {
        match self {
            Self::Ip(address) => Some(*address),
            Self::Unix(_) => None,
        }
    }

    /// Returns `true` if the two addresses cannot both be bound: the same port with equal or wildcard IPs, or
    /// the same Unix socket.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        match (self.ip(), other.ip()) {
            (Some(a), Some(b)) => {
                let overlaps = a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified();
                a.port() == b.port() && overlaps
            }
            _ => self == other,
        }
    }

    /// Returns an error if this is not a usable backend address. If `listener` is given, an address that
    /// loops back to it is also an error.
    pub(crate) fn check_usable_as_backend(&self, listener: Option<&Self>) -> Option<ValueError> {
        let loop_error = || {
            let message = format!("{self} is the listener itself, which would create a loop");
            ValueError::new(message, "use the backend's address")
        };
        let Some(address) = self.ip() else { return (Some(self) == listener).then(loop_error) };
        let ip = address.ip();
        if ip.is_unspecified() || ip.is_multicast() || ip == IpAddr::from([255; 4]) {
            return Some(ValueError::new(
                format!("{ip} is not a unicast address"),
                "use an address at which the server is reachable, such as 127.0.0.1 for one in this pod",
            ));
        }
        let listener = listener.and_then(Self::ip)?;
        let overlaps = ip == listener.ip() || listener.ip().is_unspecified() && ip.is_loopback();
        (address.port() == listener.port() && overlaps).then(loop_error)
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        if let Some(path) = text.strip_prefix(UNIX_PREFIX) {
            return parse_socket_path(path).map(Self::Unix);
        }
        let address: SocketAddr = text.parse().map_err(|_| {
            let host_and_port = text.rsplit_once(':').filter(|(host, port)| {
                let is_numeric = host.rsplit('.').next().is_some_and(|label| label.parse::<u32>().is_ok());
                !is_numeric && host.parse::<DnsName>().is_ok() && port.parse::<u16>().is_ok()
            });
            if let Some((host, port)) = host_and_port {
                let remedy = format!("use dns: {{host: {host}, port: {port}}} instead of addresses");
                return ValueError::new(format!("{text:?} is a host name"), remedy);
            }
            match text.parse() {
                Ok(ip) => {
                    let remedy = format!("use {}", SocketAddr::new(ip, 9000));
                    ValueError::new(format!("{text:?} has no port"), remedy)
                }
                Err(_) => ValueError::not(
                    text,
                    "ip:port",
                    "use 10.9.0.1:9000, [fd00::1]:9000 or unix:/run/app.sock",
                ),
            }
        })?;
        if address.port() == 0 {
            return Err(ValueError::new("port 0 cannot be connected to", "use a port from 1 to 65535"));
        }
        Ok(Self::Ip(address))
    }
}

impl<I: Into<IpAddr>> From<(I, u16)> for Address {
    fn from(address: (I, u16)) -> Self {
        Self::Ip(address.into())
    }
}

/// Parses the path after `unix:`.
pub(super) fn parse_socket_path(path: &str) -> Result<Arc<Path>, ValueError> {
    if !path.starts_with('/') || path.ends_with('/') || path.contains(|c: char| c.is_control()) {
        let remedy = "use an absolute path, as in unix:/run/app.sock";
        return Err(ValueError::not(path, "a valid Unix socket path", remedy));
    }
    if path.len() > MAX_SOCKET_PATH_LEN {
        return Err(ValueError::new(
            format!(
                "a Unix socket path is limited to {MAX_SOCKET_PATH_LEN} bytes, but {path:?} has {}",
                path.len()
            ),
            "use a shorter path",
        ));
    }
    Ok(Path::new(path).into())
}

text_unit!(Address);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_addresses_conflict() {
        for (a, b, conflicts) in [
            ("127.0.0.1:80", "127.0.0.1:80", true),
            ("127.0.0.1:80", "0.0.0.0:80", true),
            ("[::]:80", "127.0.0.1:80", true),
            ("127.0.0.1:80", "127.0.0.1:81", false),
            ("127.0.0.1:80", "127.0.0.2:80", false),
            ("unix:/run/a", "unix:/run/a", true),
            ("unix:/run/a", "unix:/run/b", false),
            ("unix:/run/a", "127.0.0.1:80", false),
        ] {
            let [a, b] = [a, b].map(|text| text.parse::<Address>().unwrap());
            assert_eq!((a.conflicts_with(&b), b.conflicts_with(&a)), (conflicts, conflicts), "{a} {b}");
        }
    }

    #[test]
    fn address_round_trips() {
        for text in ["10.9.0.1:9000", "[fd00::1]:9000", "unix:/run/app.sock"] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), text);
            let json = serde_json::to_string(&address).unwrap();
            assert_eq!(serde_json::from_str::<Address>(&json).unwrap(), address);
        }
        let long = format!("unix:/{}", "a".repeat(MAX_SOCKET_PATH_LEN));
        for text in
            ["10.9.0.1", "10.9.0.1:0", "unix:", "unix:run/app.sock", "unix:/run/", "unix:/a\0b", &long]
        {
            assert!(text.parse::<Address>().is_err(), "{text:?}");
        }
    }
}
